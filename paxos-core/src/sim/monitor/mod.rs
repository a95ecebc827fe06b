//! A refinement monitor that checks every step of a run against abstract Multi-Paxos.
//!
//! From a stream of [`Event`]s it rebuilds each disk's durable state, the messages each incarnation
//! received, the promises behind each ballot and the chosen values. Each event is either a legal
//! step of the abstract protocol or produces a [`Verdict`]; a replica's own status is never
//! trusted. Every sent message is compared with what was durable at that moment, so a skipped fsync
//! is found even if no data is lost.
//!
//! The monitor is written only from docs/protocol.md §§4–9, 11 and 14, and shares no types with the
//! replica. It uses a refinement mapping in the sense of Abadi and Lamport (1991), and the safety
//! argument "value v is safe at ballot b" from Lamport, "Fast Paxos" §2.2.
//!
//! An event costs time logarithmic in the history for each slot that it names. Adding a record for
//! an old slot also shifts the records of newer slots.
//!
//! # Invariants
//!
//! - The recorded durable state of a disk only grows.
//! - A chosen slot stays chosen.
//! - The promises that count for a campaign are fixed once it is won.

mod acceptor;
mod campaign;
mod event;
mod learner;
mod members;
mod proposer;
mod quorums;
mod snapshots;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

pub use campaign::Witness;
pub use event::{
    Acceptor, Ballot, Entry, Event, Incarnation, Kind, Message, Recovered, Report, Snapshot, Value,
};
pub use members::Membership;
pub use proposer::Justification;
pub use quorums::Quorums;
pub use verdict::{Invariant, Rule, Verdict};

use crate::sim::check::sorted_map::SortedMap;
use campaign::{Campaign, Page};
use members::MembershipHistory;
use verdict::{Breach, StepResult, require};

/// The abstract state of a replica group, which checks each step.
#[derive(Clone, Debug)]
pub struct Monitor {
    memberships: MembershipHistory,
    /// The window α.
    window: u64,
    events: u64,
    replicas: AcceptorMap<Replica>,
    campaigns: BTreeMap<Ballot, Campaign>,
    chosen: SortedMap<u64, Value>,
    /// For each slot of the chosen prefix, the highest log clock up to it.
    clocks: Vec<u64>,
    batches: BTreeMap<u128, Batch>,
    /// The hash of the state after each slot.
    states: SortedMap<u64, u128>,
    /// The image digest of each snapshot slot.
    images: BTreeMap<u64, u128>,
}

/// The number of times a batch was submitted and the slots in which it was proposed.
#[derive(Clone, Debug, Default)]
struct Batch {
    submitted: usize,
    slots: BTreeSet<u64>,
}

/// The monitor's view of one replica.
#[derive(Clone, Debug, Default)]
struct Replica {
    /// The current incarnation, if it is running.
    life: Option<Incarnation>,
    /// The newest incarnation of the original directory, the only one whose votes count.
    newest: Option<Incarnation>,
    /// Whether the original directory was replaced.
    replaced: bool,
    disk: Disk,
    memory: Memory,
}

/// The durable state of one replica.
#[derive(Clone, Debug, Default)]
struct Disk {
    promised: Option<Ballot>,
    /// Every vote ever made, by slot and ballot. A message may refer to one that was overwritten
    /// since.
    votes: SortedMap<(u64, Ballot), Value>,
    /// Values recorded as chosen.
    chosen: SortedMap<u64, Value>,
    committed: u64,
    /// The slot of the newest snapshot.
    snapshot: u64,
    /// The last slot that is recorded as trimmed.
    trimmed: u64,
    /// Digests of the memberships whose first slot is recorded.
    governs: BTreeSet<u128>,
    /// The epoch of the membership that it was formatted with.
    epoch: u64,
    lives: AcceptorMap<Incarnation>,
}

/// The volatile state of one incarnation.
#[derive(Clone, Debug, Default)]
struct Memory {
    committed: u64,
    applied: u64,
    trimmed: u64,
    /// The last slot that it knows to be committed only because of a snapshot.
    installed: u64,
    /// The rule that it broke by starting without its trimmed slots.
    lacks: Option<Rule>,
    /// The highest trim that the newest incarnation of each peer has reported.
    trims: BTreeMap<Acceptor, (Incarnation, u64)>,
    /// Ballots of the delivered Prepares.
    asked: BTreeSet<Ballot>,
    /// Delivered proposals, by slot and ballot.
    heard: SortedMap<(u64, Ballot), ()>,
    /// Ballots whose last proposal arrived before the sender's incarnation was recorded, and so is
    /// deferred or was dropped (D5).
    waiting: BTreeSet<Ballot>,
    /// The highest committed prefix announced for each ballot.
    watermarks: BTreeMap<Ballot, u64>,
    /// The delivered votes of each ballot's own leader, by slot and ballot (L6).
    shared_votes: BTreeSet<(u64, Ballot)>,
    /// Slots above the prefix whose value was delivered as chosen.
    known: BTreeSet<u64>,
    /// Like `known`, but from messages that the replica may have dropped.
    offered: BTreeSet<u64>,
    /// Slots above the prefix with a lost vote, and the highest ballot that vote can have had (X2).
    lost_votes: BTreeMap<u64, Ballot>,
    leaderships: Vec<Ballot>,
}

