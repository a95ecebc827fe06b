//! Checks that each quorum serves, by itself or with an operator who does only what health says.

use paxos_core::ids::ReplicaId;

use super::node::{Build, Code, Library, Node, Stop, Value};
use super::promises::Broken;
use super::steps::Step;
use super::world::World;
use crate::equal_states::audit;
use crate::equal_states::skips::{Entry, Members as _, Remedy};

/// Enough for a start and a change of build on each member, and an order for each slot that waits.
const REMEDIES_MAX: usize = 16;

impl World {
    /// Lets a replica wait at its panic for so long that health names a remedy.
    pub(super) fn advise(&mut self, id: ReplicaId) -> Option<Remedy> {
        let (slot, _) = self.nodes.get(&id)?.rules.panic()?;
        let view = self.view(id);
        let node = self.node(id)?;
        let mut awaited = node.rules.awaited(&view);
        awaited.retain(|peer| view.heard(*peer).is_none() && view.contains(*peer));
        node.observed.named.extend(awaited.into_iter().map(|peer| (slot, peer)));
        node.rules.on_overdue(&view)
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
            let knows_skips = self.only_build.is_some_and(|build| build.1 != Library::V016);
            let has_order = !self.clients.overridden.is_empty();
            if knows_skips && !has_order && !next.lacks_evidence(&running) {
                return Err(Broken::OneBuildNeedsOperator);
            }
            for gives_up in [false, true] {
                next.clone().follow_health(running.clone(), gives_up)?;
            }
        }

        // A member that was removed cannot deny anything.
        let is_complete = self.nodes.len() == self.members.len()
            && !self.has_operator_removed
            && !self.has_lost_power;
        if is_complete && self.only_build == Some(Build(Code::Panics, Library::Current)) {
            for id in self.ids() {
                asked.restart(id, Stop::Kill, Build(Code::Rebuilt, Library::Current));
            }
            let is_excused = asked.serves(&self.ids())? || asked.clients.has_lost_its_witnesses;
            is_excused.then_some(()).ok_or(Broken::RebuildNeedsOperator)?;
        }
        Ok(())
    }

    /// Returns whether all of these replicas serve from the whole log without an operator.
    pub(super) fn serves(&mut self, running: &[ReplicaId]) -> Result<bool, Broken> {
        self.settle(running, false);
        self.clients.broken.map_or(Ok(()), Err)?;
        Ok(self.is_in_service(running))
    }

    /// Returns whether these replicas cannot know that all have run one build: their only current
    /// tables are a replay that nobody has compared, or a faulty machine's peer has no digest or past
    /// to show, or they have panicked without the build list while a member is silent or has left.
    pub(super) fn lacks_evidence(&self, running: &[ReplicaId]) -> bool {
        let lacks_list = |node: &Node| {
            node.rules.panic().is_some_and(|(slot, _)| {
                let first = node.observed.reads_after.number() as usize;
                let read = &self.log[first..slot.number() as usize];
                !read.iter().any(|value| matches!(**value, Value::Entry(Entry::Builds(_))))
            })
        };
        let is_incomplete = self.members.len() > running.len() || !self.removed.is_empty();
        let is_refused = |id: &_| matches!(self.clone().advise(*id), Some(Remedy::Refused(_)));
        self.clients.has_lost_its_witnesses
            || running.iter().any(|id| self.nodes[id].is_faulty && is_refused(id))
            || is_incomplete && running.iter().all(|id| lacks_list(&self.nodes[id]))
    }

    /// Returns the step for a remedy of `stuck_at_panic`, unless that has happened already.
    fn follow_panic(
        &mut self,
        id: ReplicaId,
        running: &mut Vec<ReplicaId>,
        gives_up: bool,
    ) -> Option<Step> {
        let remedy = self.advise(id)?;
        let correct = |id| Step::Restart(id, Stop::Clean, Build(Code::Correct, Library::Current));
        // An order fails without a leader at that slot, which leaves the other remedy.
        let orders = gives_up && self.after(&Step::KeepState(id)).as_ref() != Some(self);
        let is_stopped = |id: &ReplicaId| self.nodes.contains_key(id) && !running.contains(id);

        Some(match remedy {
            Remedy::AwaitCopy(_) => return None,
            Remedy::Silent(peer) if gives_up || !self.nodes.contains_key(&peer) => {
                Step::Remove(peer)
            }
            Remedy::Silent(peer) => {
                running.push(peer);
                Step::Run(peer)
            }
            Remedy::StartVoters if self.voters.iter().any(is_stopped) => {
                running.extend(self.voters.iter().copied().filter(is_stopped).collect::<Vec<_>>());
                Step::Connect(running.clone())
            }
            Remedy::Departed(_) | Remedy::Undecided(_) | Remedy::Upgraded(_) if orders => {
                Step::KeepState(id)
            }
            Remedy::Upgraded(peer) if self.nodes.contains_key(&peer) => {
                running.extend(is_stopped(&peer).then_some(peer));
                correct(peer)
            }
            // All voters run, so this must not be all that health has to say.
            Remedy::StartVoters if self.only_build.is_some() => return None,
            Remedy::CorrectIndex(_)
            | Remedy::Refused(_)
            | Remedy::Departed(_)
            | Remedy::Undecided(_)
            | Remedy::Upgraded(_)
            | Remedy::StartVoters => {
                self.node(id)?.is_faulty = false;
                correct(id)
            }
        })
    }

    /// Returns the step for a remedy of `state_diverged`.
    fn follow_audit(&self, id: ReplicaId) -> Option<Step> {
        let node = &self.nodes[&id];
        let step = match node.status.fault()?.1 {
            audit::Remedy::Choice => Step::KeepState(id),
            audit::Remedy::PreviousRelease if node.status.is_replay_in_doubt() => {
                let correct = Build(Code::Correct, Library::Current);
                let recorded = node.record.as_ref().map(|record| record.build);
                let previous = recorded.filter(|build| *build != node.build).unwrap_or(correct);
                (previous != node.build).then_some(Step::Restart(id, Stop::Clean, previous))?
            }
            audit::Remedy::PreviousRelease | audit::Remedy::Repair => return None,
        };
        (self.after(&step).as_ref() != Some(self)).then_some(step)
    }

    /// The operator reads the leader's health first. Where it offers a choice, the operator
    /// either gives the answer up or tries to keep it.
    fn follow_health(mut self, mut running: Vec<ReplicaId>, gives_up: bool) -> Result<(), Broken> {
        for _ in 0..REMEDIES_MAX {
            let ids: Vec<_> = self.leader.iter().chain(&running).copied().collect();
            let step = ids.iter().find_map(|id| self.follow_panic(*id, &mut running, gives_up));
            let step = step.or_else(|| ids.iter().find_map(|id| self.follow_audit(*id)));
            let Some(step) = step else { break };
            self = self.after(&step).ok_or(Broken::AdviceDoesNotHelp)?;

            running.retain(|id| self.nodes.contains_key(id));
            if self.serves(&running)? {
                return Ok(());
            }
        }

        // Beside release 0.1.6, health's last remedy is `accept_changed_replay`, which the model lacks.
        let has_changed = self.nodes.values().any(|node| node.status.is_replay_in_doubt());
        let may_accept = has_changed && !self.clients.unlisted.is_empty();
        may_accept.then_some(()).ok_or(Broken::AdviceDoesNotHelp)
    }
}
