//! Starts and stops a service.
//!
//! This folder owns the directory's lock and the background tasks. It starts the parts in order,
//! creates the node's replica, deletes a replaced one, and decides when the node is first ready.

mod catch_up;
pub(super) mod runner;
