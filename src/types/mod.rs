//! The types and traits that all layers share: ids, requests, errors, codecs and state machines.
//!
//! The common ones, such as [`ReplicaId`](crate::ReplicaId) and [`Rejection`](crate::Rejection), can
//! also be imported from the crate's root.

pub mod capacity;
pub mod cluster;
pub mod codec;
pub mod error;
pub mod machine;
pub mod metrics;
pub(crate) mod options;
pub mod request;
