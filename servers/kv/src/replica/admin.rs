//! Opens the replica's admin socket, which `paxosctl` connects to.
//!
//! If the default socket cannot be created (its path is too long, or the disk is full), the replica
//! logs a warning and runs without one. If the path came from `--admin`, it fails to start.

use paxos::low_level::node::Node;
use paxos::operations::admin::{AdminOptions, AdminServing};

use crate::directory::config::Settings;
use crate::replica::machine::Machine;

/// The name under which `paxosctl` looks for the socket in a replica's directory.
const SOCKET: &str = "admin.sock";

/// Starts the node's admin endpoint.
pub(crate) async fn open(
    node: &Node<Machine>,
    settings: &Settings,
) -> Result<Option<AdminServing>, String> {
    let own = settings.file.with_file_name(SOCKET);
    let path = settings.admin.clone().unwrap_or(own);
    match node.serve_admin(AdminOptions::socket(path)).await {
        Ok(serving) => Ok(Some(serving)),
        Err(error) if settings.admin.is_some() => Err(format!("no admin socket: {error}")),
        Err(error) => {
            tracing::warn!(%error, "no admin socket: choose another path with --admin");
            Ok(None)
        }
    }
}
