//! Kafka's wire protocol and record batches. The tests of `topics` cover this package.

pub mod kafka;
pub mod records;
