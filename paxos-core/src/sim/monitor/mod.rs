//! A refinement monitor: Multi-Paxos in the abstract, which judges every step of a run.
//!
//! Owns: the facts that are durable on each disk, what each replica was told in its present life,
//! the promises behind each ballot, and what is chosen, all of them rebuilt from [`Event`]s. Each
//! event is a step of the abstract protocol or a [`Verdict`]; there is nothing in between, and no
//! step is inferred from what a replica says of itself. What left a replica is held against what its
//! disk had attested at that moment, so a sync that was skipped is found though nothing was lost yet.
//!
//! May not touch: replicas, their types, the simulator. It is written from docs/protocol.md alone,
//! so that it agrees with the code because both are right.
//!
//! Invariants: facts on a disk only grow; a slot that is chosen stays so; a campaign's promises are
//! fixed once it reigns. The cost of an event is logarithmic in what is remembered, times the number
//! of slots that it names; a fact about an old slot moves those of the newer ones.
//!
//! Source: docs/protocol.md §§4–9, 11 and 14. The notion is that of a refinement mapping, Abadi and
//! Lamport 1991; the safety argument is "value v is safe at ballot b" of Lamport, "Fast Paxos" §2.2.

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

#[allow(deprecated, reason = "the former name stays exported")]
pub use super::deprecated::Life;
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

/// The abstract state of a group of replicas, and the judge of its steps.
#[derive(Clone, Debug)]
pub struct Monitor {
    /// Who governs which slot.
    memberships: MembershipHistory,
    /// The window α.
    window: u64,
    events: u64,
    replicas: AcceptorMap<Replica>,
    campaigns: BTreeMap<Ballot, Campaign>,
    chosen: SortedMap<u64, Value>,
    /// For each slot of the chosen prefix, the highest clock up to it.
    clocks: Vec<u64>,
    batches: BTreeMap<u128, Batch>,
    /// The hash of the state after each slot.
    states: SortedMap<u64, u128>,
    /// What tells the image of a slot apart.
    images: BTreeMap<u64, u128>,
}

/// What is known of one batch's commands.
#[derive(Clone, Debug, Default)]
struct Batch {
    submitted: usize,
    slots: BTreeSet<u64>,
}

/// What is known of one replica.
#[derive(Clone, Debug, Default)]
struct Replica {
    /// The present life, if it runs.
    life: Option<Incarnation>,
    /// The newest life of the directory that votes.
    newest: Option<Incarnation>,
    /// Another directory is in the place of the one that votes.
    replaced: bool,
    disk: Disk,
    memory: Memory,
}

/// What the disk attested.
#[derive(Clone, Debug, Default)]
struct Disk {
    promised: Option<Ballot>,
    /// All votes ever, by slot and ballot: a message may name one that was replaced since.
    votes: SortedMap<(u64, Ballot), Value>,
    /// Values recorded as chosen.
    chosen: SortedMap<u64, Value>,
    committed: u64,
    /// The slot of the newest snapshot.
    snapshot: u64,
    /// The last slot that is recorded as trimmed.
    trimmed: u64,
    /// Memberships of which it is recorded from where on they govern.
    governs: BTreeSet<u128>,
    /// The epoch of the membership that it was formatted with.
    epoch: u64,
    lives: AcceptorMap<Incarnation>,
}

/// What a life was told and did, which ends with it.
#[derive(Clone, Debug, Default)]
struct Memory {
    committed: u64,
    applied: u64,
    trimmed: u64,
    /// The last slot that it knows to be committed because of a snapshot alone.
    installed: u64,
    /// The rule by which it should not have started.
    lacks: Option<Rule>,
    /// The most that the newest life of each peer said it has trimmed.
    trims: BTreeMap<Acceptor, (Incarnation, u64)>,
    /// Prepares that were delivered.
    asked: BTreeSet<Ballot>,
    /// Proposals that were delivered, by slot and ballot.
    heard: SortedMap<(u64, Ballot), ()>,
    /// Ballots whose last proposal came before the life of its sender was on record: it waits, or was dropped (D5).
    waiting: BTreeSet<Ballot>,
    /// Watermarks that were delivered.
    watermarks: BTreeMap<Ballot, u64>,
    /// Slots above the prefix whose chosen value was delivered as such.
    known: BTreeSet<u64>,
    /// The same, in a message that it may have dropped.
    offered: BTreeSet<u64>,
    /// Slots above the prefix in which its disk lost votes, and up to which ballot (X2).
    lost_votes: BTreeMap<u64, Ballot>,
    leaderships: Vec<Ballot>,
}

