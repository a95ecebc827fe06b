//! Fixtures that the tests share.

#[cfg(target_os = "linux")]
pub(crate) mod attacker;
pub(crate) mod client;
pub(crate) mod cluster;
#[cfg(target_os = "linux")]
pub(crate) mod send_only_socket;
