//! Every decision about a command that panics, as one state machine without I/O: [`Skips`].
//!
//! Tables that panic stay before that slot, and report it to all peers. A peer that has applied the
//! slot offers its tables, if they may replace the asker's. If nobody can have answered the command,
//! the leader puts a skip in the log. Build lists in the log tell it who could have.
//!
//! # Invariants
//!
//! - All replicas that serve a slot skip the same commands of it, so nothing is taken back.
//! - Time decides nothing. It only paces the frames.
//! - This folder imports only the rules on copies, because verify/model/audits compiles it too.

mod entry;
mod frame;
mod leader;
mod log;
mod note;
mod remedy;
mod source;

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot};

pub(crate) use self::entry::{Entry, Instance};
use self::frame::{Body, Earlier, Report, Trailer};
pub(crate) use self::frame::{Cause, SkipFrame};
use self::log::Log;
pub(crate) use self::note::{Note, Progress, Start};
pub(crate) use self::remedy::Remedy;
use self::source::{Response, Trail};
use crate::equal_states::copies::Claim;
use crate::equal_states::ids::NodeClient;

/// What a replica knows about its group, and about its own tables.
pub(crate) trait Members {
    /// Returns the members of all memberships in effect, including this one.
    fn all(&self) -> impl Iterator<Item = ReplicaId>;
    /// Returns the members of the membership of a slot, including those that have left since.
    fn at(&self, slot: Slot) -> Vec<ReplicaId>;
    fn votes(&self, id: ReplicaId) -> bool;
    /// Returns the client id of a member's incarnation, if it is heard or is this replica.
    fn heard(&self, id: ReplicaId) -> Option<u64>;
    fn claim(&self) -> Claim;

    fn contains(&self, id: ReplicaId) -> bool {
        self.all().any(|member| member == id)
    }

    fn are_most_voters(&self, is_counted: impl Fn(ReplicaId) -> bool) -> bool {
        let voters = || self.all().filter(|id| self.votes(*id));
        voters().filter(|id| is_counted(*id)).count() * 2 > voters().count()
    }
}

/// A peer's word that it has applied a slot.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Answer {
    client: u64,
    progress: Progress,
    read: u64,
    /// The panic for which it offers its tables, or zero.
    offered: u64,
}

/// A peer's last report.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Waiter {
    slot: Slot,
    report: Report,
    claim: Option<Claim>,
    /// Whether it has not really panicked, but denies having shown the slot to anybody.
    is_denial: bool,
}

/// How the tables apply a slot.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Plan {
    pub(crate) skipped: Vec<u32>,
    /// Whether any other panic is undone at once. Rule H22.
    pub(crate) undoes_panics: bool,
}

/// What ends the wait before a slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Next {
    Retry,
    Copy(ReplicaId),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Panic {
    positions: Vec<u32>,
    cause: Cause,
}

/// The slot that is being applied or waited for.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Attempt {
    slot: Slot,
    round: u32,
    is_waiting: bool,
    panic: Option<Panic>,
}

/// One replica's part in its group's decisions.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Skips {
    own: Instance,
    log: Log,
    note: Note,
    tables: Progress,
    recorded: Slot,
    accepts_change: bool,
    /// Whether a member cannot take part, so that rule H22 applies instead.
    pub(crate) undoes_panics: bool,
    /// The epoch of the oldest membership in effect.
    pub(crate) epoch: u64,
    attempt: Option<Attempt>,
    /// The slot whose skip an operator has ordered.
    ordered: Option<Slot>,
    /// A forced recovery takes this replica's log up to this slot.
    recovered: Slot,
    /// The first slot of the membership that lacks this replica.
    pub(crate) left_at: Option<Slot>,
    trail: Trail,
    answers: BTreeMap<ReplicaId, Answer>,
    waiters: BTreeMap<ReplicaId, Waiter>,
    /// The silent members that health has named, with the slot of that panic.
    named: BTreeMap<ReplicaId, Slot>,
    /// The instances that have asked to be listed, with the slots that they had read.
    requests: BTreeMap<ReplicaId, (Instance, u64)>,
}

impl Skips {
    pub(crate) fn new(own: Instance, start: &Start) -> Self {
        let mut log = Log::default();
        log.jump_to(start.snapshot);

        let mut skips = Self {
            own,
            log,
            note: start.first_note(own.build),
            tables: Progress::default(),
            recorded: start.recorded,
            accepts_change: start.accepts_change,
            undoes_panics: false,
            epoch: 0,
            attempt: None,
            ordered: None,
            recovered: Slot::ZERO,
            left_at: None,
            trail: Trail::default(),
            answers: BTreeMap::new(),
            waiters: BTreeMap::new(),
            named: BTreeMap::new(),
            requests: BTreeMap::new(),
        };
        skips.on_progress(start.tables, false);
        skips.trail = Trail::new(skips.note, start.recorded);
        skips
    }

    pub(crate) fn note(&self) -> Note {
        self.note
    }

    pub(crate) fn progress(&self) -> Progress {
        self.tables
    }

    pub(crate) fn last_read(&self) -> Slot {
        self.log.read
    }

