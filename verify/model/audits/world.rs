//! A group of three voters and a joiner, and the steps that it can take.
//!
//! The log is agreed, because the core has a model of its own. A replica that is left out of an audit
//! stands for one that is down, cut off or slow.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use paxos_core::ids::{ReplicaId, Slot};

use crate::equal_states::audit::Subject;
use crate::node::{Bug, Effects, Node, Release, State, UNDONE};
use crate::panics::Callers;
use crate::round::Round;

const JOINER: ReplicaId = ReplicaId::new(4);
/// Each command and each audit has this many slots, so that different orders lead to equal worlds.
const SLOTS_PER_STEP: u64 = 100;

/// What goes wrong during an audit.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Fault {
    /// The leader's frames do not reach this replica.
    LostFrames(ReplicaId),
    /// This replica applies the verdict only at its next audit.
    Late(ReplicaId),
    /// The leader sends its notices, and fails before the verdict is chosen.
    LostVerdict,
    FailedCopies,
    /// This replica applies nothing, so that its checks time out.
    Stalled(ReplicaId),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Step {
    Command,
    Audit(Vec<ReplicaId>, Option<Fault>),
    /// Time passes for these replicas, with the checks and timeouts that their timers cause.
    Routine(Vec<ReplicaId>, Option<Fault>),
    /// The replica applies the commands that it lacks, and records its state.
    Record(ReplicaId),
    Restart {
        id: ReplicaId,
        release: Release,
        is_clean: bool,
    },
    /// A crash after which the replica cannot tell which slots of its log it has applied.
    PowerLoss(ReplicaId, Release),
    /// The replicas that are not behind make snapshots, and trim their logs.
    Trim,
    LoseDisk(ReplicaId),
    /// The joiner is added, as an observer or in the place of the lost voter.
    Join {
        release: Release,
        replaces: bool,
    },
    /// The lost voter is removed, and the joiner gets its vote.
    Remove,
    KeepState(ReplicaId),
}

/// What has happened to a replica's state during a step.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Event {
    /// It has applied the last of these commands.
    Applied(ReplicaId, Effects),
    Confirmed(ReplicaId, Slot),
    /// A copy of this slot has replaced that state.
    Replaced(ReplicaId, State, Slot),
}

/// A number of steps of each kind.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Counts {
    pub(crate) steps: u8,
    pub(crate) commands: u8,
    pub(crate) audits: u8,
    pub(crate) faults: u8,
    pub(crate) records: u8,
    pub(crate) restarts: u8,
    pub(crate) trims: u8,
    pub(crate) lost_disks: u8,
    pub(crate) joins: u8,
    pub(crate) choices: u8,
}

impl Counts {
    /// Returns `None` if no step of this kind is left.
    pub(crate) fn spend(&mut self, step: &Step) -> Option<()> {
        let has_fault = matches!(step, Step::Audit(_, Some(_)) | Step::Routine(_, Some(_)));
        self.steps = self.steps.checked_sub(1)?;
        self.faults = self.faults.checked_sub(has_fault.into())?;
        let count = match step {
            Step::Command => &mut self.commands,
            Step::Audit(..) | Step::Routine(..) => &mut self.audits,
            Step::Record(_) => &mut self.records,
            Step::Restart { .. } | Step::PowerLoss(..) => &mut self.restarts,
            Step::Trim => &mut self.trims,
            Step::LoseDisk(_) => &mut self.lost_disks,
            Step::Join { .. } => &mut self.joins,
            Step::KeepState(_) => &mut self.choices,
            Step::Remove => return Some(()),
        };
        *count = count.checked_sub(1)?;
        Some(())
    }
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct World {
    pub(crate) subject: Subject,
    pub(crate) bug: Bug,
    /// The replicas that have their disks.
    pub(crate) nodes: BTreeMap<ReplicaId, Arc<Node>>,
    pub(crate) voters: Vec<ReplicaId>,
    /// The slot of each command.
    pub(crate) commands: Vec<Slot>,
    pub(crate) end: Slot,
    pub(crate) trimmed: Slot,
    pub(crate) left: Counts,
    /// For the checker only: the states that an operator has chosen, and what has gone wrong.
    pub(crate) chosen: Vec<Effects>,
    /// The state on the lost disk, if a command was undone in it.
    pub(crate) lost_state: Effects,
    pub(crate) callers: Callers,
    pub(crate) has_replaced_confirmed_state: bool,
    pub(crate) has_kept_two_states: bool,
    /// Present in the model of rollouts, which takes them after each step.
    pub(crate) events: Option<Vec<Event>>,
}

impl World {
    /// Returns voters that have confirmed and recorded one command, and have yet to apply a second.
    pub(crate) fn new(subject: Subject, bug: Bug, releases: [Release; 3], left: Counts) -> Self {
        let voters = [1, 2, 3].map(ReplicaId::new);
        let nodes = releases.map(|release| Arc::new(Node::empty(subject, bug, release)));
        let mut world = Self {
            subject,
            bug,
            nodes: voters.into_iter().zip(nodes).collect(),
            voters: voters.to_vec(),
            commands: Vec::new(),
            end: Slot::ZERO,
            trimmed: Slot::ZERO,
            left,
            chosen: Vec::new(),
            lost_state: Effects::new(),
            callers: Callers::default(),
            has_replaced_confirmed_state: false,
            has_kept_two_states: false,
            events: None,
        };

        if let Bug::ReplicaPanics(id) = bug {
            world.node(id).effect = UNDONE;
        }

        let first = [Step::Command, Step::Audit(voters.to_vec(), None)];
        for step in first.into_iter().chain(voters.map(Step::Record)).chain([Step::Command]) {
            world.take(&step).expect("a healthy group can take these steps");
        }
        world
    }

