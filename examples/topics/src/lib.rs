//! Replicated topics that speak the Kafka protocol.

pub mod partition;
pub mod protocol;
pub mod records;
pub mod timeline;
