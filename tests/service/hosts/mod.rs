//! What the groups of a host share.

#[cfg(target_os = "linux")]
mod footprint;
