//! What the groups of a host share.

mod calls;
#[cfg(target_os = "linux")]
mod footprint;
mod gossip;
