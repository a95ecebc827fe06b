//! Translates cluster events into events of the refinement monitor.
//!
//! The same hooks feed [`Observer`] and [`crate::sim::Check`], but the two share no state, so a bug
//! in one does not hide a violation from the other.
//!
//! # Invariants
//!
//! - A state change (becoming leader, committing) is reported before the actions that follow from
//!   it.

use core::hash::Hash;
use std::collections::{BTreeSet, VecDeque};

use crate::ballot::Ballot as CoreBallot;
use crate::durable::{Write, WriteBatch, WriteSequence};
use crate::ids::{Incarnation as CoreIncarnation, ReplicaId, Slot};
use crate::membership::Membership;
use crate::message::{self, Body, SlotState};
use crate::port;
use crate::quorum::{QuorumRule, VoterSet};
use crate::sim::monitor::{
    self, Acceptor, Ballot, Entry, Event, Incarnation, Kind, Message, Monitor, Quorums, Recovered,
    Report, Value, Verdict,
};
use crate::snapshot::{EffectiveMembership, SnapshotMeta};
use crate::trace::Digest;
use crate::value::{Command, Value as CoreValue};

/// The monitor and the state needed to translate events for it.
#[derive(Debug)]
pub(crate) struct Observer {
    monitor: Monitor,
    verdict: Option<Verdict>,
    places: Vec<ReplicaView>,
    saw_replacement: bool,
    /// False if the fleet compares them.
    pub(crate) compares_images: bool,
    /// Replicas that ever reported a lost slot.
    damaged: BTreeSet<ReplicaId>,
    /// Digests of the batches that hosts proposed.
    witnessed: BTreeSet<u128>,
    /// Digests of the memberships already described to the monitor.
    described: BTreeSet<u128>,
    values: Vec<Value>,
    entries: Vec<Entry>,
}

/// Converts a membership's quorum rule to the monitor's type.
fn quorums_of(membership: &Membership) -> Option<Quorums> {
    // Voters are indexed in ascending order of id.
    let voters: Vec<u8> = membership.voters().iter().map(|voter| acceptor(voter.id).0).collect();
    let bits = |places: &VoterSet| places.iter().map(|place| 1 << voters[place]).sum();
    let all = bits(&membership.all_voters());
    let weighted = |weight: &dyn Fn(usize) -> u16, prepare, accept| {
        let mut weights = vec![0; usize::from(voters.last().copied().unwrap_or_default()) + 1];
        for (place, voter) in voters.iter().enumerate() {
            weights[usize::from(*voter)] = u64::from(weight(place));
        }
        Quorums::weighted(weights, prepare, accept)
    };

    match membership.quorums().rule() {
        QuorumRule::Majority => Quorums::majority(all),
        QuorumRule::Counts { prepare, accept } => {
            weighted(&|_| 1, u64::from(*prepare), u64::from(*accept))
        }
        QuorumRule::Weights { weights, prepare, accept } => {
            weighted(&|place| weights[place], u64::from(*prepare), u64::from(*accept))
        }
        QuorumRule::Sets { prepare, accept } => {
            let bits = |sets: &[VoterSet]| sets.iter().map(bits).collect();
            Quorums::listed(all, bits(prepare), bits(accept))
        }
    }
}

/// Converts a membership to the monitor's type.
fn membership_of(membership: &Membership) -> monitor::Membership {
    let observers = membership.observers().iter().map(|member| 1 << acceptor(member.id).0).sum();
    monitor::Membership {
        digest: fingerprint(membership),
        epoch: u64::from(membership.epoch().number()),
        quorums: quorums_of(membership).expect("a membership has quorums that intersect"),
        observers,
        window: u64::from(membership.window()),
    }
}

/// Returns a digest that identifies a membership.
fn fingerprint(membership: &Membership) -> u128 {
    let mut digest = Digest::new();
    membership.hash(&mut digest);
    digest.value()
}

