//! What clients have seen, and the promise to them: an acknowledged command keeps its effect, and a
//! rejected one gets none, unless an operator chose otherwise. After that choice, the chosen state stays.
//!
//! Each replica that serves shows the outcomes of all its commands. That binds every replica whose
//! earlier outcomes are the same. Where builds refuse different commands, or beside release 0.1.6, a
//! confirmation binds instead: each check at which a voter that remembers it is present.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use paxos_core::ids::{ReplicaId, Slot};

use super::node::{Library, Node, Observed, Outcome, REFUSED, digest};
use super::world::{World, member_of};
use crate::equal_states::audit::{AuditFrame, Choice, Past};

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum Broken {
    AnswerTakenBack,
    RejectedCommandApplied,
    SecondCopy,
    NeverIdle,
    OneBuildNeedsOperator,
    RebuildNeedsOperator,
    AdviceDoesNotHelp,
}

/// For the checker only.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Clients {
    /// The incarnations that have shown an outcome, by its slot and the digest of the earlier ones.
    seen: BTreeMap<(Slot, u64, Outcome), BTreeSet<u64>>,
    /// The slots that a replica has run without waiting for the log, as beside release 0.1.6.
    pub(super) unlisted: BTreeSet<Slot>,
    /// The slots in which a confirmed state has rejected a command.
    undone: BTreeSet<Slot>,
    pub(super) ordered: BTreeSet<Slot>,
    /// The commands whose skip an order has forced.
    pub(super) overridden: BTreeMap<Slot, Outcome>,
    /// For each of those slots, how far the first replica to obey the order had read.
    skipped: BTreeMap<Slot, Slot>,
    /// Whether the only current tables were a replay, while confirmed ones needed a copy.
    pub(super) has_lost_its_witnesses: bool,
    pub(super) broken: Option<Broken>,
}

fn breach(shown: Outcome, now: Outcome) -> Broken {
    if shown & !now == 0 { Broken::AnswerTakenBack } else { Broken::RejectedCommandApplied }
}

/// Returns the index of the first slot whose outcomes differ.
fn first_difference(own: &[(Slot, Outcome)], other: &[(Slot, Outcome)]) -> Option<usize> {
    own.iter().zip(other).position(|(own, other)| own != other)
}

/// Returns each outcome without its refusal, under its key in [`Clients::seen`].
fn keyed(outcomes: &[(Slot, Outcome)]) -> impl Iterator<Item = (Slot, u64, Outcome)> {
    let key = |(index, (slot, outcome)): (usize, &(Slot, Outcome))| {
        (*slot, digest(&outcomes[..index]), outcome & !REFUSED)
    };
    outcomes.iter().enumerate().map(key)
}

impl Observed {
    /// Forgets the confirmed outcomes that these have replaced.
    pub(super) fn give_way_to(&mut self, outcomes: &[(Slot, Outcome)]) {
        for own in [&mut self.confirmed, &mut self.recorded_confirmed] {
            own.truncate(first_difference(own, outcomes).unwrap_or(own.len()));
        }
    }
}

impl Clients {
    /// Returns the outcome that was shown for a slot, if there is one.
    #[cfg(test)]
    pub(super) fn shown(&self, slot: Slot) -> Option<Outcome> {
        self.seen.keys().find(|(at, ..)| *at == slot).map(|(.., outcome)| *outcome)
    }

    /// Gives up the outcomes from slot `first` on that none of the remaining members has shown.
    pub(super) fn give_up(&mut self, first: Slot, remains: impl Fn(ReplicaId) -> bool) {
        self.seen.retain(|(slot, ..), witnesses| {
            *slot < first || witnesses.iter().any(|client| remains(member_of(*client)))
        });
    }

    pub(super) fn on_skipped(&mut self, node: &Node, slot: Slot) {
        let outcome = node.tables.outcomes.last().map_or(0, |(_, outcome)| *outcome);
        if self.overridden.get(&slot).is_some_and(|forced| forced & !outcome == 0) {
            self.skipped.entry(slot).or_insert(node.rules.last_read());
        }
    }

