//! The messages of etcd's v3 API, which the server and its tests share, and a client for the tests.

pub mod client;
#[allow(missing_docs, reason = "etcd documents these")]
pub mod messages;
