//! Models the durable state of one replica, and checks outgoing messages against it.
//!
//! Writes are merged as log recovery merges them. See protocol.md §4, §6, §7 and §15.
//!
//! # Invariants
//!
//! - The durable promise never decreases.
//! - No vote is written below the promise.
//! - The vote in a slot never moves to a lower ballot.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::message::{Accepted, Body, Promise, SlotState};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, RecoveredVote, Start};
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Value;

/// The durable state of one replica.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Disk {
    boot: u32,
    promised: Option<Ballot>,
    committed: Slot,
    votes: BTreeMap<Slot, (Ballot, Value)>,
    chosen: BTreeMap<Slot, Value>,
    governs: Vec<EffectiveMembership>,
    peers: BTreeMap<ReplicaId, Incarnation>,
    /// Every vote that was ever durable, including replaced ones. These determine what is chosen.
    ever: Vec<(Slot, Ballot, Value)>,
}

impl Disk {
    /// Creates a formatted disk that already records the first incarnation of each peer.
    pub(crate) fn new(peers: impl IntoIterator<Item = ReplicaId>) -> Self {
        let first = Incarnation::first(0);
        Self {
            boot: first.boot(),
            promised: None,
            committed: Slot::ZERO,
            votes: BTreeMap::new(),
            chosen: BTreeMap::new(),
            governs: Vec::new(),
            peers: peers.into_iter().map(|peer| (peer, first)).collect(),
            ever: Vec::new(),
        }
    }

    /// Increments the boot count, which is the first step of a restart.
    pub(crate) fn count_start(&mut self) {
        self.boot += 1;
    }

    pub(crate) fn ever(&self) -> &[(Slot, Ballot, Value)] {
        &self.ever
    }

    pub(crate) fn vote(&self, slot: Slot) -> Option<&(Ballot, Value)> {
        self.votes.get(&slot)
    }

    /// Returns the end of the durable committed prefix.
    pub(crate) fn committed(&self) -> Slot {
        self.committed
    }

    /// Returns the durable membership history.
    pub(crate) fn governs(&self) -> &[EffectiveMembership] {
        &self.governs
    }

    pub(crate) fn has_votes(&self) -> bool {
        !self.votes.is_empty()
    }

    /// Returns the durably recorded incarnation of `peer`.
    pub(crate) fn incarnation(&self, peer: ReplicaId) -> Option<Incarnation> {
        self.peers.get(&peer).copied()
    }

    /// Applies one write. Fails if the write reverts an earlier one.
    pub(crate) fn write(&mut self, write: &Write) -> Result<(), String> {
        match write {
            Write::Promised(ballot) => self.promise(*ballot)?,
            Write::Accepted { slot, ballot, value } => {
                self.promise(*ballot)?;
                if self.votes.get(slot).is_some_and(|(voted, _)| voted > ballot) {
                    return Err(format!("the durable vote of {slot} goes back to ballot {ballot}"));
                }
                self.votes.insert(*slot, (*ballot, value.clone()));
                let vote = (*slot, *ballot, value.clone());
                if !self.ever.contains(&vote) {
                    self.ever.push(vote);
                    self.ever.sort_by_key(|(slot, ballot, _)| (*slot, *ballot));
                }
            }
            Write::Chosen { slot, value } => {
                self.chosen.insert(*slot, value.clone());
            }
            Write::Committed(slot) => {
                if *slot < self.committed {
                    return Err(format!("the durable prefix shrinks to {slot}"));
                }
                self.committed = *slot;
            }
            Write::Peer { peer, incarnation } => {
                self.peers.insert(*peer, *incarnation);
            }
            Write::Governs { from, membership } => {
                let membership = (**membership).clone();
                self.governs.push(EffectiveMembership { from: *from, membership });
            }
            Write::Trimmed(_) | Write::Refused { .. } => {
                return Err(format!("the model does not support this write: {write:?}"));
            }
        }
        Ok(())
    }

    fn promise(&mut self, ballot: Ballot) -> Result<(), String> {
        if self.promised > Some(ballot) {
            return Err(format!("the durable promise goes back to ballot {ballot}"));
        }
        self.promised = Some(ballot);
        Ok(())
    }

