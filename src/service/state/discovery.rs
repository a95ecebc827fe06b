//! The facts from which a node describes itself and its cluster to others.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ReplicaId;
use paxos_core::port::Format;
use paxos_env::time;
use paxos_transport_quic::ControlEndpoint;
use tokio::time::Instant;

use crate::service::directory::lineage_store::LineageStore;
use crate::service::directory::opened::Opened;
use crate::service::protocol::addresses::{Spelling, canonical};
use crate::service::protocol::profile::{
    Millis, Names, Origin, Profile, Rival, millis, wall_millis,
};
use crate::service::protocol::transports::Transports;
use crate::settings::Settings;

pub(crate) struct Discovery {
    /// The configured peers, sorted.
    pub(crate) peers: Vec<String>,
    pub(crate) expected_peers: usize,
    pub(crate) spelling: Spelling,
    pub(crate) lineage: LineageStore,
    pub(crate) transports: Transports,
    /// The names of the port's own paths.
    pub(crate) paths: Vec<String>,
    /// When a check first waited for lookups.
    pub(crate) lookups_began: OnceLock<Instant>,
    only_joins: bool,
    started: Instant,
    started_at: Millis,
    known: Mutex<Known>,
}

/// The part of [`Discovery`] that changes.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) names: Names,
    pub(crate) origin: Option<Origin>,
    /// The configured peers, with each name that several nodes share replaced by its records.
    pub(crate) resolved_peers: Vec<String>,
    /// The addresses of members that contacted this node while it was empty, and are not among
    /// its peers.
    pub(crate) contacts: BTreeSet<String>,
    /// The number of members' calls that wait for a lookup, and may yet become contacts.
    pub(crate) pending_contacts: usize,
    /// What keeps this empty node from founding a cluster, and how the operator decides about it.
    pub(crate) evidence: Option<Box<str>>,
    /// Whether founding waits for a look at the backups, which may yet become evidence.
    pub(crate) awaits_backups: bool,
    /// The addresses at which members without a link have answered, other than their recorded ones.
    /// Gossip takes them.
    pub(crate) unlinked: BTreeSet<String>,
    /// The format of a restored or recovered replica that has never run.
    pub(crate) unstarted: Option<Format>,
    /// This node's address, while the membership may have another.
    pub(crate) new_address: Option<String>,
    /// Its address before the last move. The original of a copied directory may run there.
    pub(crate) former_address: Option<String>,
    /// The cluster because of which this node refuses requests, and until when.
    pub(crate) contest: Option<(Rival, Instant)>,
}

impl Discovery {
    pub(crate) fn new(settings: &Settings, opened: &Opened, endpoint: &ControlEndpoint) -> Self {
        let record = &opened.record;
        let spelling = Spelling::of(settings);
        let mut peers: Vec<_> = settings.peers.iter().map(|peer| spelling.spell(peer)).collect();
        peers.sort_by_key(|peer| canonical(peer));

        let known = Known {
            names: record.names.clone(),
            origin: record.origin,
            resolved_peers: peers.clone(),
            new_address: settings.advertise.as_deref().map(|address| spelling.spell(address)),
            former_address: record.former_address.clone(),
            evidence: opened.evidence.as_deref().map(Box::from),
            awaits_backups: settings.backup.url.is_some(),
            ..Known::default()
        };
        Self {
            peers,
            expected_peers: settings.expected_peers,
            spelling,
            lineage: LineageStore::new(&opened.directory, opened.lineage.clone()),
            transports: Transports::of(settings),
            paths: endpoint.own_paths().iter().map(ToString::to_string).collect(),
            lookups_began: OnceLock::new(),
            only_joins: !settings.founding || settings.observer,
            started: Instant::now(),
            started_at: wall_millis(time::system_now()),
            known: Mutex::new(known),
        }
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Returns the wall time, without the steps that the clock has made since the node started.
    pub(crate) fn now(&self) -> Millis {
        self.started_at.saturating_add(millis(self.started.elapsed()))
    }

    pub(crate) fn profile(&self, is_unstarted: bool, connected: Vec<ReplicaId>) -> Profile {
        let lineage = self.lineage.borrow().clone();
        let known = self.known();
        Profile {
            names: known.names.clone(),
            peers: self.peers.clone(),
            only_joins: self.only_joins,
            evidence: known.evidence.clone(),
            now: self.now(),
            started_at: self.started_at,
            origin: known.origin,
            lineage: Some(lineage),
            contested_by: known.contest.as_ref().map(|(rival, _)| rival.clone()),
            is_unstarted,
            connected,
            transports: Some(Box::new(self.transports.clone())),
            paths: Some(self.paths.clone().into()),
            release: Some(env!("CARGO_PKG_VERSION").into()),
            incarnation: None,
            stopped_idle: None,
        }
    }
}