impl Memory {
    /// Records a peer's trim. Messages may arrive out of order, within and across incarnations.
    fn told_trim(&mut self, peer: Acceptor, life: Incarnation, trimmed: u64) {
        let said = self.trims.entry(peer).or_insert((life, trimmed));
        if said.0 == life {
            said.1 = said.1.max(trimmed);
        } else if !said.0.succeeds(life) {
            *said = (life, trimmed);
        }
    }
}

/// A map from acceptor to `T`, stored as a vector.
#[derive(Clone, Debug)]
struct AcceptorMap<T>(Vec<Option<T>>);

impl<T> Default for AcceptorMap<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> AcceptorMap<T> {
    fn get(&self, at: Acceptor) -> Option<&T> {
        self.0.get(usize::from(at.0))?.as_ref()
    }

    fn place(&mut self, at: Acceptor) -> &mut Option<T> {
        let place = usize::from(at.0);
        if self.0.len() <= place {
            self.grow(place);
        }
        &mut self.0[place]
    }

    #[cold]
    fn grow(&mut self, place: usize) {
        self.0.resize_with(place + 1, || None);
    }

    /// Returns the entry of an acceptor, creating it if necessary.
    #[inline]
    fn of(&mut self, at: Acceptor) -> &mut T
    where
        T: Default,
    {
        match self.place(at) {
            Some(known) => known,
            unknown @ None => insert_default(unknown),
        }
    }

    fn iter(&self) -> impl Iterator<Item = (Acceptor, &T)> {
        let all = (0..).map(Acceptor).zip(&self.0);
        all.filter_map(|(at, known)| Some((at, known.as_ref()?)))
    }
}

/// Kept out of line because it is large and rarely runs.
#[cold]
fn insert_default<T: Default>(unknown: &mut Option<T>) -> &mut T {
    unknown.insert(T::default())
}

impl Replica {
    /// Returns whether the replica runs from its original directory. The state of any other does
    /// not count.
    fn is_voter(&self) -> bool {
        !self.replaced
            && match (self.life, self.newest) {
                (Some(life), Some(newest)) => life.directory == newest.directory,
                (None, _) | (_, None) => true,
            }
    }
}

impl Replica {
    /// Returns whether `life` is an incarnation of the original directory, and not a later one of
    /// an old copy.
    fn is_voting_incarnation(&self, life: Incarnation) -> bool {
        self.newest.is_some_and(|n| n.directory == life.directory && n.boot >= life.boot)
    }
}

impl Monitor {
    /// Creates a monitor for a group with this initial membership.
    pub fn new(first: Membership) -> Self {
        Self {
            window: first.window,
            memberships: MembershipHistory::new(first),
            events: 0,
            replicas: AcceptorMap::default(),
            campaigns: BTreeMap::new(),
            chosen: SortedMap::default(),
            clocks: Vec::new(),
            batches: BTreeMap::new(),
            states: SortedMap::default(),
            images: BTreeMap::new(),
        }
    }

    /// Returns the number of events checked.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the value chosen in `slot`.
    pub fn chosen(&self, slot: u64) -> Option<Value> {
        self.chosen.get(slot).copied()
    }

    /// Returns the slot up to which every slot is chosen.
    pub fn chosen_prefix(&self) -> u64 {
        self.clocks.len() as u64
    }

    /// Checks one event and applies it to the abstract state.
    ///
    /// # Errors
    ///
    /// Returns a [`Verdict`] if the protocol does not allow the step. The event may then be partly
    /// applied, so stop using the monitor.
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Verdict> {
        self.events += 1;
        self.judge(event).map_err(|Breach { rule, invariant, story }| Verdict {
            event: self.events,
            rule,
            invariant,
            story,
        })
    }

