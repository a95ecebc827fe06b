//! What clients have seen, and an operator who does only what health says.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{ReplicaId, Slot};

use super::node::{Build, Node, Positions, Stop, Value};
use super::rules::{Cause, Entry, Members as _};
use super::steps::Step;
use super::world::World;

/// Enough for a start and a change of build on each member, and an order for each slot that waits.
const REMEDIES_MAX: usize = 16;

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
    /// The commands of each slot that replies and reads have shown as rejected.
    pub(super) seen: BTreeMap<Slot, Positions>,
    /// An operator has given up a removed member's answers up to this slot.
    given_up: Slot,
    ordered: BTreeSet<Slot>,
    /// The ordered slots whose skip did not wait for a member, or for a majority. Audits repair its tables.
    overridden: BTreeSet<Slot>,
    pub(super) broken: Option<Broken>,
}

impl Clients {
    pub(super) fn on_removal(&mut self, end: Slot) {
        self.given_up = end;
    }

    pub(super) fn on_order(&mut self, slot: Slot) {
        self.ordered.insert(slot);
    }

    pub(super) fn on_override(&mut self, slot: Slot) {
        self.overridden.extend(self.ordered.get(&slot));
    }

    fn see(&mut self, slot: Slot, rejected: Positions) {
        let seen = self.seen.entry(slot).or_insert(rejected);
        if *seen == rejected || self.overridden.contains(&slot) {
            return;
        }

        if *seen & !rejected != 0 {
            self.broken.get_or_insert(Broken::RejectedCommandApplied);
        } else if slot > self.given_up {
            self.broken.get_or_insert(Broken::AnswerTakenBack);
        }
        *seen |= rejected;
    }
}

/// The remedies of the problem `stuck_at_panic`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Advice {
    Correct,
    AwaitCopy,
    StartOrRemove(ReplicaId),
    CorrectOrKeepState(ReplicaId),
    StartVoters,
}

impl World {
    /// Lets each replica reply to all commands that it has applied, and answer a read of them.
    pub(super) fn answer_clients(&mut self) {
        for node in self.nodes.values() {
            for &(slot, rejected) in &node.tables.rejected {
                self.clients.see(slot, rejected);
            }
        }
    }

    /// Follows `Driver::report_if_overdue`.
    pub(super) fn advice(&self, id: ReplicaId) -> Option<Advice> {
        let node = self.nodes.get(&id)?;
        let rules = &node.rules;
        let (slot, cause) = rules.panic()?;
        let view = self.view(id);
        let awaited = rules.awaited(&view);
        let source = rules.sources(&view, slot).next().map(|(id, _)| id);
        let silent = awaited.iter().find(|id| !rules.has_reported(**id));

        Some(match (source, silent, awaited.first()) {
            (Some(_), ..) if cause == Cause::Index => Advice::Correct,
            (Some(_), ..) => Advice::AwaitCopy,
            (None, Some(peer), _) if !self.members.contains(peer) => Advice::CorrectOrKeepState(id),
            (None, Some(id), _) if view.heard(*id).is_some() && !node.has_reached_record() => {
                Advice::Correct
            }
            (None, Some(id), _) => Advice::StartOrRemove(*id),
            (None, None, Some(id)) => Advice::CorrectOrKeepState(*id),
            (None, None, None) => Advice::StartVoters,
        })
    }

    /// Checks the replies so far, and that each quorum would serve a further request.
    pub(super) fn check(&self) -> Result<(), Broken> {
        self.clients.broken.map_or(Ok(()), Err)?;
        let mut asked = self.clone();
        asked.append(Value::Ordinary);

        for running in self.quorums() {
            let mut next = asked.clone();
            if next.serves(&running)? {
                continue;
            }
            if self.only_build.is_some() && !next.lacks_build_list(&running) {
                return Err(Broken::OneBuildNeedsOperator);
            }
            for gives_up in [false, true] {
                next.clone().follow_health(running.clone(), gives_up)?;
            }
        }

        // A member that an operator has removed cannot deny anything.
        let is_complete = self.nodes.len() == self.members.len()
            && self.clients.given_up == Slot::ZERO
            && !self.has_lost_power;
        if is_complete && self.only_build == Some(Build::Panics) {
            for id in self.ids() {
                asked.restart(id, Stop::Kill, Build::Rebuilt);
            }
            asked.serves(&self.ids())?.then_some(()).ok_or(Broken::RebuildNeedsOperator)?;
        }
        Ok(())
    }

