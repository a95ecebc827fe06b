//! A node's knowledge of its own past and of the nodes around it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use paxos_transport_quic::QuicHandle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::service::conflict::Conflict;
use crate::service::lineage::Advice;
use crate::service::lineage::store::LineageStore;
use crate::service::message::Description;
use crate::service::opened::Opened;
use crate::service::plan::canonical;
use crate::service::profile::{Millis, Names, Origin, Profile, Rival, millis, wall_millis};
use crate::service::voters::{Policy, Presence};
use crate::settings::Settings;

/// The most descriptions of callers that wait to be examined.
const CALLERS_MAX: usize = 128;
/// The most other clusters that are remembered.
const RIVALS_MAX: usize = 16;

pub(super) struct Discovery {
    /// The configured peers, sorted.
    pub(super) peers: Vec<String>,
    pub(super) expected_peers: usize,
    pub(super) policy: Policy,
    pub(super) lineage: LineageStore,
    pub(super) advice: Advice,
    only_joins: bool,
    started: Instant,
    started_at: Millis,
    known: Mutex<Known>,
    /// The members that have probed this node, by address.
    callers: Mutex<BTreeMap<String, Description>>,
    pub(super) transport: OnceLock<QuicHandle>,
    /// Set when the node must stop.
    pub(super) conflict: watch::Sender<Option<Conflict>>,
}

/// The part of [`Discovery`] that changes.
#[derive(Default)]
pub(super) struct Known {
    pub(super) names: Names,
    pub(super) origin: Option<Origin>,
    /// The configured peers, with each name that several nodes share replaced by its records.
    pub(super) resolved_peers: Vec<String>,
    /// The format of a restored or recovered replica that has never run.
    pub(super) unstarted: Option<Format>,
    /// This node's address, while the membership may have another.
    pub(super) new_address: Option<String>,
    /// Its address before the last move. The original of a copied directory may run there.
    pub(super) former_address: Option<String>,
    /// Where members were found, if the membership has another address for them.
    pub(super) found_at: BTreeMap<ReplicaId, String>,
    pub(super) presence: Presence,
    /// The cluster because of which this node refuses requests, and until when.
    pub(super) contest: Option<(Rival, Instant)>,
    /// One node of each other cluster that was met, most recent first.
    pub(super) rivals: Vec<Description>,
    /// The newest membership that any member has reported.
    newest_membership: Option<Membership>,
}

impl Discovery {
    pub(super) fn new(settings: &Settings, opened: &Opened) -> Self {
        let record = &opened.record;
        let mut peers: Vec<_> = settings.peers.iter().map(|peer| canonical(peer)).collect();
        peers.sort();

        let known = Known {
            names: record.names.clone(),
            origin: record.origin,
            resolved_peers: peers.clone(),
            new_address: settings.advertise.as_deref().map(canonical),
            former_address: record.former_address.clone(),
            ..Known::default()
        };
        Self {
            peers,
            expected_peers: settings.expected_peers,
            policy: Policy::of(settings),
            lineage: LineageStore::new(&opened.directory, opened.lineage.clone()),
            advice: Advice::for_running(settings, opened.directory.path()),
            only_joins: !settings.founding || settings.observer,
            started: Instant::now(),
            started_at: wall_millis(SystemTime::now()),
            known: Mutex::new(known),
            callers: Mutex::default(),
            transport: OnceLock::new(),
            conflict: watch::Sender::new(None),
        }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn callers(&self) -> MutexGuard<'_, BTreeMap<String, Description>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_caller(&self, address: String, description: Description) {
        let mut callers = self.callers();
        if callers.len() < CALLERS_MAX || callers.contains_key(&address) {
            callers.insert(address, description);
        }
    }

    /// Returns the wall time, without the steps that the clock has made since the node started.
    pub(super) fn now(&self) -> Millis {
        self.started_at.saturating_add(millis(self.started.elapsed()))
    }

    pub(super) fn note_rival(&self, node: &Description) {
        let rivals = &mut self.known().rivals;
        rivals.retain(|known| known.cluster() != node.cluster());
        rivals.insert(0, node.clone());
        rivals.truncate(RIVALS_MAX);
    }

    /// Returns the node of `cluster` that was met last.
    pub(super) fn rival(&self, cluster: ClusterId) -> Option<Description> {
        self.known().rivals.iter().find(|node| node.cluster() == Some(cluster)).cloned()
    }

    /// Records a membership of this cluster, and returns the newest so far.
    pub(super) fn note_membership(&self, membership: &Membership) -> Membership {
        let newest = &mut self.known().newest_membership;
        newest.take_if(|known| known.epoch() < membership.epoch());
        newest.get_or_insert_with(|| membership.clone()).clone()
    }

    pub(super) fn profile(&self, is_unstarted: bool, connected: Vec<ReplicaId>) -> Profile {
        let lineage = self.lineage.borrow().clone();
        let known = self.known();
        Profile {
            names: known.names.clone(),
            peers: self.peers.clone(),
            only_joins: self.only_joins,
            now: self.now(),
            started_at: self.started_at,
            origin: known.origin,
            lineage: Some(lineage),
            contested_by: known.contest.as_ref().map(|(rival, _)| rival.clone()),
            is_unstarted,
            connected,
        }
    }

    /// Asks the node to stop. The first reason counts.
    pub(super) fn stop(&self, conflict: Conflict) {
        self.conflict.send_modify(|first| {
            first.get_or_insert(conflict);
        });
    }
}