    fn judge(&mut self, event: &Event<'_>) -> StepResult {
        match *event {
            Event::Started { at, life, recovered } => self.started(at, life, &recovered),
            Event::Stopped { at } => {
                self.replica(at).life = None;
                Ok(())
            }
            Event::Replaced { at } => {
                self.replica(at).replaced = true;
                Ok(())
            }
            Event::Submitted { batch } => {
                self.batches.entry(batch).or_default().submitted += 1;
                Ok(())
            }
            Event::Described { membership } => {
                self.memberships.describe(membership);
                Ok(())
            }
            Event::PromiseDurable { at, ballot } => self.promise_durable(at, ballot),
            Event::VoteDurable { at, slot, ballot, value } => {
                self.vote_durable(at, slot, ballot, value)
            }
            Event::ChosenDurable { at, slot, value } => self.chosen_durable(at, slot, value),
            Event::PrefixDurable { at, committed } => self.prefix_durable(at, committed),
            Event::GovernsDurable { at, from, membership } => {
                self.governs_durable(at, from, membership)
            }
            Event::TrimDurable { at, through } => {
                self.trim_durable(at, through);
                Ok(())
            }
            Event::LifeDurable { at, peer, life } => self.incarnation_durable(at, peer, life),
            Event::Left { from, life, to, message } => self.left(from, life, to, &message),
            Event::Delivered { from, life, to, message } => {
                self.delivered(from, life, to, &message);
                Ok(())
            }
            Event::Proposed { ballot, slot, value } => self.propose(ballot, slot, value),
            Event::BecameLeader { at, ballot } => self.became_leader(at, ballot),
            Event::Committed { at, through } => self.committed(at, through),
            Event::Applied { at, slot, value, state } => self.applied(at, slot, value, state),
            Event::SnapshotDurable { at, snapshot } => self.snapshot_durable(at, &snapshot),
            Event::SnapshotWanted { at, from } => self.snapshot_wanted(at, from),
            Event::Installed { at, slot } => self.installed(at, slot),
            Event::Trimmed { at, through } => self.trimmed(at, through),
        }
    }

    /// Checks that a sender uses its current incarnation and has all its trimmed slots. Returns
    /// whether its messages are subject to further checks.
    fn check_sender(&mut self, from: Acceptor, life: Incarnation) -> Result<bool, Breach> {
        let sender = self.replica(from);
        let own = sender.life == Some(life);
        require(own, Rule::Lives, Invariant::S19, || format!("{from} sends as {life:?}"))?;

        if !sender.is_voter() {
            return Ok(false);
        }

        let lacks = sender.memory.lacks;
        require(lacks.is_none(), lacks.unwrap_or(Rule::N3), Invariant::S17, || {
            format!("{from} runs without the slots it trimmed")
        })?;
        Ok(true)
    }

    fn left(
        &mut self,
        from: Acceptor,
        life: Incarnation,
        to: Option<Acceptor>,
        message: &Message<'_>,
    ) -> StepResult {
        if !self.check_sender(from, life)? {
            return Ok(());
        }

        match *message {
            Message::Prepare { ballot, from: first } => self.left_prepare(from, ballot, first),
            Message::Promise { ballot, committed, from: first, through, entries } => {
                self.left_promise(from, to, ballot, committed)?;
                let before = committed.max(first.saturating_sub(1));
                self.page_is_complete(from, ballot, before, through, entries)
            }
            Message::Accept { ballot, committed, first, values } => {
                self.left_accept(from, ballot, committed, first, values)
            }
            Message::Accepted { ballot, first, last } => {
                self.left_accepted(from, to, ballot, first, last)
            }
            Message::Reject { refused, promised } => {
                require(promised > refused, Rule::A1, Invariant::S5, || {
                    format!("{from} refuses {refused} for {promised}")
                })
            }
            Message::Commit { ballot, committed } => self.left_commit(from, ballot, committed),
            Message::Transfer { ballot, committed } => {
                self.left_transfer(from, to, ballot, committed)
            }
            Message::Heartbeat { committed, leader, held } => {
                self.holds_prefix(from, held)?;
                match leader {
                    Some(ballot) if ballot.leader == from => {
                        self.left_commit(from, ballot, committed)
                    }
                    Some(_) | None => self.claims_prefix(from, committed),
                }
            }
            Message::Removed { epoch, from: first } => self.left_removed(from, to, epoch, first),
            Message::Fetch | Message::Survey => Ok(()),
            Message::Confirm { ballot } => {
                require(ballot.leader == from, Rule::Messages, Invariant::S19, || {
                    format!("{from} sends a Confirm for {ballot}")
                })
            }
            Message::Confirmed { ballot } => {
                let promised = self.replica(from).disk.promised;
                require(promised <= Some(ballot), Rule::R3, Invariant::S15, || {
                    format!("{from} confirms {ballot} and promised {promised:?}")
                })
            }
            Message::Surveyed { committed, highest } => {
                self.left_surveyed(from, committed, highest)
            }
            Message::Fetched { first, values, committed, .. } => {
                self.left_fetched(from, first, values, committed)
            }
            Message::Refused { refused, remembered } => {
                self.left_refused(from, to, refused, remembered)
            }
        }
    }

