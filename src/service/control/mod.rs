//! A node's port, and its requests to other nodes.
//!
//! This folder touches the network, names and certificate files. It holds no state of a node, so remote
//! clients use it too.

mod bridge;
pub(super) mod calls;
pub(super) mod certificates;
pub(super) mod exchange;
pub(super) mod links;
pub(super) mod network;
pub(super) mod peers;
pub(super) mod stream;
