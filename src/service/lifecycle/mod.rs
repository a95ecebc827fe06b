//! Starts and stops a service.
//!
//! This folder owns the directory's lock and the background tasks. It may use every part, and decides
//! only their order.

mod catch_up;
pub(super) mod runner;
