//! How a replica that is past a slot answers the peers that wait before it.
//!
//! # Invariants
//!
//! - A replica denies a slot only while it does not serve, and only if no peer has relied on it.

use std::collections::VecDeque;

use paxos_core::ids::Slot;

use super::frame::{Body, Earlier, Report, Trailer};
use super::{Cause, Members, Note, Progress, SkipFrame, Skips};
use crate::equal_states::copies::{Basis, Claim, Reason, may_replace};

/// A peer that lags by more slots with commands is judged by its past instead.
const DIGESTS_MAX: usize = 1024;

/// What this incarnation has done with its tables since they were opened or copied.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Trail {
    /// The digest of the tables before each recent slot with commands.
    digests: VecDeque<(Slot, u64)>,
    /// The last slot whose replay the record checks, or that this build has applied before.
    known_through: u64,
    /// The first later slot that was begun.
    first_unknown: Option<Slot>,
    /// A peer or an earlier incarnation may have answered from these tables up to this slot.
    shared_through: u64,
    /// Whether they are a copy, which replies to the commands that were sent before it arrived.
    is_copy: bool,
}

impl Trail {
    pub(super) fn new(note: Note, recorded: Slot) -> Self {
        let applied = note.progress.applied;
        let of_this_build = if note.foreign_through < applied { applied } else { 0 };
        Self {
            known_through: of_this_build.max(recorded.number()),
            shared_through: applied.max(note.unknown_through).max(recorded.number()),
            ..Self::default()
        }
    }
}

/// What a replica does about a peer's frame.
#[derive(Debug, Default)]
pub(crate) struct Response {
    /// Whether the tables must stop serving until a verdict. That comes before the answer.
    pub(crate) suspends: bool,
    /// Whether they are known to differ from the peer's, which raises the alarm.
    pub(crate) differs: bool,
    pub(crate) answer: Option<SkipFrame>,
}

impl Skips {
    pub(super) fn note_digest(&mut self, slot: Slot, digest: Option<u64>) {
        let Trail { digests, known_through, first_unknown, .. } = &mut self.trail;
        if slot.number() > *known_through {
            first_unknown.get_or_insert(slot);
        }

        if digests.back().is_some_and(|(last, _)| *last == slot) {
            digests.pop_back();
        }
        // A peer that waits repeats its question.
        let is_unwanted = |(at, _): &(Slot, u64)| self.waiters.values().all(|one| one.slot != *at);
        if digests.len() >= DIGESTS_MAX
            && let Some(oldest) = digests.iter().position(is_unwanted)
        {
            digests.remove(oldest);
        }
        digests.extend(digest.map(|digest| (slot, digest)));
    }

    /// Notes that a peer's copy of `slot` has replaced the tables, before their new progress.
    pub(crate) fn on_copied(&mut self, slot: Slot) {
        // Even the digest before a panic is not the copy's, unless the offer rested on it.
        self.trail.digests.clear();
        self.trail.first_unknown = None;
        self.trail.is_copy = true;
        self.trail.shared_through = self.trail.shared_through.max(slot.number());
    }

    /// Notes that a peer may go on from the tables, so that their slots can no longer be denied.
    /// With `is_copy`, that includes those which are applied before its view is opened.
    pub(crate) fn on_shared(&mut self, is_copy: bool) {
        let through = if is_copy { self.log.read.number() } else { 0 };
        self.trail.shared_through = self.trail.shared_through.max(self.tables.applied).max(through);
    }

    /// Returns what speaks for these tables in the question about `slot`.
    pub(super) fn claim(&self, members: &impl Members, slot: Slot) -> Claim {
        let mut claim = members.claim();
        claim.past.retain(|id| members.all().any(|member| member == id));

        let has_replayed = self.trail.first_unknown.is_some_and(|first| first < slot);
        claim.is_unchecked = claim.is_unverified && (has_replayed || claim.basis == Basis::Replay);
        // A replay that is in doubt says nothing of the stored tables, which a copy would replace.
        let known = self.trail.digests.iter().rfind(|(at, _)| *at == slot && !claim.is_in_doubt);
        claim.digest = known.map(|(_, digest)| *digest);
        claim
    }