/// The state of one replica as reported to the monitor so far.
#[derive(Debug, Default)]
struct ReplicaView {
    /// Events to report once their write batch is durable.
    pending: VecDeque<(WriteSequence, Event<'static>)>,
    committed: u64,
    reign: Option<CoreBallot>,
}

impl Observer {
    /// Creates an observer for replicas numbered from 1, with this initial membership.
    pub(crate) fn new(membership: &Membership, places: usize) -> Self {
        Self {
            monitor: Monitor::new(membership_of(membership)),
            verdict: None,
            places: (0..places).map(|_| ReplicaView::default()).collect(),
            saw_replacement: false,
            compares_images: true,
            damaged: BTreeSet::new(),
            witnessed: BTreeSet::new(),
            described: BTreeSet::new(),
            values: Vec::new(),
            entries: Vec::new(),
        }
    }

    /// Returns the first step that the protocol does not allow.
    pub(crate) fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    /// Returns the chosen prefix according to the monitor.
    pub(crate) fn chosen_prefix(&self) -> Slot {
        Slot::new(self.monitor.chosen_prefix())
    }

    /// Returns whether any directory was wiped or rolled back.
    pub(crate) fn saw_replacement(&self) -> bool {
        self.saw_replacement
    }

    fn place(&mut self, id: ReplicaId) -> &mut ReplicaView {
        &mut self.places[usize::from(id.number()) - 1]
    }

    fn tell(&mut self, event: &Event<'_>) {
        tell(&mut self.monitor, &mut self.verdict, event);
    }

    /// Reports a batch of commands that may be proposed.
    pub(crate) fn submitted(&mut self, commands: &[Command]) {
        self.tell(&Event::Submitted { batch: digest_of(commands) });
    }

    /// Reports a batch that a host proposes. Hosts build their own batches, so each distinct batch
    /// counts as submitted once.
    pub(crate) fn witnessed(&mut self, commands: &[Command]) {
        if self.witnessed.insert(digest_of(commands)) {
            self.submitted(commands);
        }
    }

    /// Describes a membership value the first time it is seen.
    fn describe(&mut self, value: &CoreValue) {
        if let CoreValue::Membership(membership) = value
            && self.described.insert(fingerprint(membership))
        {
            self.tell(&Event::Described { membership: &membership_of(membership) });
        }
    }

    /// Reports that a replica's directory was wiped or rolled back.
    pub(crate) fn replaced(&mut self, id: ReplicaId) {
        self.saw_replacement = true;
        self.tell(&Event::Replaced { at: acceptor(id) });
    }

    /// Reports a replica's leadership and committed prefix. Call it before reporting the resulting
    /// outputs.
    pub(crate) fn became(&mut self, id: ReplicaId, reign: Option<CoreBallot>, committed: Slot) {
        if let Some(ballot) = reign {
            self.note_leader(id, ballot);
        }
        let through = committed.number();
        if std::mem::replace(&mut self.place(id).committed, through) != through {
            self.tell(&Event::Committed { at: acceptor(id), through });
        }
    }

    fn note_leader(&mut self, id: ReplicaId, reign: CoreBallot) {
        if self.place(id).reign.replace(reign) != Some(reign) {
            self.tell(&Event::BecameLeader { at: acceptor(id), ballot: ballot(reign) });
        }
    }

    /// Reports a leader's own votes as its proposals.
    pub(crate) fn proposes(&mut self, id: ReplicaId, batch: &WriteBatch) {
        for write in batch.writes() {
            if let Write::Accepted { slot, ballot: voted, value: what } = write
                && voted.leader() == id
            {
                let slot = slot.number();
                let value = value(what);
                let ballot = ballot(*voted);
                self.describe(what);
                self.note_leader(id, *voted);
                self.tell(&Event::Proposed { ballot, slot, value });
            }
        }
    }

