//! Replicated topics that speak the Kafka protocol.
