//! Resolves NODE arguments to socket paths.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use crate::outcome::Failure;

/// The name of the socket in a node's directory.
const SOCKET: &str = "admin.sock";

/// Returns the sockets of `nodes` in the order given, without duplicates.
pub(crate) fn sockets(nodes: &[String]) -> Result<Vec<PathBuf>, Failure> {
    let mut sockets: Vec<PathBuf> = Vec::new();
    for node in nodes {
        for socket in resolve(Path::new(node))? {
            if !sockets.contains(&socket) {
                sockets.push(socket);
            }
        }
    }
    Ok(sockets)
}

/// Like [`sockets`], but a directory of several nodes also yields those that were shut down.
pub(crate) fn sockets_with_stopped(nodes: &[String]) -> Result<Vec<PathBuf>, Failure> {
    let mut sockets = sockets(nodes)?;
    let children = nodes.iter().filter_map(|node| fs::read_dir(node).ok()).flatten().flatten();
    for child in children {
        let socket = child.path().join(SOCKET);
        if child.path().join("replica/node.json").exists() && !sockets.contains(&socket) {
            sockets.push(socket);
        }
    }
    Ok(sockets)
}

/// Returns the socket of `node`, which must not be a directory of several nodes.
pub(crate) fn one(verb: &str, node: &str) -> Result<PathBuf, Failure> {
    match <[PathBuf; 1]>::try_from(resolve(Path::new(node))?) {
        Ok([socket]) => Ok(socket),
        Err(sockets) => {
            Err(Failure::Usage(format!("{verb} takes one node, not {}", sockets.len())))
        }
    }
}

/// Returns the sockets of `node`. If there are none, returns the expected path, so that connecting
/// reports the node as down.
fn resolve(node: &Path) -> Result<Vec<PathBuf>, Failure> {
    let shown = node.display();
    let Ok(file) = fs::metadata(node) else {
        return Ok(vec![node.to_owned()]);
    };
    if file.file_type().is_socket() {
        return Ok(vec![node.to_owned()]);
    }
    if !file.is_dir() {
        return Err(Failure::Usage(format!("{shown} is neither a socket nor a directory")));
    }

    let own = node.join(SOCKET);
    if own.exists() {
        return Ok(vec![own]);
    }

    let entries = fs::read_dir(node)
        .map_err(|error| Failure::Failed(format!("cannot read {shown}: {error}")))?;
    let entries = entries.flatten().map(|entry| entry.path().join(SOCKET));
    let mut found: Vec<_> = entries.filter(|socket| socket.exists()).collect();
    found.sort();
    Ok(if found.is_empty() { vec![own] } else { found })
}