    /// Takes the chosen slots in order. They may be far ahead of the tables, and may be repeated.
    /// Returns the slot of a new skip that the tables have passed without it, so that they differ.
    pub(crate) fn on_chosen(&mut self, slot: Slot, entry: Option<Entry>) -> Option<Slot> {
        self.log.push(slot, entry).filter(|skipped| self.tables.includes_all_of(*skipped))
    }

    /// Notes that a snapshot has replaced the log up to a slot.
    pub(crate) fn on_installed(&mut self, slot: Slot) {
        self.log.jump_to(slot);
    }

    pub(crate) fn forget_through(&mut self, applied: Slot) {
        self.log.forget_through(applied);
    }

    /// Lets the survivor of a lost quorum apply its log, although no leader can list it.
    pub(crate) fn recover_through(&mut self, committed: Slot) {
        self.recovered = committed;
    }

    /// Returns whether this replica has read a build list before a slot.
    pub(crate) fn has_list_before(&self, slot: Slot) -> bool {
        self.log.list_before(slot).is_some()
    }

    /// Returns whether the members that count have more than one build in that list. This replica
    /// counts with its own build, even if the list omits it.
    pub(crate) fn builds_differ_at(
        &self,
        slot: Slot,
        is_counted: impl Fn(ReplicaId) -> bool,
    ) -> Option<bool> {
        let listed = self.log.list_before(slot)?;
        if listed.iter().all(|one| one.build == self.own.build) {
            return Some(false);
        }

        let mut counted = listed.iter().chain([&self.own]).filter(|one| is_counted(one.member()));
        Some(counted.next().is_some_and(|first| counted.any(|one| one.build != first.build)))
    }

    /// Returns whether that list names a member.
    pub(crate) fn is_listed_at(&self, slot: Slot, id: ReplicaId) -> bool {
        self.log.list_before(slot).unwrap_or_default().iter().any(|one| one.member() == id)
    }

    /// Returns whether a slot is known to have been applied whole, or the record will show that.
    fn is_settled(&self, slot: Slot) -> bool {
        let mut known = self.answers.values().map(|answer| answer.progress);
        known.any(|progress| progress.includes_all_of(slot))
            || self.note.progress.includes_all_of(slot)
            || slot <= self.recorded
    }

    /// Returns whether a skip of the slot would wait for this replica, or cannot come. Rule H24.
    fn may_apply(&self, slot: Slot) -> bool {
        let is_member = self.left_at.is_none_or(|first| slot < first);
        is_member && self.log.listed_for(slot).any(|listed| listed == self.own)
            || self.is_settled(slot)
            || (slot..=self.log.read).contains(&self.recovered)
            || self.undoes_panics
    }

    /// Returns how to apply the commands of the next slot, or `None` if the replica must wait.
    /// `digest` is that of the tables before the slot, if peers can compare it.
    pub(crate) fn begin(&mut self, slot: Slot, digest: Option<u64>) -> Option<Plan> {
        self.note_digest(slot, digest);
        let is_waiting = !self.may_apply(slot);
        self.attempt = Some(Attempt { slot, round: self.log.round(slot), is_waiting, panic: None });

        let plan = || Plan { skipped: self.log.skipped(slot), undoes_panics: self.undoes_panics };
        (!is_waiting).then(plan)
    }

    /// Notes that these commands have panicked, and that the tables remain before their slot.
    pub(crate) fn on_panic(&mut self, positions: Vec<u32>, cause: Cause) {
        let attempt = self.attempt.as_mut().expect("a slot has begun");
        attempt.is_waiting = true;
        attempt.panic = Some(Panic { positions, cause });
    }

    /// Notes that the tables have applied a slot or were copied. Write the note before any reply.
    /// With `is_decided`, their last panic needs no confirmation.
    pub(crate) fn on_progress(&mut self, tables: Progress, is_decided: bool) {
        self.attempt = None;
        self.tables = tables;
        if tables.applied > self.note.progress.applied {
            self.note.progress = tables;
        }
        if is_decided {
            self.note.decided_panic = tables.last_panic;
        }
    }

    /// Returns the slot before which the replica waits.
    pub(crate) fn waits_at(&self) -> Option<Slot> {
        self.attempt.as_ref().filter(|attempt| attempt.is_waiting).map(|attempt| attempt.slot)
    }

    /// Returns the slot and the cause of the panic before which the replica waits.
    pub(crate) fn panic(&self) -> Option<(Slot, Cause)> {
        let attempt = self.attempt.as_ref()?;
        Some((attempt.slot, attempt.panic.as_ref()?.cause))
    }

    /// Takes an operator's order to skip the commands that have panicked, and returns their slot.
    pub(crate) fn order_skip(&mut self) -> Option<Slot> {
        self.ordered = self.panic().map(|(slot, _)| slot);
        self.ordered
    }

    /// Returns the running peers that have applied a slot. One that has restarted since its answer
    /// may have replayed other tables.
    fn ahead(
        &self,
        members: &impl Members,
        slot: Slot,
    ) -> impl Iterator<Item = (ReplicaId, Answer)> {
        let answers = self.answers.iter().map(|(id, answer)| (*id, *answer));
        answers.filter(move |(id, answer)| {
            answer.progress.includes(slot) && members.heard(*id) == Some(answer.client)
        })
    }

