//! One audit under a new leader, from its first check to its last verdict. This takes the place of
//! the driver and the apply task, and decides nothing.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClientId, Incarnation, ReplicaId, Slot, Time};

use crate::equal_states::audit::{
    Action, Audit, AuditFrame, Budget, Depth, Group, Inspected, Marker, Output, Proposal, Report,
    StringHash, Task, Timeouts,
};
use crate::node::State;
use crate::world::{Fault, World};

/// A restart drops the markers of its node, so all incarnations can share this id.
const CLIENT: ClientId = ClientId::new(0);
/// Enough for three checks that time out, and their verdicts.
const TICKS_MAX: usize = 16;
const TICK: Duration = Duration::from_secs(1);
/// No replica's own timer fires during a single audit.
const LONG_TIMEOUTS: Timeouts = Timeouts {
    heartbeat: Duration::from_secs(100),
    election: Duration::from_millis(100),
    request: Duration::from_secs(100),
};
const ROUTINE_TIMEOUTS: Timeouts =
    Timeouts { heartbeat: TICK, request: Duration::from_secs(10), ..LONG_TIMEOUTS };

/// What one replica knows of the others.
struct View {
    id: ReplicaId,
    leader: ReplicaId,
    peers: Vec<ReplicaId>,
    voters: Vec<ReplicaId>,
    incarnation: Incarnation,
    running_peers: Vec<(ReplicaId, Incarnation)>,
    committed: Slot,
    applied: Slot,
    timeouts: Timeouts,
}

impl Group for View {
    fn id(&self) -> ReplicaId {
        self.id
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    fn leader(&self) -> Option<Ballot> {
        Some(Ballot::new(1, self.leader))
    }

    fn leads(&self) -> bool {
        self.id == self.leader
    }

    fn peers(&self) -> &[ReplicaId] {
        &self.peers
    }

    fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id)
    }

    fn incarnations(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        self.running_peers.iter().copied()
    }

    fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        self.incarnations()
    }

    fn is_audited(&self, _: ReplicaId) -> Option<bool> {
        Some(true)
    }

    fn committed(&self) -> Slot {
        self.committed
    }

    fn committed_by_leader(&self) -> Slot {
        self.committed()
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn is_hosted(&self) -> bool {
        false
    }

    fn is_being_replaced(&self) -> bool {
        false
    }

    fn is_repairing(&self) -> bool {
        false
    }

    fn timeouts(&self) -> Timeouts {
        self.timeouts
    }
}

pub(crate) struct Round<'a> {
    world: &'a mut World,
    running: &'a [ReplicaId],
    leader: ReplicaId,
    fault: Option<Fault>,
    is_routine: bool,
    audits: BTreeMap<ReplicaId, (Audit, View)>,
    now: Time,
}

impl<'a> Round<'a> {
    /// Audits the running replicas. Returns `None` if all of them are behind the trimmed log.
    pub(crate) fn run(
        world: &'a mut World,
        running: &'a [ReplicaId],
        fault: Option<Fault>,
        is_routine: bool,
    ) -> Option<()> {
        let leader = running.iter().copied().find(|id| !world.is_behind(*id))?;
        let start = |&id: &ReplicaId| {
            let peers = world.members().filter(|peer| *peer != id).collect();
            let others = running.iter().filter(|peer| **peer != id);
            let running_peers = others.map(|peer| (*peer, world.nodes[peer].incarnation)).collect();
            let incarnation = world.nodes[&id].incarnation;
            let view = View {
                id,
                leader,
                peers,
                voters: world.voters.clone(),
                incarnation,
                running_peers,
                committed: Slot::new(1),
                applied: Slot::new(1),
                timeouts: if is_routine { ROUTINE_TIMEOUTS } else { LONG_TIMEOUTS },
            };
            (id, (Audit::new(world.nodes[&id].status.clone(), Budget::default(), false), view))
        };
        let audits = running.iter().map(start).collect();

        let mut round = Self { world, running, leader, fault, is_routine, audits, now: Time::ZERO };
        round.apply_log(false);
        if is_routine {
            round.pass_time();
        } else {
            round.lead();
        }
        Some(())
    }

    /// Runs the timers of all replicas while the log grows, and commits all that the leader proposes.
    fn pass_time(&mut self) {
        let mut has_verdict = false;
        for _ in 0..TICKS_MAX {
            for (id, (_, view)) in &mut self.audits {
                view.committed = self.world.end;
                view.applied = self.world.nodes[id].state.slot;
            }
            for &id in self.running {
                let Some(proposal) = self.drive(id, Audit::tick) else { continue };
                has_verdict |= proposal.check > Slot::ZERO;
                if has_verdict && self.fault == Some(Fault::LostVerdict) {
                    return;
                }
                self.commit(proposal);
            }

            self.world.end = self.world.end.next();
            self.apply_log(has_verdict);
            self.now = self.now.after(TICK);
        }
    }

    fn lead(&mut self) {
        let mut has_verdict = false;
        self.drive(self.leader, |audit, view, _| audit.request_check(view, Slot::ZERO));
        for _ in 0..TICKS_MAX {
            let Some(proposal) = self.drive(self.leader, Audit::tick) else {
                if !self.audits[&self.leader].0.is_busy(self.now.after(TICK)) {
                    return;
                }
                self.now = self.now.after(TICK);
                continue;
            };

            // The next routine check is another round.
            let action = proposal.actions[0].1;
            if action == Action::Check(Depth::Quick)
                || action == Action::Check(Depth::Thorough) && has_verdict
            {
                return;
            }

            has_verdict |= proposal.check > Slot::ZERO;
            if has_verdict && self.fault == Some(Fault::LostVerdict) {
                return;
            }
            self.commit(proposal);
            self.apply_log(has_verdict);
        }
    }

