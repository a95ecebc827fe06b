//! Replicated topics that speak the Kafka protocol.

mod api;
pub mod broker;
pub mod coordinator;
pub mod metadata;
pub mod partition;
pub mod server;
pub mod timeline;

pub use kafka_wire::{kafka, records};
