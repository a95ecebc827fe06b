//! Fuzz targets for the private decoders of this crate, run by `verify/fuzz/` and `tests/corpora`.
//!
//! Not part of the public API.

#[cfg(feature = "service")]
pub mod cbor;
pub mod client_frame;
pub mod host_frame;
pub mod snapshot_frame;
