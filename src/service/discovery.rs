//! A node's knowledge of its own past and of the nodes around it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;

use paxos_core::ids::ReplicaId;
use paxos_core::port::Format;
use paxos_transport_quic::QuicHandle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::service::conflict::Conflict;
use crate::service::directory::Record;
use crate::service::message::Description;
use crate::service::plan::canonical;
use crate::service::profile::{Millis, Names, Origin, Outage, Profile, millis, wall_millis};
use crate::service::voters::{Policy, Presence};
use crate::settings::Settings;

/// The most descriptions of callers that wait to be examined.
const CALLERS_MAX: usize = 128;

pub(super) struct Discovery {
    /// The configured peers, sorted.
    pub(super) peers: Vec<String>,
    pub(super) expected_peers: usize,
    pub(super) policy: Policy,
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
    leaderless_since: Option<Millis>,
    outage: Outage,
}

impl Discovery {
    /// `served_at` is the time at which the directory's replica last knew a leader.
    pub(super) fn new(settings: &Settings, record: &Record, served_at: Option<SystemTime>) -> Self {
        let mut peers: Vec<_> = settings.peers.iter().map(|peer| canonical(peer)).collect();
        peers.sort();

        let known = Known {
            names: record.names.clone(),
            origin: record.origin,
            resolved_peers: peers.clone(),
            new_address: settings.advertise.as_deref().map(canonical),
            former_address: record.former_address.clone(),
            leaderless_since: served_at.map(wall_millis),
            ..Known::default()
        };
        Self {
            peers,
            expected_peers: settings.expected_peers,
            policy: Policy::of(settings),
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

    /// May be held while calling [`Discovery::known`], but not the reverse.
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

    /// Records whether the node knows a leader now.
    pub(super) fn note_leader(&self, has_leader: bool) {
        let now = self.now();
        let mut known = self.known();
        if !has_leader {
            known.leaderless_since.get_or_insert(now);
        } else if let Some(from) = known.leaderless_since.take()
            && now - from > known.outage.until - known.outage.from
        {
            known.outage = Outage { from, until: now };
        }
    }

    /// Shortens this node's outage to the part that another member had too.
    pub(super) fn share_outage(&self, other: &Profile) {
        let own = self.profile(false, Vec::new());
        let from = own.outage.from.max(own.local_time(other, other.outage.from));
        let until = own.outage.until.min(own.local_time(other, other.outage.until));
        self.known().outage = Outage { from, until: until.max(from) };
    }

    pub(super) fn profile(&self, is_unstarted: bool, connected: Vec<ReplicaId>) -> Profile {
        let known = self.known();
        Profile {
            names: known.names.clone(),
            peers: self.peers.clone(),
            only_joins: self.only_joins,
            now: self.now(),
            started_at: self.started_at,
            origin: known.origin,
            outage: known.outage,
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
