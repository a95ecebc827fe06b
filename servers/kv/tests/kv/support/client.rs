//! The Redis protocol client that these tests use.

pub(crate) use resp_client::{Client, Reply as Answer, encode};
