//! Resolves NODE arguments to socket paths. The address of a node on another machine passes for one.

use std::fs;
use std::path::{Path, PathBuf};

use paxos_env::platform::socket::is_socket;

use crate::args::ManyNodes;
use crate::outcome::Failure;

/// The name of the socket in a node's directory.
const SOCKET: &str = "admin.sock";

pub(crate) const NONE_GIVEN: &str =
    "name a node by its directory or as HOST:PORT, or set PAXOS_PEERS; see paxosctl --help";
/// How long the peers get to answer, when no node is named.
const PEERS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Returns the node as `HOST:PORT`, if it has that form and is no file.
pub(crate) fn as_address(node: &Path) -> Option<&str> {
    let text = node.to_str().filter(|text| !text.contains(std::path::is_separator))?;
    let (host, port) = text.rsplit_once(':')?;
    (!host.is_empty() && port.parse::<u16>().is_ok() && !node.exists()).then_some(text)
}

/// Returns one of the peers in the environment, or all members of their cluster.
fn from_environment(wants_all: bool) -> Result<Vec<PathBuf>, Failure> {
    let addresses = if wants_all {
        crate::remote::all_members(PEERS_TIMEOUT)?
    } else {
        vec![crate::remote::any_peer(PEERS_TIMEOUT)?]
    };
    Ok(addresses.into_iter().map(PathBuf::from).collect())
}

/// Like [`sockets`], but stands for all members if no node is named.
pub(crate) fn sockets_or_all(target: &ManyNodes) -> Result<Vec<PathBuf>, Failure> {
    if target.nodes.is_empty() { from_environment(true) } else { sockets(target) }
}

/// Returns the sockets of the nodes in the order given, without duplicates. If none is named, any
/// peer answers for group 0.
pub(crate) fn sockets(target: &ManyNodes) -> Result<Vec<PathBuf>, Failure> {
    if target.nodes.is_empty() {
        return from_environment(target.group.is_some());
    }

    let mut sockets: Vec<PathBuf> = Vec::new();
    for node in &target.nodes {
        for socket in resolve(Path::new(node))? {
            if !sockets.contains(&socket) {
                sockets.push(socket);
            }
        }
    }
    Ok(sockets)
}

/// Like [`sockets`], but a directory of several nodes also yields those that were shut down.
pub(crate) fn sockets_with_stopped(target: &ManyNodes) -> Result<Vec<PathBuf>, Failure> {
    let mut sockets = sockets(target)?;
    let children =
        target.nodes.iter().filter_map(|node| fs::read_dir(node).ok()).flatten().flatten();
    for child in children {
        let socket = child.path().join(SOCKET);
        if child.path().join("replica/node.json").exists() && !sockets.contains(&socket) {
            sockets.push(socket);
        }
    }
    Ok(sockets)
}

/// Returns the named node, or else any peer.
pub(crate) fn named_or_any(node: Option<String>) -> Result<String, Failure> {
    match node {
        Some(node) => Ok(node),
        None => Ok(from_environment(false)?.remove(0).display().to_string()),
    }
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
    if is_socket(node, &file) {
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