    /// Records a write batch that a replica passes to its storage.
    pub(crate) fn handed_out(&mut self, id: ReplicaId, batch: &WriteBatch) {
        let at = acceptor(id);
        self.proposes(id, batch);
        for write in batch.writes() {
            let fact = match write {
                Write::Promised(promised) => {
                    Event::PromiseDurable { at, ballot: ballot(*promised) }
                }
                Write::Accepted { slot, ballot: voted, value: what } => {
                    let slot = slot.number();
                    let value = value(what);
                    let ballot = ballot(*voted);
                    Event::VoteDurable { at, slot, ballot, value }
                }
                Write::Chosen { slot, value: chosen } => {
                    Event::ChosenDurable { at, slot: slot.number(), value: value(chosen) }
                }
                Write::Committed(slot) => Event::PrefixDurable { at, committed: slot.number() },
                Write::Peer { peer, incarnation } => {
                    Event::LifeDurable { at, peer: acceptor(*peer), life: life(*incarnation) }
                }
                Write::Trimmed(slot) => {
                    let through = slot.number();
                    self.tell(&Event::Trimmed { at, through });
                    Event::TrimDurable { at, through }
                }
                Write::Governs { from, membership } => {
                    let membership = fingerprint(membership);
                    Event::GovernsDurable { at, from: from.number(), membership }
                }
                Write::Refused { .. } => continue,
            };
            self.place(id).pending.push_back((batch.sequence(), fact));
        }
    }

    /// Reports that a replica's batches up to `through` are durable.
    pub(crate) fn attested(&mut self, id: ReplicaId, through: WriteSequence) {
        let pending = &mut self.places[usize::from(id.number()) - 1].pending;
        while let Some((sequence, fact)) = pending.front()
            && *sequence <= through
        {
            tell(&mut self.monitor, &mut self.verdict, fact);
            pending.pop_front();
        }
    }

    /// Reports that a replica's process ended.
    pub(crate) fn stopped(&mut self, id: ReplicaId) {
        let place = self.place(id);
        // Keep pending writes: a proof from the same storage call may be reported after the crash.
        *place =
            ReplicaView { pending: core::mem::take(&mut place.pending), ..ReplicaView::default() };
        self.tell(&Event::Stopped { at: acceptor(id) });
    }

    /// Reports that a replica starts from recovered state.
    pub(crate) fn started(&mut self, id: ReplicaId, recovered: &port::Recovered, applied: Slot) {
        let at = acceptor(id);
        let entry = |vote: &port::RecoveredVote| {
            let ballot = ballot(vote.ballot);
            let value = value(&vote.value);
            Entry { slot: vote.slot.number(), report: Report::Accepted { ballot, value } }
        };
        let mut entries: Vec<Entry> = recovered.votes.iter().map(entry).collect();
        let snapshot = recovered.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        let held = applied.max(snapshot);

        // Applied slots need no vote, but the log reports every slot above its recorded prefix.
        let told = held.min(recovered.committed);
        let needed = recovered.lost.iter().filter(|slot| **slot > told);
        let missing = needed.clone().next().filter(|slot| **slot <= recovered.committed);
        let missing = missing.map(|slot| slot.number() - 1);
        entries.extend(needed.map(|slot| {
            let up_to = recovered.promised.map_or(Ballot { round: 0, leader: at }, ballot);
            Entry { slot: slot.number(), report: Report::Unknown { up_to } }
        }));

        if !recovered.lost.is_empty() {
            self.damaged.insert(id);
        }

        if self.damaged.contains(&id) {
            // A vote may be lost while the chosen value of its slot survives.
            let voted = |at: Slot| recovered.votes.iter().any(|vote| vote.slot == at);
            let alone = recovered.chosen.iter().filter(|(slot, _)| !voted(*slot));
            entries.extend(alone.map(|(slot, chosen)| Entry {
                slot: slot.number(),
                report: Report::Chosen(value(chosen)),
            }));
        }

        entries.sort_unstable_by_key(|entry| entry.slot);
        let lives = recovered.peers.iter().map(|(peer, of)| (acceptor(*peer), life(*of)));
        let lives: Vec<(Acceptor, Incarnation)> = lives.collect();
        let committed = recovered.committed.number();
        if let Some(meta) = &recovered.snapshot {
            // A snapshot may have become durable just before the crash, without being reported.
            self.kept(id, meta);
        }

        self.tell(&Event::Started {
            at,
            life: life(recovered.incarnation),
            recovered: Recovered {
                promised: recovered.promised.map(ballot),
                committed,
                entries: &entries,
                lives: &lives,
                applied: applied.number(),
                snapshot: recovered.snapshot.as_ref().map_or(0, |meta| meta.slot.number()),
                trimmed: recovered.trimmed.number(),
                epoch: u64::from(recovered.format.membership.epoch().number()),
            },
        });

        for EffectiveMembership { from, membership } in &recovered.governs {
            let from = from.number();
            let membership = fingerprint(membership);
            self.tell(&Event::GovernsDurable { at, from, membership });
        }

        for (slot, chosen) in &recovered.chosen {
            self.tell(&Event::ChosenDurable { at, slot: slot.number(), value: value(chosen) });
        }

        let place = self.place(id);
        place.committed = missing.unwrap_or(committed.max(applied.number()));
        place.pending.clear();
    }