impl Memory {
    /// What was said earlier may come later: in one life, or before the disk has the next.
    fn told_trim(&mut self, peer: Acceptor, life: Incarnation, trimmed: u64) {
        let said = self.trims.entry(peer).or_insert((life, trimmed));
        if said.0 == life {
            said.1 = said.1.max(trimmed);
        } else if !said.0.succeeds(life) {
            *said = (life, trimmed);
        }
    }
}

/// What is known of acceptors that were told of, each in the place of its number.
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

    /// What is known of this one, which is told of from here on.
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

/// Apart, as it is long and seldom asked for.
#[cold]
fn insert_default<T: Default>(unknown: &mut Option<T>) -> &mut T {
    unknown.insert(T::default())
}

impl Replica {
    /// Whether it runs from the directory that votes. Another one's disk is nobody's memory.
    fn is_voter(&self) -> bool {
        !self.replaced
            && match (self.life, self.newest) {
                (Some(life), Some(newest)) => life.directory == newest.directory,
                (None, _) | (_, None) => true,
            }
    }
}

impl Replica {
    /// Whether this is a life of the directory that votes, and not a later one of an old copy.
    fn is_voting_incarnation(&self, life: Incarnation) -> bool {
        self.newest.is_some_and(|n| n.directory == life.directory && n.boot >= life.boot)
    }
}

impl Monitor {
    /// A monitor of a group whose first membership is this one.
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

    /// The number of events judged.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The value that is chosen in `slot`.
    pub fn chosen(&self, slot: u64) -> Option<Value> {
        self.chosen.get(slot).copied()
    }

    /// The last slot up to which every slot is chosen.
    pub fn chosen_prefix(&self) -> u64 {
        self.clocks.len() as u64
    }

    /// Takes one event in. After a verdict the monitor knows no more than before the event, or less
    /// than all of it: the run is over.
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

    /// Whether a sender is one whose messages are judged; it speaks as the life that it is, and lacks nothing.
    fn check_sender(&mut self, from: Acceptor, life: Incarnation) -> Result<bool, Breach> {
        let sender = self.replica(from);
        let own = sender.life == Some(life);
        require(own, Rule::Lives, Invariant::S19, || format!("{from} speaks as {life:?}"))?;
        if !sender.is_voter() {
            return Ok(false);
        }
        let lacks = sender.memory.lacks;
        require(lacks.is_none(), lacks.unwrap_or(Rule::N3), Invariant::S17, || {
            format!("{from} runs, and lacks what it trimmed")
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
                    format!("{from} asks for {ballot}")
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
                // D7: one that tells less than the life before is refused too. Only another directory does.
                let forgot = to.is_some_and(|to| self.replica(to).replaced);
                let old = refused != remembered && (forgot || !refused.succeeds(remembered));
                require(old, Rule::Lives, Invariant::S19, || {
                    format!("{from} refuses {refused:?} for {remembered:?}")
                })
            }
        }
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
        let (votes, is_newest) = (sender.is_voting_incarnation(life), sender.newest == Some(life));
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
                // The vote of a directory that was wiped counts for nobody.
                if votes {
                    // The receiver may know of a newer life before its disk does, and drops the page then.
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
                // A page may be dropped that leaves a gap, or is of a life that has not told what it holds (D7).
                let is_taken = heard && is_newest && first <= receiver.memory.committed + 1;
                for (slot, value) in (first..).zip(values) {
                    if is_taken {
                        self.learned(to, slot, *value);
                    } else {
                        self.replica(to).memory.offered.insert(slot);
                    }
                }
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

    #[inline]
    fn replica(&mut self, at: Acceptor) -> &mut Replica {
        self.replicas.of(at)
    }

    /// Extends the chosen prefix over every slot that is chosen.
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
