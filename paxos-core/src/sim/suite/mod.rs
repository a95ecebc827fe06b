//! Conformance suites for adapters, including third-party ones. There is one module per port.

pub(super) mod batches;
pub mod storage;
