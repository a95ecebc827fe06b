//! Arguments that several verbs share, and their value parsers.

use std::time::Duration;

use clap::Args;
use paxos::operations::admin::Request;
use paxos::types::cluster::{GroupId, ReplicaId, Slot};

use crate::nodes;
use crate::outcome::Failure;

const TIMEOUT_SECONDS_MAX: f64 = 3600.0;

/// The confirmation flag of `recover`. It is long so that it cannot be passed carelessly.
pub(crate) const YES: &str = "--yes-lose-what-only-others-have";

/// The arguments of a verb that contacts one or more nodes.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub(crate) struct ManyNodes {
    /// Admin sockets, directories that contain them, or HOST:PORT [default: from `PAXOS_PEERS`]
    #[arg(value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// The group, on a host of many [default: 0, whose members are the hosts]
    #[arg(long, value_name = "N", value_parser = group)]
    pub(crate) group: Option<GroupId>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    /// How long to wait for an answer
    #[arg(long, value_name = "SECONDS", value_parser = timeout, default_value = "5")]
    pub(crate) timeout: Duration,
}

/// The arguments of a verb that contacts exactly one node.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct OneNode {
    /// An admin socket, the directory that contains it, or HOST:PORT
    pub(crate) node: String,
    /// The group, on a host of many [default: 0, whose members are the hosts]
    #[arg(long, value_name = "N", value_parser = group)]
    pub(crate) group: Option<GroupId>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    /// How long to wait for an answer
    #[arg(long, value_name = "SECONDS", value_parser = timeout, default_value = "5")]
    pub(crate) timeout: Duration,
}

/// The arguments of a verb that acts on a whole host.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct OneHost {
    /// An admin socket, the directory that contains it, or HOST:PORT
    pub(crate) host: String,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    /// How long to wait for an answer
    #[arg(long, value_name = "SECONDS", value_parser = timeout, default_value = "120")]
    pub(crate) timeout: Duration,
}

/// The arguments of a verb that acts on the whole cluster, through any member.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct AnyHost {
    /// An admin socket, the directory that contains it, or HOST:PORT [default: from `PAXOS_PEERS`]
    pub(crate) host: Option<String>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    /// How long to wait for an answer
    #[arg(long, value_name = "SECONDS", value_parser = timeout, default_value = "120")]
    pub(crate) timeout: Duration,
}

impl AnyHost {
    pub(crate) fn choose(self) -> Result<OneHost, Failure> {
        let Self { host, json, timeout } = self;
        Ok(OneHost { host: nodes::named_or_any(host)?, json, timeout })
    }
}

/// The same for one group. A group other than 0 needs a node that has a replica of it.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct AnyNode {
    /// An admin socket, the directory that contains it, or HOST:PORT [default: from `PAXOS_PEERS`]
    pub(crate) node: Option<String>,
    /// The group, on a host of many [default: 0, whose members are the hosts]
    #[arg(long, value_name = "N", value_parser = group)]
    pub(crate) group: Option<GroupId>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    /// How long to wait for an answer
    #[arg(long, value_name = "SECONDS", value_parser = timeout, default_value = "5")]
    pub(crate) timeout: Duration,
}

impl AnyNode {
    pub(crate) fn choose(self) -> Result<OneNode, Failure> {
        let Self { node, group, json, timeout } = self;
        Ok(OneNode { node: nodes::named_or_any(node)?, group, json, timeout })
    }
}

/// The arguments of a verb that reads a stopped replica's directory.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct Directory {
    /// The data directory of a stopped replica, or its parent if it is named `data`
    pub(crate) dir: String,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
}

/// A replica that is not a member yet.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct NewMember {
    /// The new replica's id
    #[arg(long = "replica", value_name = "N", value_parser = replica)]
    pub(crate) id: ReplicaId,
    /// Its address for peers (repeatable)
    #[arg(long = "address", value_name = "HOST:PORT", required_unless_present = "group")]
    pub(crate) addresses: Vec<String>,
    /// The SHA-256 of its public key (repeatable)
    #[arg(long = "key", value_name = "HEX", required_unless_present = "group")]
    pub(crate) keys: Vec<String>,
}

/// Addresses a request to the group of `--group`, if there is one.
pub(crate) fn in_group(group: Option<GroupId>, request: Request) -> Request {
    match group {
        Some(group) => Request::InGroup { group, request: Box::new(request) },
        None => request,
    }
}

pub(crate) fn group(text: &str) -> Result<GroupId, &'static str> {
    text.parse().map(GroupId::new).map_err(|_| "expected a group id, 0 or above")
}

pub(crate) fn replica(text: &str) -> Result<ReplicaId, &'static str> {
    let id = text.parse().ok().filter(|id| *id > 0);
    id.map(ReplicaId::new).ok_or("expected a replica id from 1 to 65535")
}

pub(crate) fn positive(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().filter(|number| *number > 0).ok_or("expected a number, 1 or above")
}

pub(crate) fn slot(text: &str) -> Result<Slot, &'static str> {
    positive(text).map(Slot::new)
}

pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if seconds > 0.0 && seconds <= TIMEOUT_SECONDS_MAX => {
            Ok(Duration::from_secs_f64(seconds))
        }
        _ => Err(format!("expected more than 0 and at most {TIMEOUT_SECONDS_MAX} seconds")),
    }
}