    /// Reports a durable snapshot.
    pub(crate) fn kept(&mut self, id: ReplicaId, meta: &SnapshotMeta) {
        let governs = meta.governs.iter().map(|of| (of.from.number(), fingerprint(&of.membership)));
        let governs: Vec<(u64, u128)> = governs.collect();
        let snapshot = monitor::Snapshot {
            slot: meta.slot.number(),
            image: if self.compares_images { meta.digest.0 } else { 0 },
            clock: meta.clock.millis(),
            governs: &governs,
        };
        self.tell(&Event::SnapshotDurable { at: acceptor(id), snapshot });
    }

    /// Reports that a replica asks a peer for a snapshot because the slots it needs are trimmed.
    pub(crate) fn wants(&mut self, id: ReplicaId, from: ReplicaId) {
        self.tell(&Event::SnapshotWanted { at: acceptor(id), from: acceptor(from) });
    }

    /// Reports that a replica installed a snapshot.
    pub(crate) fn installed(&mut self, id: ReplicaId, slot: Slot) {
        self.place(id).committed = slot.number();
        self.tell(&Event::Installed { at: acceptor(id), slot: slot.number() });
    }

    /// Reports a value delivered to a state machine.
    pub(crate) fn applied(&mut self, id: ReplicaId, slot: Slot, what: &CoreValue) {
        let slot = slot.number();
        let value = value(what);
        self.tell(&Event::Applied { at: acceptor(id), slot, value, state: None });
    }