    /// Checks that everything `body` claims is already durable (rules D1, D2, D3 and A4).
    pub(crate) fn covers(&self, body: &Body) -> Result<(), String> {
        match body {
            Body::Prepare(prepare) if self.promised < Some(prepare.ballot) => {
                Err(format!("Prepare {} is sent before its promise is durable", prepare.ballot))
            }
            Body::Promise(promise) => self.covers_promise(promise),
            Body::Accepted(accepted) => self.covers_accepted(*accepted),
            Body::Heartbeat(heartbeat) if heartbeat.held > self.committed => {
                Err(format!("{} is reported as durably committed before it is", heartbeat.held))
            }
            Body::Prepare(_)
            | Body::Accept(_)
            | Body::Reject(_)
            | Body::Commit(_)
            | Body::Heartbeat(_)
            | Body::Fetch(_)
            | Body::Fetched(_)
            | Body::Refused(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Removed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => Ok(()),
        }
    }

    fn covers_promise(&self, promise: &Promise) -> Result<(), String> {
        let ballot = promise.ballot;
        if self.promised < Some(ballot) {
            return Err(format!("Promise {ballot} is sent before it is durable"));
        }
        for entry in &promise.entries {
            if let SlotState::Accepted(voted, value) = &entry.state
                && !self.ever.contains(&(entry.slot, *voted, value.clone()))
            {
                return Err(format!(
                    "Promise {ballot} names a vote in {} that is not durable",
                    entry.slot
                ));
            }
        }
        // A vote at the promised ballot may postdate the promise, but a lower vote cannot.
        for (slot, voted, _) in self.ever.iter().filter(|(_, voted, _)| *voted < ballot) {
            let told = promise.entries.iter().any(|entry| {
                entry.slot == *slot
                    && match &entry.state {
                        SlotState::Chosen(_) => true,
                        SlotState::Accepted(named, _) => named >= voted,
                        SlotState::Unknown(_) => false,
                    }
            });
            if *slot > promise.committed && (promise.from..=promise.through).contains(slot) && !told
            {
                return Err(format!("Promise {ballot} omits the vote in {slot}"));
            }
        }
        Ok(())
    }

    fn covers_accepted(&self, accepted: Accepted) -> Result<(), String> {
        let Accepted { ballot, first, last } = accepted;
        let mut slot = first;
        while slot <= last {
            if !self.ever.iter().any(|(at, voted, _)| (*at, *voted) == (slot, ballot)) {
                return Err(format!("Accepted {ballot} for {slot} is sent before it is durable"));
            }
            slot = slot.next();
        }
        Ok(())
    }

    /// Returns the value that reading the log yields for `slot`.
    pub(crate) fn value(&self, slot: Slot) -> Option<&Value> {
        self.chosen.get(&slot).or_else(|| self.votes.get(&slot).map(|(_, value)| value))
    }

    pub(crate) fn load(&self, range: LoadRange) -> Loaded {
        let mut values = Vec::new();
        let mut slot = range.from;
        while slot <= range.through
            && let Some(value) = self.value(slot)
        {
            values.push(value.clone());
            slot = slot.next();
        }
        Loaded { values, trimmed: Slot::ZERO }
    }

    /// Returns the state that log recovery would produce.
    pub(crate) fn recover(&self, format: Format) -> Recovered {
        let above = |slot: &Slot| *slot > self.committed;
        let votes = self.votes.iter().filter(|(slot, _)| above(slot));
        let chosen = self.chosen.iter().filter(|(slot, _)| above(slot));
        Recovered {
            format,
            start: Start::Again,
            incarnation: Incarnation::new(self.boot, 0),
            promised: self.promised,
            committed: self.committed,
            trimmed: Slot::ZERO,
            votes: votes
                .map(|(slot, (ballot, value))| RecoveredVote {
                    slot: *slot,
                    ballot: *ballot,
                    value: value.clone(),
                })
                .collect(),
            chosen: chosen.map(|(slot, value)| (*slot, value.clone())).collect(),
            lost: Vec::new(),
            clock: LogClock::default(),
            peers: self.peers.iter().map(|(peer, incarnation)| (*peer, *incarnation)).collect(),
            governs: self.governs.clone(),
            snapshot: None,
        }
    }
}