    fn others(
        &self,
        (slot, before, own): (Slot, u64, Outcome),
    ) -> Option<(Outcome, &BTreeSet<u64>)> {
        let mut same = self.seen.range((slot, before, 0)..=(slot, before, Outcome::MAX));
        same.find(|((.., other), _)| *other != own).map(|((.., other), shown)| (*other, shown))
    }

    fn see(&mut self, node: &Node, key @ (slot, _, outcome): (Slot, u64, Outcome)) {
        // Until it reads the forced skip, the replica whose answer was given up cannot know of that.
        let is_given_up = self.overridden.get(&slot).is_some_and(|forced| forced & !outcome != 0);
        let has_read = self.skipped.get(&slot).is_some_and(|read| *read <= node.rules.last_read());
        if is_given_up && !(has_read && node.runs(Library::Current)) {
            return;
        }

        if let Some((shown, _)) = self.others(key).filter(|_| !self.unlisted.contains(&slot)) {
            self.broken.get_or_insert(breach(shown, outcome));
        }
        self.seen.entry(key).or_default().insert(node.client);
    }
}

impl World {
    /// Lets each replica that serves reply to all its commands, and answer a read of them.
    pub(super) fn answer_clients(&mut self) {
        for node in self.nodes.values().filter(|node| node.serves()) {
            for key in keyed(&node.tables.outcomes) {
                self.clients.see(node, key);
            }
        }
    }

    /// Compares tables that begin to serve with what these replicas have heard confirmed.
    pub(super) fn check_against(&mut self, outcomes: &[(Slot, Outcome)], present: &[ReplicaId]) {
        for node in present.iter().filter_map(|id| self.nodes.get(id)) {
            let confirmed = &node.observed.confirmed;
            if let Some(index) = first_difference(confirmed, outcomes) {
                self.clients.broken.get_or_insert(breach(confirmed[index].1, outcomes[index].1));
            }
        }
    }

    pub(super) fn on_replaced(&mut self, id: ReplicaId) {
        self.check_against(&self.nodes[&id].tables.outcomes.clone(), &[id]);
    }

    fn give_way_to(&mut self, outcomes: &[(Slot, Outcome)]) {
        for id in self.ids() {
            self.node(id).expect("it has its disk").observed.give_way_to(outcomes);
        }
    }

    /// Gives up what a replica alone has shown, if most voters wait at a slot before which its
    /// tables differed from theirs. An audit would have done the same.
    pub(super) fn on_outvoted(&mut self, id: ReplicaId, asker: ReplicaId) {
        let Some(theirs) = self.nodes.get(&asker).map(|node| &node.tables.outcomes) else { return };
        let own = &self.nodes[&id].tables.outcomes;
        let agree = |peer: &ReplicaId| self.nodes[peer].tables.outcomes.starts_with(theirs);
        let majority: Vec<_> = self.ids().into_iter().filter(agree).collect();

        if let Some(index) = first_difference(own, theirs).filter(|_| self.is_quorum(&majority)) {
            self.clients.give_up(own[index].0, |witness| witness != id);
        }
    }

    /// Gives up the answers of commands that an order skips. Their rejection stays.
    pub(super) fn on_override(&mut self, slot: Slot, round: u32, positions: Outcome) {
        if !self.clients.ordered.contains(&slot) {
            return;
        }
        *self.clients.overridden.entry(slot).or_default() |= positions;
        self.clients.skipped.remove(&slot);
        self.clients.seen.retain(|(at, _, outcome), _| *at != slot || positions & !outcome == 0);

        for id in self.ids() {
            let observed = &mut self.node(id).expect("it has its disk").observed;
            observed.confirmed.retain(|(at, _)| *at < slot);
            observed.recorded_confirmed.retain(|(at, _)| *at < slot);
        }

        // Tables notice the skip only if they have applied the slot whole, and run this release.
        // Otherwise the next audit decides.
        if round > 0 || self.nodes.values().any(|node| !node.runs(Library::Current)) {
            self.clients.unlisted.insert(slot);
        }
    }