    /// Reports a sent message. `to` is `None` for a broadcast.
    pub(crate) fn left(
        &mut self,
        from: ReplicaId,
        to: Option<ReplicaId>,
        message: &message::Message,
    ) {
        match &message.body {
            Body::Accept(accept) => self.note_leader(from, accept.ballot),
            Body::Commit(commit) => self.note_leader(from, commit.ballot),
            Body::Transfer(transfer) => self.note_leader(from, transfer.ballot),
            Body::Heartbeat(heartbeat) => {
                if let Some(own) = heartbeat.leader.filter(|leader| leader.leader() == from) {
                    self.note_leader(from, own);
                }
            }
            Body::Prepare(_)
            | Body::Promise(_)
            | Body::Accepted(_)
            | Body::Reject(_)
            | Body::Fetch(_)
            | Body::Fetched(_)
            | Body::Refused(_)
            | Body::Removed(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }

        self.with_message(message, |message, life| Event::Left {
            from: acceptor(from),
            life,
            to: to.map(acceptor),
            message,
        });
    }

    /// Reports a message delivered to its receiver.
    pub(crate) fn delivered(&mut self, from: ReplicaId, to: ReplicaId, message: &message::Message) {
        self.with_message(message, |message, life| Event::Delivered {
            from: acceptor(from),
            life,
            to: acceptor(to),
            message,
        });
    }

    fn with_message(
        &mut self,
        message: &message::Message,
        event: impl for<'a> FnOnce(Message<'a>, Incarnation) -> Event<'a>,
    ) {
        let life = life(message.origin.incarnation);
        let mut values: &[Value] = &[];
        let mut entries: &[Entry] = &[];
        match &message.body {
            Body::Accept(accept) => {
                accept.values.iter().for_each(|value| self.describe(value));
                values = refill(&mut self.values, accept.values.iter().map(value));
            }
            Body::Fetched(fetched) => {
                values = refill(&mut self.values, fetched.values.iter().map(value));
            }
            Body::Promise(promise) => {
                entries = refill(&mut self.entries, promise.entries.iter().map(entry));
            }
            Body::Prepare(_)
            | Body::Accepted(_)
            | Body::Reject(_)
            | Body::Commit(_)
            | Body::Heartbeat(_)
            | Body::Fetch(_)
            | Body::Refused(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Removed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }

        let event = event(convert_message(&message.body, values, entries), life);
        tell(&mut self.monitor, &mut self.verdict, &event);
    }
}

/// Passes an event to the monitor, keeping only the first verdict.
fn tell(monitor: &mut Monitor, verdict: &mut Option<Verdict>, event: &Event<'_>) {
    if verdict.is_none()
        && let Err(first) = monitor.observe(event)
    {
        *verdict = Some(first);
    }
}

fn refill<T>(buffer: &mut Vec<T>, items: impl Iterator<Item = T>) -> &[T] {
    buffer.clear();
    buffer.extend(items);
    buffer
}

fn convert_message<'a>(body: &Body, values: &'a [Value], entries: &'a [Entry]) -> Message<'a> {
    match body {
        Body::Prepare(m) => Message::Prepare { ballot: ballot(m.ballot), from: m.from.number() },
        Body::Promise(m) => Message::Promise {
            ballot: ballot(m.ballot),
            committed: m.committed.number(),
            from: m.from.number(),
            through: (m.through != Slot::MAX).then(|| m.through.number()),
            entries,
        },
        Body::Accept(m) => Message::Accept {
            ballot: ballot(m.ballot),
            committed: m.committed.number(),
            first: m.first.number(),
            values,
        },
        Body::Accepted(m) => Message::Accepted {
            ballot: ballot(m.ballot),
            first: m.first.number(),
            last: m.last.number(),
        },
        Body::Reject(m) => {
            Message::Reject { refused: ballot(m.refused), promised: ballot(m.promised) }
        }
        Body::Commit(m) => {
            Message::Commit { ballot: ballot(m.ballot), committed: m.committed.number() }
        }
        Body::Heartbeat(m) => {
            let committed = m.committed.number();
            let held = m.held.number();
            Message::Heartbeat { committed, leader: m.leader.map(ballot), held }
        }
        Body::Fetch(_) => Message::Fetch,
        Body::Fetched(m) => Message::Fetched {
            first: m.first.number(),
            values,
            committed: m.committed.number(),
            trimmed: m.trimmed.number(),
        },
        Body::Refused(m) => {
            Message::Refused { refused: life(m.refused), remembered: life(m.remembered) }
        }
        Body::Confirm(m) => Message::Confirm { ballot: ballot(m.ballot) },
        Body::Confirmed(m) => Message::Confirmed { ballot: ballot(m.ballot) },
        Body::Removed(m) => {
            Message::Removed { epoch: u64::from(m.epoch.number()), from: m.from.number() }
        }
        Body::Transfer(m) => {
            Message::Transfer { ballot: ballot(m.ballot), committed: m.committed.number() }
        }
        Body::Survey(_) => Message::Survey,
        Body::Surveyed(m) => {
            Message::Surveyed { committed: m.committed.number(), highest: m.highest.number() }
        }
    }
}

fn entry(entry: &message::PromiseEntry) -> Entry {
    let report = match &entry.state {
        SlotState::Accepted(at, what) => {
            Report::Accepted { ballot: ballot(*at), value: value(what) }
        }
        SlotState::Chosen(what) => Report::Chosen(value(what)),
        SlotState::Unknown(up_to) => Report::Unknown { up_to: ballot(*up_to) },
    };
    Entry { slot: entry.slot.number(), report }
}

fn acceptor(id: ReplicaId) -> Acceptor {
    Acceptor(u8::try_from(id.number() - 1).expect("a simulated cluster has few replicas"))
}

fn ballot(ballot: CoreBallot) -> Ballot {
    Ballot { round: ballot.round(), leader: acceptor(ballot.leader()) }
}

fn life(incarnation: CoreIncarnation) -> Incarnation {
    let nonce = incarnation.nonce();
    let directory = u64::from(nonce >> 16);
    let start = u64::from(nonce & 0xffff);
    Incarnation { directory, boot: u64::from(incarnation.boot()), start }
}

fn value(value: &CoreValue) -> Value {
    match value {
        CoreValue::Noop => Value { digest: 0, kind: Kind::Noop },
        CoreValue::Membership(membership) => {
            Value { digest: fingerprint(membership), kind: Kind::Membership }
        }
        CoreValue::Batch(batch) => {
            let clock = batch.clock().millis();
            Value { digest: batch.digest(digest_of), kind: Kind::Batch { clock } }
        }
    }
}

/// Returns a digest that identifies the commands of a batch.
fn digest_of(commands: &[Command]) -> u128 {
    let mut digest = Digest::new();
    commands.hash(&mut digest);
    digest.value()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::ids::{ClusterId, Epoch, GroupId};
    use crate::message::{Accept, Origin, Prepare, Promise};
    use crate::port::Format;
    use crate::sim::monitor::Rule;

    const LEADER: ReplicaId = ReplicaId::new(1);
    const OTHER: ReplicaId = ReplicaId::new(2);
    const BALLOT: CoreBallot = CoreBallot::new(1, LEADER);

    fn incarnation_of(id: ReplicaId) -> CoreIncarnation {
        CoreIncarnation::first(u32::from(id.number()) << 16)
    }

    fn origin(replica: ReplicaId) -> Origin {
        Origin {
            cluster: ClusterId::new(1),
            group: GroupId::new(1),
            epoch: Epoch::FIRST,
            membership: crate::agreement::MembershipDigest::default(),
            replica,
            incarnation: incarnation_of(replica),
        }
    }

    fn says(replica: ReplicaId, body: impl Into<Body>) -> message::Message {
        message::Message { origin: origin(replica), body: body.into() }
    }

    /// Returns the state of a freshly formatted directory that already knows its peers'
    /// incarnations.
    fn formatted(id: ReplicaId, life: CoreIncarnation) -> port::Recovered {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let format = Format {
            cluster: ClusterId::new(1),
            group: GroupId::new(1),
            replica: id,
            membership: Membership::voters_only(ids).unwrap(),
        };

        let mut recovered = port::Recovered::formatted(format, life);
        recovered.peers = ids.iter().map(|peer| (*peer, incarnation_of(*peer))).collect();
        recovered
    }

    /// Starts three replicas that know each other's incarnations.
    fn started() -> Observer {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let mut observer = Observer::new(&Membership::voters_only(ids).unwrap(), 3);
        for id in ids {
            observer.started(id, &formatted(id, incarnation_of(id)), Slot::ZERO);
        }
        observer
    }

    /// Issues a promise write without making it durable.
    fn writes_promise(observer: &mut Observer, id: ReplicaId) -> WriteSequence {
        let sequence = WriteSequence::default().next();
        let batch = WriteBatch::new(origin(id), sequence, vec![Write::Promised(BALLOT)]);
        observer.handed_out(id, &batch);
        sequence
    }

    fn campaign(proved: bool) -> Observer {
        let mut observer = started();
        let sequence = writes_promise(&mut observer, LEADER);
        observer.attested(LEADER, sequence);

        let prepare = says(LEADER, Prepare { ballot: BALLOT, from: Slot::FIRST });
        observer.left(LEADER, None, &prepare);
        observer.delivered(LEADER, OTHER, &prepare);

        let sequence = writes_promise(&mut observer, OTHER);
        if proved {
            observer.attested(OTHER, sequence);
        }

        let promise = Promise {
            ballot: BALLOT,
            committed: Slot::ZERO,
            from: Slot::FIRST,
            through: Slot::MAX,
            entries: Vec::new(),
        };

        let promise = says(OTHER, promise);
        observer.left(OTHER, Some(LEADER), &promise);
        observer.delivered(OTHER, LEADER, &promise);
        observer.became(LEADER, Some(BALLOT), Slot::ZERO);
        observer
    }

    #[test]
    fn monitor_accepts_promise_only_after_it_is_durable() {
        assert_eq!(campaign(true).verdict(), None);
        let verdict = campaign(false).verdict().cloned().unwrap();
        assert_eq!(verdict.rule, Rule::D1, "{verdict}");
    }

    #[test]
    fn crash_may_lose_pending_writes_but_not_durable_ones() {
        let mut observer = started();
        let _unproved = writes_promise(&mut observer, LEADER);
        observer.stopped(LEADER);

        let recovered = |observer: &mut Observer, promised| {
            let mut recovered = formatted(LEADER, incarnation_of(LEADER).following(0));
            recovered.promised = promised;
            observer.started(LEADER, &recovered, Slot::ZERO);
        };
        recovered(&mut observer, None);
        assert_eq!(observer.verdict(), None);

        // A durable write must be recovered even if its proof was reported after the crash.
        let mut observer = started();
        let sequence = writes_promise(&mut observer, LEADER);
        observer.stopped(LEADER);
        observer.attested(LEADER, sequence);
        recovered(&mut observer, None);
        assert_eq!(observer.verdict().map(|verdict| verdict.rule), Some(Rule::A1));
    }

    /// A durable state machine may apply a slot before it is recorded as committed. If the vote in
    /// such a slot is lost, the monitor must hear of the loss, or it reports a missing vote.
    #[test]
    fn x1_lost_vote_in_applied_slot_is_reported_as_lost() {
        let recovers = |lost: &[Slot]| {
            let mut observer = campaign(true);
            let sequence = WriteSequence::default().next().next();
            let vote =
                Write::Accepted { slot: Slot::FIRST, ballot: BALLOT, value: CoreValue::Noop };
            let accept = says(
                LEADER,
                Accept {
                    ballot: BALLOT,
                    committed: Slot::ZERO,
                    first: Slot::FIRST,
                    values: vec![CoreValue::Noop],
                },
            );

            for id in [LEADER, OTHER] {
                observer.handed_out(id, &WriteBatch::new(origin(id), sequence, vec![vote.clone()]));
                if id == LEADER {
                    observer.left(LEADER, None, &accept);
                    observer.delivered(LEADER, OTHER, &accept);
                }
                observer.attested(id, sequence);
            }

            observer.stopped(OTHER);
            let mut recovered = formatted(OTHER, incarnation_of(OTHER).following(0));
            recovered.promised = Some(BALLOT);
            recovered.lost = lost.to_vec();
            observer.started(OTHER, &recovered, Slot::FIRST);
            observer.verdict().map(|verdict| verdict.rule)
        };
        assert_eq!(recovers(&[]), Some(Rule::D2), "an unreported loss is a missing vote");
        assert_eq!(recovers(&[Slot::FIRST]), None);
    }

    #[test]
    fn different_batches_have_different_digests() {
        let command = |client, request, payload: &'static [u8]| {
            let client = crate::ids::ClientId::new(client);
            let request = crate::ids::RequestNumber::new(request);
            Command::apply(client, request, bytes::Bytes::from_static(payload))
        };

        let one = command(1, 1, b"a");
        let digests = [
            digest_of(std::slice::from_ref(&one)),
            digest_of(&[command(1, 1, b"b")]),
            digest_of(&[command(1, 2, b"a")]),
            digest_of(&[command(2, 1, b"a")]),
            digest_of(&[command(1, 1, b"a\0")]),
            digest_of(&[one.clone(), one]),
        ];
        assert_eq!(BTreeSet::from(digests).len(), 6);
    }
}