    /// Gives one replica's audit an input, and delivers its frames.
    fn drive<T>(&mut self, id: ReplicaId, input: impl FnOnce(&mut Audit, &View, Time) -> T) -> T {
        let (audit, view) = self.audits.get_mut(&id).expect("frames go to running replicas");
        let status = &mut self.world.node(id).status;
        core::mem::swap(&mut audit.status, status);
        let result = input(audit, view, self.now);
        core::mem::swap(&mut audit.status, status);

        let outputs = audit.take_outputs();
        self.deliver(id, outputs);
        result
    }

    fn deliver(&mut self, id: ReplicaId, outputs: Vec<Output>) {
        let from = (id, self.world.nodes[&id].incarnation);
        for output in outputs {
            match output {
                // The world decides when a round begins.
                Output::Send(_, _, AuditFrame::Recheck) if !self.is_routine => {}
                Output::ResumeRequests | Output::NotCompared => {}
                Output::Send(to, ..)
                    if self.fault == Some(Fault::LostFrames(to)) && id == self.leader => {}
                Output::Send(to, slot, frame) => {
                    self.drive(to, |audit, view, _| audit.on_frame(view, from, slot, frame));
                }
                Output::Confirmed(slot) => self.world.note_confirmed(id, slot),
            }
        }
    }

    fn commit(&mut self, proposal: Proposal) {
        self.world.end = self.world.end.next();
        let slot = self.world.end;
        for &(id, action) in &proposal.actions {
            let subject = self.world.subject;
            let strings = StringHash::Chained;
            let marker = Marker { subject, to: CLIENT, check: proposal.check, action, strings };
            self.world.node(id).markers.push((slot, marker));
        }
        self.drive(self.leader, |audit, view, now| audit.on_proposed(view, proposal, slot, now));
    }

    /// Lets the replicas apply the whole log. Those that need a peer's state come last.
    fn apply_log(&mut self, has_verdict: bool) {
        let mut order = self.running.to_vec();
        order.retain(|id| !has_verdict || self.fault != Some(Fault::Late(*id)));
        order.retain(|id| self.fault != Some(Fault::Stalled(*id)));
        order.sort_by_key(|id| {
            let mut actions = self.world.nodes[id].markers.iter().map(|(_, marker)| marker.action);
            (
                self.world.is_behind(*id),
                actions.any(|action| matches!(action, Action::Repair { .. })),
            )
        });

        for id in order {
            if self.world.is_behind(id) {
                let offer = |source: &ReplicaId| self.offer(*source, self.world.trimmed);
                let Some(state) = self.running.iter().find_map(offer) else {
                    self.world.node(id).markers.clear();
                    continue;
                };
                self.world.note_uncompared_copy(id, &state.effects);
                self.world.restore(id, state);
            }

            while !self.world.nodes[&id].markers.is_empty() {
                let (slot, marker) = self.world.node(id).markers.remove(0);
                self.world.advance(id, slot);
                let last_command = self.world.nodes[&id].state.last_command(&self.world.commands);
                for task in self.world.node(id).status.on_marker(CLIENT, slot, last_command, marker)
                {
                    self.carry_out(id, slot, task);
                }
            }
            self.world.advance(id, self.world.end);
        }
    }

    /// Returns the state that a replica sends to a peer which needs `slot`. Rule H12.
    fn offer(&self, source: ReplicaId, slot: Slot) -> Option<State> {
        let node = self.world.nodes.get(&source).filter(|_| self.running.contains(&source))?;
        (!node.status.is_diverged() && node.state.slot >= slot).then(|| node.state.clone())
    }

    fn carry_out(&mut self, id: ReplicaId, slot: Slot, task: Task) {
        match task {
            Task::Inspect(depth, report) => self.inspect(id, slot, depth, *report),
            Task::Repair(source) => {
                if let Some(state) = self.offer(source, slot)
                    && self.fault != Some(Fault::FailedCopies)
                    && self.drive(id, |audit, view, _| audit.accepts_source(view, source))
                {
                    self.world.repair(id, state);
                }
            }
            Task::Snapshot => drop(self.world.node(id).write_snapshot()),
            Task::Store | Task::CountDifference | Task::Stop(..) => {}
        }
    }

    fn inspect(&mut self, id: ReplicaId, slot: Slot, depth: Depth, mut report: Report) {
        if let Some(evidence) = report.evidence.as_mut().filter(|_| depth == Depth::Replay) {
            evidence.replayed = self.world.replay_from_agreed_state(id);
        }
        let node = self.world.node(id);
        node.status.on_hashed(slot, Vec::new());
        report.fingerprint = Some(node.state.fingerprint(node.release));

        let inspected = Inspected { slot, report, depth, cost: Duration::ZERO, is_forked: false };
        self.drive(id, |audit, view, now| audit.on_inspected(view, inspected, now));
        if id != self.leader {
            self.drive(id, Audit::tick);
        }
    }
}
