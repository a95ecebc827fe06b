//! Replicated topics that speak the Kafka protocol.

mod api;
pub mod broker;
pub mod coordinator;
pub mod kafka;
pub mod metadata;
pub mod partition;
pub mod records;
pub mod server;
pub mod timeline;