    /// Returns those whose tables may replace these, with the slots that they had read.
    fn sources(
        &self,
        members: &impl Members,
        slot: Slot,
    ) -> impl Iterator<Item = (ReplicaId, u64)> {
        let offers = self.ahead(members, slot).filter(move |(_, own)| own.offered == slot.number());
        offers.map(|(id, answer)| (id, answer.read))
    }

    /// Returns what can end the wait now. Rule H25.
    pub(crate) fn next(&self, members: &impl Members) -> Option<Next> {
        let slot = self.waits_at()?;
        let Some(Attempt { round, panic: Some(panic), .. }) = &self.attempt else {
            return self.may_apply(slot).then_some(Next::Retry);
        };
        if *round < self.log.round(slot) || self.undoes_panics {
            return Some(Next::Retry);
        }

        // The peer may have read a skip, which is cheaper than a copy.
        let source = self.sources(members, slot).find(|(_, read)| *read <= self.log.read.number());
        source.filter(|_| panic.cause != Cause::Index).map(|(id, _)| Next::Copy(id))
    }

    /// Forgets a peer's answer, so that only a new one makes it a source again.
    pub(crate) fn forget_source(&mut self, id: ReplicaId) {
        self.answers.remove(&id);
    }

    /// Returns the frame for the leader, while the newest build list lacks this instance.
    pub(crate) fn request(&self) -> Option<SkipFrame> {
        let is_listed = self.log.newest().1.contains(&self.own);
        let body = Body::List { sender: self.own, read: self.log.read.number() };
        (!is_listed).then_some(SkipFrame { body, trailer: None })
    }

    /// Returns the frame for all peers, while the replica waits.
    pub(crate) fn question(&self, members: &impl Members) -> Option<SkipFrame> {
        let slot = self.waits_at()?;
        let report = self.report().map(Box::new);
        let trailer = report.as_ref().map(|_| Trailer::Claim(Box::new(self.claim(members, slot))));
        Some(SkipFrame { body: Body::Waiting { slot: slot.number(), report }, trailer })
    }

    fn report(&self) -> Option<Report> {
        let Attempt { slot, round, ref panic, .. } = *self.attempt.as_ref()?;
        let cause = panic.as_ref()?.cause;
        let doubted_through = match cause {
            Cause::Build => self.note.foreign_through,
            Cause::State | Cause::Index => self.note.foreign_through.max(self.note.unknown_through),
        };
        let earlier = if self.accepts_change {
            Earlier::No
        } else if self.note.progress.includes(slot) || slot <= self.recorded {
            Earlier::Yes
        } else if slot.number() <= doubted_through {
            Earlier::Perhaps
        } else {
            Earlier::No
        };

        Some(Report {
            sender: self.own,
            round,
            epoch: self.epoch,
            read: self.log.read.number(),
            cause,
            earlier,
            list: self.log.list_before(slot).map(<[_]>::to_vec),
            is_ordered: self.ordered == Some(slot),
        })
    }

    /// Takes a frame of the incarnation with this client id.
    pub(crate) fn on_frame(
        &mut self,
        members: &impl Members,
        client: u64,
        frame: SkipFrame,
    ) -> Response {
        let from = NodeClient(client).member();
        let is_panic = frame.is_panic();
        let (claim, offered) = match frame.trailer {
            Some(Trailer::Claim(claim)) => (Some(*claim), 0),
            Some(Trailer::Offer(slot)) => (None, slot),
            Some(Trailer::Denial) | None => (None, 0),
        };

        match frame.body {
            Body::List { sender, read } => drop(self.requests.insert(from, (sender, read))),
            Body::Applied { progress, read } => {
                self.on_answer(Answer { client, progress, read, offered });
            }
            Body::Waiting { slot, report } => {
                let slot = Slot::new(slot);
                // The peer has lost the tables of its answer.
                self.answers.retain(|id, answer| *id != from || !answer.progress.includes(slot));

                let is_ahead = self.tables.includes(slot);
                let Some(report) = report.map(|report| *report) else {
                    return if is_ahead {
                        self.answer_unlisted(members)
                    } else {
                        Response::default()
                    };
                };
                let waiter = Waiter {
                    slot,
                    report: report.clone(),
                    claim: claim.clone(),
                    is_denial: !is_panic,
                };
                self.waiters.insert(from, waiter);
                if is_ahead && let Some(claim) = claim {
                    return self.answer_panic(members, slot, &report, &claim);
                }
            }
        }
        Response::default()
    }

    fn on_answer(&mut self, answer: Answer) {
        let Some(slot) = self.waits_at() else { return };
        let known = self.answers.entry(NodeClient(answer.client).member()).or_insert(answer);

        // Under load, each further answer would name a slot that is not read here yet.
        if known.client == answer.client && known.progress.includes(slot) {
            known.offered = known.offered.max(answer.offered);
        } else {
            *known = answer;
        }
    }
}