    pub(crate) fn has_broken_promise(&self) -> bool {
        self.has_replaced_confirmed_state
            || self.has_kept_two_states
            || self.callers.has_rejected_early
            || self.callers.has_revived_command
    }

    pub(crate) fn node(&mut self, id: ReplicaId) -> &mut Node {
        self.nodes.get_mut(&id).map(Arc::make_mut).expect("the replica has its disk")
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.nodes.keys().copied().chain(self.lost_voter())
    }

    fn lost_voter(&self) -> Option<ReplicaId> {
        self.voters.iter().copied().find(|id| !self.nodes.contains_key(id))
    }

    /// Returns whether a replica needs a snapshot to catch up.
    pub(crate) fn is_behind(&self, id: ReplicaId) -> bool {
        self.nodes[&id].state.slot < self.trimmed
    }

    pub(crate) fn is_quorum(&self, ids: &[ReplicaId]) -> bool {
        ids.iter().filter(|id| self.voters.contains(id)).count() * 2 > self.voters.len()
    }

    /// Hashes all that an audit of these replicas depends on.
    pub(crate) fn hash_of(&self, ids: &[ReplicaId]) -> u64 {
        let nodes = self.members().map(|id| (id, ids.contains(&id).then(|| &self.nodes[&id])));
        let nodes: Vec<_> = nodes.collect();
        let facts = (nodes, &self.voters, &self.commands, self.trimmed, &self.chosen);
        BuildHasherDefault::<DefaultHasher>::new().hash_one((
            facts,
            &self.lost_state,
            &self.callers,
        ))
    }

    /// Returns each set of replicas that is not empty.
    pub(crate) fn subsets(&self) -> impl Iterator<Item = Vec<ReplicaId>> {
        (1..1_usize << self.nodes.len()).map(|mask| {
            let ids = self.nodes.keys().enumerate();
            ids.filter(|(bit, _)| (mask >> bit) & 1 == 1).map(|(_, id)| *id).collect()
        })
    }

    pub(crate) fn list_steps(&self, steps: &mut Vec<Step>) {
        steps.extend([Step::Command, Step::Trim, Step::Remove]);
        for running in self.subsets() {
            let faults = running.iter().flat_map(|id| [Fault::LostFrames(*id), Fault::Late(*id)]);
            let faults =
                faults.chain([Fault::LostVerdict, Fault::FailedCopies]).map(Some).chain([None]);
            if self.bug == Bug::None {
                let stalls = running.iter().map(|id| Some(Fault::Stalled(*id)));
                steps.extend(
                    faults.clone().chain(stalls).map(|fault| Step::Routine(running.clone(), fault)),
                );
            }
            steps.extend(faults.map(|fault| Step::Audit(running.clone(), fault)));
        }
        for &id in self.nodes.keys() {
            steps.extend([Step::Record(id), Step::KeepState(id)]);
            // Only a release that panics can tell it from another crash.
            if self.bug == Bug::ReleasePanics {
                steps.push(Step::PowerLoss(id, 1));
            }
        }
        steps.extend(self.voters.iter().copied().map(Step::LoseDisk));
        for (release, flag) in [(0, false), (0, true), (1, false), (1, true)] {
            steps.push(Step::Join { release, replaces: flag });
            steps.extend(self.nodes.keys().map(|&id| Step::Restart {
                id,
                release,
                is_clean: flag,
            }));
        }
    }

    /// Returns `None` if the step is over the bounds, impossible or without effect.
    pub(crate) fn after(&self, step: &Step) -> Option<Self> {
        let mut left = self.left;
        left.spend(step)?;
        let mut next = self.clone();
        next.take(step)?;

        let mut without = self.clone();
        if let Step::Audit(running, Some(_)) = step {
            without.take(&Step::Audit(running.clone(), None))?;
        }
        (next != without).then_some(Self { left, ..next })
    }

