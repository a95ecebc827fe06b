//! What a node tells others about its settings and its cluster's past, so that they can tell
//! clusters apart (docs/protocol.md §20).

use core::time::Duration;
use std::collections::BTreeSet;
use std::time::SystemTime;

use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use crate::service::protocol::orders::Lineage;
use crate::service::protocol::transports::Transports;
use crate::settings::Settings;

/// Milliseconds since the Unix epoch, on one node's clock.
pub(crate) type Millis = i64;

/// Clocks that differ by less are taken to agree, so that both sides compare the same numbers
/// whatever the network's delay.
const CLOCK_TOLERANCE: Millis = 10_000;

pub(crate) fn millis(duration: Duration) -> Millis {
    duration.as_millis().try_into().unwrap_or(Millis::MAX)
}

pub(crate) fn wall_millis(time: SystemTime) -> Millis {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, millis)
}

/// The optional names of a cluster and of its application.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Names {
    pub(crate) cluster: Option<String>,
    pub(crate) application: Option<String>,
}

impl Names {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self { cluster: settings.cluster_name.clone(), application: settings.application.clone() }
    }

    /// Takes each missing name from `other`.
    pub(crate) fn or(&self, other: &Self) -> Self {
        Self {
            cluster: self.cluster.as_ref().or(other.cluster.as_ref()).cloned(),
            application: self.application.as_ref().or(other.application.as_ref()).cloned(),
        }
    }

    /// Describes a name that is not the same in `other`, as a clause about that side.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        let shown = |name: &Option<String>| match name {
            Some(name) => format!("{name:?}"),
            None => "unset".to_owned(),
        };
        let pairs = [
            ("application", &self.application, &other.application),
            ("cluster_name", &self.cluster, &other.cluster),
        ];

        let (key, own, theirs) = pairs.into_iter().find(|(_, own, theirs)| own != theirs)?;
        Some(format!("its `{key}` is {}, but here it is {}", shown(theirs), shown(own)))
    }

    /// Like [`Names::difference`], but only for names that both sides have.
    pub(crate) fn contradiction(&self, other: &Self) -> Option<String> {
        self.or(other).difference(&other.or(self))
    }
}

/// When and how a cluster began. A joining node copies it from a member.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Origin {
    pub(crate) founded_at: Millis,
    pub(crate) source: Source,
}

/// The data that a cluster began with.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Empty,
    /// A backup of `cluster`, up to `last`.
    Backup {
        cluster: ClusterId,
        last: Slot,
    },
    /// The directory of a survivor, after `paxosctl recover`.
    Survivor,
}

/// Another cluster, and the address of one of its nodes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Rival {
    pub(crate) cluster: ClusterId,
    pub(crate) address: String,
}

/// The part of a node's description that nodes of release 0.1.2 do not send.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Profile {
    pub(crate) names: Names,
    /// Its configured peers, sorted.
    pub(crate) peers: Vec<String>,
    /// Whether its settings forbid founding.
    pub(crate) only_joins: bool,
    /// The data of a cluster that it has found around its empty directory, which forbids founding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evidence: Option<Box<str>>,
    pub(crate) now: Millis,
    pub(crate) started_at: Millis,
    /// `None` if it is empty, or an earlier release founded its cluster.
    pub(crate) origin: Option<Origin>,
    /// `None` if it runs release 0.1.3.
    pub(crate) lineage: Option<Lineage>,
    /// The cluster because of which it refuses requests.
    pub(crate) contested_by: Option<Rival>,
    /// Whether it was restored or recovered, and its replica has never run.
    pub(crate) is_unstarted: bool,
    /// The members that it is connected to.
    pub(crate) connected: Vec<ReplicaId>,
    /// `None` if it runs release 0.1.5 or earlier.
    pub(crate) transports: Option<Box<Transports>>,
    /// What its port is configured with: `quic`, `tcp` or `carrier`. Only releases before 0.1.8
    /// send none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) paths: Option<Box<[String]>>,
    /// The version of its library. Releases before 0.1.10 send none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) release: Option<Box<str>>,
    /// That of its replicas, once they run. Releases before 0.1.7 send none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) incarnation: Option<u64>,
    /// Present if it has stopped for an order, and has taken no client's command since it started.
    /// Holds the incarnations that it has had a link to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stopped_idle: Option<BTreeSet<u64>>,
}

impl Profile {
    /// Converts a time on the clock of `other` to this node's clock.
    pub(crate) fn local_time(&self, other: &Self, time: Millis) -> Millis {
        let offset = self.now.saturating_sub(other.now);
        if offset.saturating_abs() < CLOCK_TOLERANCE { time } else { time.saturating_add(offset) }
    }

    /// Returns the origin of `other`, on this node's clock.
    pub(crate) fn origin_of(&self, other: &Self) -> Option<Origin> {
        let origin = other.origin?;
        Some(Origin { founded_at: self.local_time(other, origin.founded_at), ..origin })
    }
}