    /// Returns whether all of these replicas apply the whole log without an operator.
    pub(super) fn serves(&mut self, running: &[ReplicaId]) -> Result<bool, Broken> {
        self.settle(running);
        self.clients.broken.map_or(Ok(()), Err)?;
        Ok(running.iter().all(|id| self.nodes[id].applied == self.end()))
    }

    /// Returns whether a member is silent or has left, and these replicas have panicked without having
    /// read the build list before that slot. They then cannot know that the member ran their build.
    pub(super) fn lacks_build_list(&self, running: &[ReplicaId]) -> bool {
        let lacks = |node: &Node| {
            node.rules.panic().is_some_and(|(slot, _)| {
                let read = &self.log[node.reads_after.number() as usize..slot.number() as usize];
                !read.iter().any(|value| matches!(**value, Value::Entry(Entry::Builds(_))))
            })
        };
        running.iter().any(|id| self.view(*id).all().count() > running.len())
            && running.iter().all(|id| lacks(&self.nodes[id]))
    }

    /// Returns whether the advice asks for something that has not happened.
    fn can_follow(&self, advice: Advice, running: &[ReplicaId]) -> bool {
        match advice {
            Advice::AwaitCopy => false,
            Advice::StartOrRemove(peer) => !running.contains(&peer),
            Advice::StartVoters => {
                self.nodes.keys().any(|id| self.voters.contains(id) && !running.contains(id))
            }
            Advice::Correct | Advice::CorrectOrKeepState(_) => true,
        }
    }

    /// The operator reads the leader's health first. Where it offers a choice, the operator
    /// either gives the answer up or tries to keep it.
    fn follow_health(mut self, mut running: Vec<ReplicaId>, gives_up: bool) -> Result<(), Broken> {
        for _ in 0..REMEDIES_MAX {
            let ids = self.leader.iter().chain(&running);
            let advised = ids
                .filter_map(|id| Some((*id, self.advice(*id)?)))
                .find(|(_, advice)| self.can_follow(*advice, &running));
            let (id, advice) = advised.ok_or(Broken::AdviceDoesNotHelp)?;
            // An order fails without a leader at that slot, which leaves the other remedy.
            let is_new_order = || self.after(&Step::KeepState(id)).as_ref() != Some(&self);
            let step = match advice {
                Advice::AwaitCopy => break,
                Advice::StartOrRemove(peer) if gives_up || !self.nodes.contains_key(&peer) => {
                    Step::RemoveAwaited(id)
                }
                Advice::StartOrRemove(peer) => {
                    running.push(peer);
                    Step::Run(peer)
                }
                Advice::StartVoters => {
                    running.retain(|id| !self.voters.contains(id));
                    running.extend(self.voters.iter().filter(|id| self.nodes.contains_key(id)));
                    Step::Connect(running.clone())
                }
                Advice::CorrectOrKeepState(_) if gives_up && is_new_order() => Step::KeepState(id),
                Advice::CorrectOrKeepState(peer) => {
                    running.extend((!running.contains(&peer)).then_some(peer));
                    if self.nodes.contains_key(&peer) {
                        Step::Restart(peer, Stop::Clean, Build::Correct)
                    } else {
                        Step::KeepState(id)
                    }
                }
                Advice::Correct => Step::Restart(id, Stop::Clean, Build::Correct),
            };

            self = self.after(&step).ok_or(Broken::AdviceDoesNotHelp)?;
            running.retain(|id| self.nodes.contains_key(id));
            if self.serves(&running)? {
                return Ok(());
            }
        }
        Err(Broken::AdviceDoesNotHelp)
    }
}
