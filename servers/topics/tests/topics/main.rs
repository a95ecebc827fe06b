//! The tests of `topics`, in one binary so that the library is linked once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod acceptance;
pub mod batch;
mod broker;
pub mod client;
pub mod cluster;
mod codec;
mod consumer_groups;
mod group_state;
mod partition;
mod records;
mod released_data;