    pub(crate) fn take(&mut self, step: &Step) -> Option<()> {
        let end = Slot::new(self.end.number() + SLOTS_PER_STEP);
        match *step {
            Step::Command => {
                self.end = end;
                self.commands.push(end);
            }
            Step::Audit(ref running, fault) => self.audit(running, fault, false, end)?,
            Step::Routine(ref running, fault) => self.audit(running, fault, true, end)?,
            Step::Record(id) => {
                if !self.is_behind(id) && self.nodes[&id].markers.is_empty() {
                    self.advance(id, self.end);
                }
                self.nodes.get_mut(&id).map(Arc::make_mut)?.write_record(&self.commands);
            }
            Step::Restart { id, release, is_clean } => {
                let node = self.nodes.get_mut(&id).map(Arc::make_mut)?;
                if is_clean {
                    node.shut_down(&self.commands);
                }
                node.start(&self.commands, release, false);
            }
            Step::PowerLoss(id, release) => {
                self.nodes.get_mut(&id).map(Arc::make_mut)?.start(&self.commands, release, true);
            }
            Step::Trim => {
                let current = self.nodes.iter_mut().filter(|(_, node)| node.state.slot == self.end);
                let ids =
                    current.map(|(id, node)| Arc::make_mut(node).write_snapshot().then_some(*id));
                let ids = ids.collect::<Option<Vec<_>>>()?;
                self.trimmed = self.is_quorum(&ids).then_some(self.end)?;
            }
            Step::LoseDisk(id) => {
                let effects = &self.nodes.remove(&id)?.state.effects;
                if effects.contains(&UNDONE) {
                    self.lost_state.clone_from(effects);
                }
            }
            Step::Join { release, replaces } => {
                self.nodes.insert(JOINER, Arc::new(Node::empty(self.subject, self.bug, release)));
                if replaces {
                    self.take(&Step::Remove)?;
                }
            }
            Step::Remove => {
                self.lost_voter()?;
                self.voters = self.nodes.keys().copied().collect();
            }
            Step::KeepState(id) => {
                let node = self.nodes.get_mut(&id).map(Arc::make_mut)?;
                self.chosen.push(node.status.choose().then(|| node.state.effects.clone())?);
            }
        }
        self.answer_callers();
        Some(())
    }

    fn audit(
        &mut self,
        running: &[ReplicaId],
        fault: Option<Fault>,
        is_routine: bool,
        end: Slot,
    ) -> Option<()> {
        self.note_forgotten(running);
        Round::run(self, running, fault, is_routine)?;
        let last = self.end;
        for id in running {
            let node = self.node(*id);
            node.forget_messages();
            if node.state.slot == last {
                node.state.slot = end;
            }
        }
        self.end = end;

        let serving = self.nodes.values().filter(|node| node.state.slot == end && node.serves());
        let states: Vec<_> = serving.map(|node| &node.state).collect();
        let is_judged = fault != Some(Fault::LostVerdict);
        self.has_kept_two_states |= is_judged && states.iter().any(|state| *state != states[0]);
        Some(())
    }

    pub(crate) fn advance(&mut self, id: ReplicaId, slot: Slot) {
        let node = self.nodes.get_mut(&id).map(Arc::make_mut).expect("the replica has its disk");
        let known = node.state.effects.len();
        node.advance(&self.commands, slot);

        let effects = &node.state.effects;
        let applied =
            (known..effects.len()).map(|last| Event::Applied(id, effects[..=last].to_vec()));
        self.events.iter_mut().for_each(|events| events.extend(applied.clone()));
    }

    /// Returns the digest of a replay from a confirmed snapshot, or from the initial state.
    pub(crate) fn replay_from_agreed_state(&self, id: ReplicaId) -> Option<u64> {
        let node = &self.nodes[&id];
        let is_agreed =
            node.status.is_confirmed() && node.confirmed.starts_with(&node.snapshot.effects);
        let initial = (self.trimmed == Slot::ZERO).then(State::default);
        let mut state = is_agreed.then(|| node.snapshot.clone()).or(initial)?;
        state.advance(&self.commands, node.state.slot, node.effect);
        Some(state.fingerprint(node.release).digest())
    }

    pub(crate) fn note_confirmed(&mut self, id: ReplicaId, slot: Slot) {
        self.events.iter_mut().for_each(|events| events.push(Event::Confirmed(id, slot)));
        let node = self.node(id);
        node.confirmed.clone_from(&node.state.effects);
        self.check_rejections(id);
    }

    pub(crate) fn repair(&mut self, id: ReplicaId, state: State) {
        let descends = |past: &Effects| state.effects.starts_with(past);
        let is_allowed = descends(&self.nodes[&id].confirmed) || self.chosen.iter().any(descends);
        self.has_replaced_confirmed_state |= !is_allowed;

        self.restore(id, state);
        self.node(id).status.on_repaired();
    }

    pub(crate) fn restore(&mut self, id: ReplicaId, state: State) {
        let node = self.nodes.get_mut(&id).map(Arc::make_mut).expect("the replica has its disk");
        if let Some(events) = &mut self.events {
            events.push(Event::Replaced(id, node.state.clone(), state.slot));
        }
        node.restore(&self.commands, state);
    }
}