    fn left_refused(
        &mut self,
        from: Acceptor,
        to: Option<Acceptor>,
        refused: Incarnation,
        remembered: Incarnation,
    ) -> StepResult {
        // D7 also refuses an incarnation that reports less than its predecessor, which only a
        // replaced directory does.
        let forgot = to.is_some_and(|to| self.replica(to).replaced);
        let old = refused != remembered && (forgot || !refused.succeeds(remembered));
        require(old, Rule::Lives, Invariant::S19, || {
            format!("{from} refuses {refused:?} for {remembered:?}")
        })
    }

    fn delivered(
        &mut self,
        from: Acceptor,
        life: Incarnation,
        to: Acceptor,
        message: &Message<'_>,
    ) {
        let event = self.events;
        let sender = self.replica(from);
        let votes = sender.is_voting_incarnation(life);
        let is_newest = sender.newest == Some(life);
        let receiver = self.replica(to);
        let remembered = receiver.disk.lives.get(from).copied();
        let heard = remembered == Some(life);
        let processed = heard || remembered.is_none_or(|held| life.succeeds(held));
        if receiver.life.is_none() || !processed {
            return;
        }

        match *message {
            Message::Prepare { ballot, .. } => {
                receiver.memory.asked.insert(ballot);
            }
            Message::Promise { ballot, committed, from: first, through, entries } => {
                // Promises from a wiped directory do not count.
                if votes {
                    // The receiver may learn of a newer incarnation before its disk does, and then
                    // drops the page.
                    let heard = heard && is_newest;
                    let page = Page { event, committed, first, through, heard };
                    self.delivered_promise(from, to, ballot, page, entries);
                }
            }
            Message::Accept { ballot, committed, first, values } => {
                receiver.heard(ballot, first, values.len() as u64);
                if heard {
                    receiver.memory.waiting.remove(&ballot);
                } else {
                    receiver.memory.waiting.insert(ballot);
                }
                receiver.watermark(ballot, committed);
            }
            Message::Accepted { ballot, first, last } => {
                if votes {
                    self.delivered_accepted(from, to, ballot, first, last);
                }
            }
            Message::Commit { ballot, committed } | Message::Transfer { ballot, committed } => {
                receiver.watermark(ballot, committed);
            }
            Message::Fetched { first, values, trimmed, .. } => {
                receiver.memory.told_trim(from, life, trimmed);
                // The receiver may drop a page that leaves a gap or comes from an incarnation that
                // has not reported its state yet (D7).
                let is_taken = heard && is_newest && first <= receiver.memory.committed + 1;
                self.delivered_page(to, first, values, is_taken);
            }
            Message::Heartbeat { committed, leader, .. } => {
                if let Some(ballot) = leader.filter(|ballot| ballot.leader == from) {
                    receiver.watermark(ballot, committed);
                }
            }
            Message::Reject { .. }
            | Message::Fetch
            | Message::Refused { .. }
            | Message::Removed { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
            | Message::Survey
            | Message::Surveyed { .. } => {}
        }
    }

    fn delivered_page(&mut self, to: Acceptor, first: u64, values: &[Value], is_taken: bool) {
        for (slot, value) in (first..).zip(values) {
            if is_taken {
                self.learned(to, slot, *value);
            } else {
                self.replica(to).memory.offered.insert(slot);
            }
        }
    }

    #[inline]
    fn replica(&mut self, at: Acceptor) -> &mut Replica {
        self.replicas.of(at)
    }

    /// Extends the chosen prefix as far as possible.
    fn extend_prefix(&mut self) {
        while let Some(value) = self.chosen.get(self.clocks.len() as u64 + 1) {
            let before = self.clocks.last().copied().unwrap_or(0);
            self.clocks.push(match value.kind {
                Kind::Batch { clock } => clock.max(before),
                Kind::Noop | Kind::Membership => before,
            });
            if value.kind == Kind::Membership {
                self.memberships.is_chosen(self.clocks.len() as u64, value.digest);
            }
        }
    }
}