    /// A rejection cannot outlive the last sound tables that have it, if others have applied the command.
    pub(super) fn on_disk_lost(&mut self) {
        let has = |node: &Node, slot, outcome| node.tables.outcomes.contains(&(slot, outcome));
        for (slot, _, shown) in self.clients.seen.keys().filter(|(.., outcome)| *outcome != 0) {
            let is_sound = |node: &&Rc<Node>| !node.status.is_diverged();
            let remains = self.nodes.values().filter(is_sound).any(|node| has(node, *slot, *shown));
            if !remains && self.nodes.values().any(|node| has(node, *slot, 0)) {
                self.clients.unlisted.insert(*slot);
            }
        }
    }

    /// Takes the place of all that was promised, if the verdict has followed an operator's choice.
    fn on_chosen(&mut self, outcomes: &[(Slot, Outcome)]) {
        self.give_way_to(outcomes);
        for (slot, before, chosen) in keyed(outcomes) {
            if self.clients.others((slot, before, chosen)).is_some() {
                self.clients.unlisted.insert(slot);
            }
        }
    }

    /// Notes that a verdict has let diverged tables serve again.
    pub(super) fn on_kept(&mut self, id: ReplicaId) {
        let node = &self.nodes[&id];
        if let Some((.., outcomes)) = node.report.clone()
            && node.status.choice() == Choice::Holds
        {
            self.on_chosen(&outcomes);
            self.node(id).expect("it has its disk").observed.confirmed = outcomes;
        }
    }

    /// Judges a leader's notice about the check in `slot`, before its receiver takes it.
    pub(super) fn on_notice(
        &mut self,
        id: ReplicaId,
        notice: &AuditFrame,
        present: &[ReplicaId],
        slot: Slot,
    ) {
        let report_of =
            |id: &ReplicaId| self.nodes.get(id)?.report.as_ref().filter(|(at, ..)| *at == slot);
        let is_confirmed = matches!(notice, AuditFrame::ConfirmedWithPast(_));
        let is_kept = is_confirmed || *notice == AuditFrame::Verified;
        let Some((_, report, outcomes)) = report_of(&id).filter(|_| is_kept).cloned() else {
            return;
        };
        // A replica that was suspended since its report, or has undone a panic, still does not serve.
        let is_suspended = self.nodes[&id].status.is_diverged() && !report.is_diverged;
        if is_suspended || !is_confirmed && report.has_panicked() {
            return;
        }

        let reports = || present.iter().filter_map(report_of);
        let is_chosen = reports().any(|(_, report, theirs)| {
            *theirs == outcomes && report.evidence.is_some_and(|evidence| evidence.is_chosen)
        });
        // Beside release 0.1.6, a check still keeps the answers of each replica that takes part in it,
        // and has missed no confirmation.
        let pasts = Past::union(reports().filter_map(|(_, report, _)| report.past.as_ref()));
        let is_witness = |id: &&ReplicaId| {
            report_of(id).is_some_and(|(_, report, theirs)| {
                let has_all = report.past.as_ref().is_some_and(|past| past.includes(&pasts));
                *theirs != outcomes && report.was_confirmed && !report.is_diverged && has_all
            })
        };
        let witnesses: Vec<_> =
            present.iter().filter(is_witness).map(|id| self.nodes[id].client).collect();
        let is_undone = |key @ (_, _, outcome): (Slot, u64, Outcome)| {
            self.clients.others(key).is_some_and(|(shown, by)| {
                shown == 0 && outcome != 0 && witnesses.iter().any(|client| by.contains(client))
            })
        };
        let waits = reports()
            .filter(|(.., own)| *own == outcomes)
            .all(|(_, own, _)| own.has_panicked() && !own.is_panic_inherited);
        let is_new = |(slot, ..): &(Slot, u64, Outcome)| !self.clients.undone.contains(slot);
        let undoes_answer = is_confirmed && waits && keyed(&outcomes).filter(is_new).any(is_undone);

        if is_chosen {
            self.on_chosen(&outcomes);
        } else if undoes_answer {
            self.clients.broken.get_or_insert(Broken::AnswerTakenBack);
        }
        self.check_against(&outcomes, present);
        if is_confirmed {
            let rejected = outcomes.iter().filter(|(_, outcome)| outcome & !REFUSED != 0);
            self.clients.undone.extend(rejected.map(|(slot, _)| *slot));
            self.give_way_to(&outcomes);
            self.node(id).expect("it has reported").observed.confirmed = outcomes;
        }
    }
}
