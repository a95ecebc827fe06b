//! Windows.

#[cfg(feature = "process")]
pub(crate) mod signals;
pub(crate) mod socket;