    /// Returns whether most voters serve from the same tables as the asker, and these differed.
    fn is_outvoted(&self, members: &impl Members, slot: Slot, asker: &Claim) -> bool {
        let mut digests = self.trail.digests.iter();
        let differs = digests.any(|(at, own)| *at == slot && Some(*own) != asker.digest);
        let agrees = |claim: &Claim| !claim.is_unchecked && claim.digest == asker.digest;
        let has_agreed = |id| {
            let waiter = self.waiters.get(&id).filter(|waiter| waiter.slot == slot);
            waiter.and_then(|waiter| waiter.claim.as_ref()).is_some_and(agrees)
        };
        asker.digest.is_some() && differs && members.are_most_voters(has_agreed)
    }

    /// Answers a peer that only lacks a build list.
    pub(super) fn answer_unlisted(&mut self, members: &impl Members) -> Response {
        let answer = (!members.claim().is_in_doubt).then(|| self.offer(Slot::ZERO));
        Response { answer, ..Response::default() }
    }

    fn offer(&mut self, slot: Slot) -> SkipFrame {
        self.on_shared(false);
        let body = Body::Applied { progress: self.tables, read: self.log.read.number() };
        SkipFrame { body, trailer: Some(Trailer::Offer(slot.number())) }
    }

    /// Offers these tables to a peer that has panicked in `slot`, or else lets the skip go ahead
    /// where that takes back no answer that an audit would keep. Rules H25 and H26.
    pub(super) fn answer_panic(
        &mut self,
        members: &impl Members,
        slot: Slot,
        report: &Report,
        asker: &Claim,
    ) -> Response {
        let own = self.claim(members, slot);
        if may_replace(Reason::Panic { slot, own: asker, source: &own }) {
            return Response { answer: Some(self.offer(slot)), ..Response::default() };
        }

        // The peers that wait answer no check, so a timeout would let a wrong replay serve.
        // With the asker's own build, these tables have passed the slot by a skip or a copy.
        let has_missed_a_check = !self.trail.is_copy && own.past.latest() < asker.past.latest();
        let may_be_wrong =
            (own.is_unchecked || has_missed_a_check) && report.sender.build != self.own.build;
        let is_suspect = own.is_unverified && (may_be_wrong || own.differs_from(asker));
        let is_outvoted = self.is_outvoted(members, slot, asker) && asker.past.includes(&own.past);
        // A lost notice can outrank the right tables too, so their answer stands until a verdict.
        let is_outdated = own.differs_from(asker) && !own.past.includes(&asker.past);
        let suspends = !own.is_in_doubt && (is_suspect || is_outvoted || is_outdated);

        let has_shown_nothing = own.is_unverified && !self.trail.is_copy;
        let stays_silent = (suspends || own.is_in_doubt) && !own.is_chosen;
        let may_deny = stays_silent && slot.number() > self.trail.shared_through;
        let answer = if may_deny && (has_shown_nothing || is_outvoted) {
            self.denial(slot, report.round)
        } else if suspends || own.is_in_doubt {
            // This takes back an earlier answer, which would keep an operator's order waiting.
            SkipFrame { body: Body::Waiting { slot: slot.number(), report: None }, trailer: None }
        } else {
            self.refusal(slot)
        };
        Response { suspends, differs: own.differs_from(asker), answer: Some(answer) }
    }

    /// Says that the command stands, but vouches for no slot and offers no tables.
    fn refusal(&self, slot: Slot) -> SkipFrame {
        let progress = Progress { applied: slot.number(), last_panic: slot.number() };
        let body = Body::Applied { progress, read: self.log.read.number() };
        SkipFrame { body, trailer: Some(Trailer::Offer(0)) }
    }

    /// Returns the report of a replica whose tables panic, marked as a denial.
    fn denial(&self, slot: Slot, round: u32) -> SkipFrame {
        let report = Report {
            sender: self.own,
            round,
            epoch: self.epoch,
            read: self.log.read.number(),
            cause: Cause::State,
            earlier: Earlier::No,
            list: None,
            is_ordered: false,
        };
        let body = Body::Waiting { slot: slot.number(), report: Some(Box::new(report)) };
        SkipFrame { body, trailer: Some(Trailer::Denial) }
    }
}
