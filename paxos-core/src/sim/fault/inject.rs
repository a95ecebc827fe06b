//! Applies faults to a cluster.
//!
//! # Invariants
//!
//! - The intact disks always contain both a prepare and an accept quorum.
//! - A disk is wiped only if all peers have durably recorded its replica's incarnation.
//!
//! The protocol guarantees nothing beyond these limits (protocol.md §11).

use core::time::Duration;

use crate::ids::{ReplicaId, Slot};
use crate::membership::Membership;
use crate::output::{Halt, Role};
use crate::quorum::VoterSet;
use crate::replica::Replica;
use crate::sim::cluster::Cluster;
use crate::sim::cluster::host::HostInput;
use crate::sim::cluster::node::Directory;
use crate::sim::env::disk::{DiskFault, FaultImpact};
use crate::sim::fault::{
    Fault, FaultAction, FaultKind, Side, Target, Trigger, TriggeredFault, WriteKind,
};
use crate::trace::Event;

/// Pending triggered faults and permanent damage.
#[derive(Debug, Default)]
pub(crate) struct FaultState {
    triggered: Vec<TriggeredFault>,
    /// Replicas that stay down.
    pub(crate) down: VoterSet,
    /// Replicas whose directory was wiped. They must halt.
    pub(crate) wiped: VoterSet,
    /// Replicas that were started from an old copy of their directory.
    pub(crate) copies: VoterSet,
    /// Replicas whose disk is corrupt, faked an fsync or was rolled back. They may stop at any
    /// time.
    damaged: VoterSet,
    /// Replicas whose disk the plan will damage later.
    pub(crate) doomed: VoterSet,
    /// Whether any log has lost a record that its peers must be able to repair.
    rotten: bool,
    /// Slots that lost a copy to a flipped bit.
    pub(crate) rotted: Vec<Slot>,
}

/// Returns a replica's zero-based index.
pub(crate) const fn index_of(id: ReplicaId) -> usize {
    id.number() as usize - 1
}

/// Returns the ids of the replicas with these indices.
pub(crate) fn ids_of(indices: VoterSet) -> impl Iterator<Item = ReplicaId> {
    indices.iter().map(|index| ReplicaId::new(index as u16 + 1))
}

impl FaultState {
    /// Returns whether any triggered fault is pending.
    pub(crate) fn has_triggers(&self) -> bool {
        !self.triggered.is_empty()
    }

    /// Returns whether any disk is lost or will be.
    fn is_any_lost(&self) -> bool {
        [self.wiped, self.damaged, self.copies, self.doomed].iter().any(|lost| !lost.is_empty())
    }

    /// Discards all pending triggered faults.
    pub(crate) fn disarm(&mut self) {
        self.triggered.clear();
    }
}

impl Cluster {
    /// Injects a fault now.
    pub fn inject(&mut self, fault: &Fault) {
        self.trace.push_with(self.now, None, || Event::Note { text: format!("{fault:?}") });
        self.totals.faults[FaultKind::of(fault).index()] += 1;
        match fault {
            Fault::Crash(whom, down) => {
                if let Some(id) = self.find(*whom) {
                    self.apply_action(id, FaultAction::Crash(*down));
                }
            }
            Fault::CrashAll(within) => {
                for id in self.ids() {
                    let down = self.rng.duration(Duration::ZERO, *within);
                    self.apply_action(id, FaultAction::Crash(down));
                }
            }
            Fault::Pause(whom, pause) => {
                if let Some(id) = self.find(*whom) {
                    self.pause(id, *pause);
                }
            }
            Fault::Sever(whom, side, duration) => {
                if let Some(id) = self.find(*whom) {
                    self.apply_action(id, FaultAction::Cut(*side, *duration));
                }
            }
            Fault::Ambush(triggered) => self.arm_trigger(*triggered),
            Fault::ClockRate(id, rate) => self.set_clock_rate(*id, *rate),
            Fault::WallClock(id, millis) => self.node_mut(*id).clock.wall_offset = *millis,
            Fault::Wipe(whom, down) => {
                if let Some(id) = self.find(*whom) {
                    self.crash(id);
                    if self.may_lose(id) {
                        self.wipe(id);
                    }
                    self.restart_after(id, *down);
                }
            }
            Fault::Disk(id, fault) => self.inject_disk(*id, *fault),
            Fault::Transfer(to) => self.request_transfer(*to),
            Fault::Change(bits) => self.ask_for_change(*bits),
            Fault::Campaign(whom) => self.force_campaign(*whom),
            Fault::LoseRecord(whom) => self.lose_record(*whom),
            Fault::Cut(_)
            | Fault::CutFor(..)
            | Fault::Heal
            | Fault::Clog(..)
            | Fault::Weather(_)
            | Fault::Link(..)
            | Fault::Drop(_)
            | Fault::Delay(..)
            | Fault::Echo(..)
            | Fault::Pass => self.inject_network(fault),
        }
    }

    fn force_campaign(&mut self, whom: Target) {
        match self.find(whom).filter(|id| self.node(*id).paused_until <= self.now) {
            Some(id) if self.fleet.is_some() => self.turn(id, HostInput::Campaign),
            Some(id) => self.input(id, Replica::campaign_now),
            None => {}
        }
    }

    /// Makes a replica lose one record. Does nothing unless the membership is fixed and the other
    /// replicas are intact and contain both quorums.
    fn lose_record(&mut self, whom: Target) {
        let Some(id) = self.find(whom) else { return };
        let are_others_whole = !self.fault_state.is_any_lost() && !self.check.does_any_lack(id);
        if self.options.newcomers > 0 || !are_others_whole || !self.may_damage(id) {
            return;
        }

        self.crash(id);
        self.fault_state.rotten = true;
        self.inject_disk_fault(id, DiskFault::LostValue);
        self.restart(id);
    }

    fn inject_disk(&mut self, id: ReplicaId, fault: DiskFault) {
        // With membership changes, the plan cannot know in advance which disks must stay intact.
        let harm = fault.harm();
        let costs = harm != FaultImpact::Passing;
        let spared = costs && self.options.newcomers > 0 && !self.may_damage(id);
        if spared || !self.provisioned.contains(index_of(id)) {
            return;
        }

        // Peers must be able to repair a flipped bit, so never combine one with a lost disk.
        let is_any_lost = self.fault_state.is_any_lost();
        let is_loss = harm == FaultImpact::Loss;
        if is_loss && is_any_lost || costs && !is_loss && self.fault_state.rotten {
            return;
        }

        // Corrupt no further copy until known losses are repaired.
        if is_loss && self.check.does_any_lack(id) {
            return;
        }

        self.fault_state.rotten |= is_loss;
        let before = self.totals.disk_faults;
        self.inject_disk_fault(id, fault);

        if self.totals.disk_faults > before && costs && !is_loss {
            self.fault_state.damaged.insert(index_of(id));
        }
    }

    fn inject_network(&mut self, fault: &Fault) {
        let now = self.now;
        match fault {
            Fault::Cut(shape) => {
                self.totals.partitions += 1;
                self.network.shape(shape);
            }
            Fault::CutFor(from, to, duration) => {
                self.network.cut_until(*from, *to, now.after(*duration));
            }
            Fault::Heal => self.network.heal(),
            Fault::Clog(from, to, duration) => {
                self.network.clog_until(*from, *to, now.after(*duration));
            }
            Fault::Weather(quality) => self.network.set_quality(*quality),
            Fault::Link(from, to, quality) => {
                self.network.set_link_quality(*from, *to, Some(*quality));
            }
            Fault::Drop(rule) => self.network.add_rule(*rule),
            Fault::Delay(rule, delay) => self.network.add_delay(*rule, *delay),
            Fault::Echo(share, within) => self.network.set_echo(*share, *within),
            Fault::Pass => self.network.clear_rules(),
            Fault::Crash(..)
            | Fault::CrashAll(_)
            | Fault::Pause(..)
            | Fault::Ambush(_)
            | Fault::Sever(..)
            | Fault::ClockRate(..)
            | Fault::WallClock(..)
            | Fault::Disk(..)
            | Fault::Transfer(_)
            | Fault::Change(_)
            | Fault::Campaign(_)
            | Fault::LoseRecord(_)
            | Fault::Wipe(..) => unreachable!("only the network is left: {fault:?}"),
        }
    }

    /// Registers a fault that fires at its trigger.
    pub(crate) fn arm_trigger(&mut self, triggered: TriggeredFault) {
        self.fault_state.triggered.push(triggered);
    }

    /// Signals a trigger at a replica and fires the first fault that waits for it.
    pub(crate) fn trigger(&mut self, id: ReplicaId, cue: Trigger) {
        if !self.fault_state.triggered.iter().any(|triggered| triggered.cue == cue) {
            return;
        }

        let leads = self.is_leading(id);
        let is_meant = |triggered: &&mut TriggeredFault| {
            let whom = match triggered.whom {
                Target::One(one) => one == id,
                Target::Leader => leads,
                Target::Follower => !leads,
                Target::Any => true,
            };
            whom && triggered.cue == cue
        };

        let Some(triggered) = self.fault_state.triggered.iter_mut().find(is_meant) else {
            return;
        };
        if triggered.after > 0 {
            triggered.after -= 1;
            return;
        }

        let blow = triggered.blow;
        triggered.times = triggered.times.saturating_sub(1);
        self.fault_state.triggered.retain(|triggered| triggered.times > 0);
        self.totals.ambushes_sprung += 1;
        self.apply_action(id, blow);
    }

    /// Signals the triggers that apply after a replica's outputs were executed.
    pub(crate) fn trigger_settled(&mut self, id: ReplicaId, leads: bool) {
        let node = self.node_mut(id);
        if leads != node.led {
            node.led = leads;
            if leads {
                self.trigger(id, Trigger::Leading);
            }
        }

        if !self
            .fault_state
            .triggered
            .iter()
            .any(|triggered| matches!(triggered.cue, Trigger::Writing(_)))
        {
            return;
        }

        for fact in WriteKind::ALL {
            if self.node(id).is_writing(fact) {
                self.trigger(id, Trigger::Writing(fact));
            }
        }
    }

    /// Signals that a replica's disk has just persisted these kinds of write.
    pub(crate) fn trigger_written(&mut self, id: ReplicaId, facts: &[WriteKind]) {
        for fact in facts {
            self.trigger(id, Trigger::Written(*fact));
        }
    }

    /// Signals that a replica has just recovered its storage. Returns whether that crashed it.
    pub(crate) fn trigger_recovering(&mut self, id: ReplicaId) -> bool {
        let waits = |triggered: &TriggeredFault| {
            let whom = matches!(triggered.whom, Target::Any | Target::Follower)
                || triggered.whom == Target::One(id);
            whom && triggered.cue == Trigger::Recovering
        };
        let Some(index) = self.fault_state.triggered.iter().position(waits) else {
            return false;
        };

        let triggered = &mut self.fault_state.triggered[index];
        let blow = triggered.blow;
        triggered.times = triggered.times.saturating_sub(1);
        self.fault_state.triggered.retain(|triggered| triggered.times > 0);

        let FaultAction::Crash(down) = blow else {
            return false;
        };

        self.totals.ambushes_sprung += 1;
        self.totals.crashes += 1;
        self.log(id, &Event::Crashed { unproved: 0 });

        let mut rng = self.rng.fork();
        self.node_mut(id).storage.crash(Vec::new(), &mut rng);
        self.restart_after(id, down);
        true
    }

    fn apply_action(&mut self, id: ReplicaId, blow: FaultAction) {
        match blow {
            FaultAction::Crash(down) => {
                if self.node(id).is_up() {
                    self.crash(id);
                    self.restart_after(id, down);
                }
            }
            FaultAction::Pause(pause) => self.pause(id, pause),
            FaultAction::Cut(side, duration) => self.cut_off(id, side, None, duration),
            FaultAction::CutAllButOne(duration) => {
                let others: Vec<ReplicaId> = self.ids().filter(|other| *other != id).collect();
                if !others.is_empty() {
                    let spared = *self.rng.pick(&others);
                    self.cut_off(id, Side::Both, Some(spared), duration);
                }
            }
        }
    }

    fn cut_off(
        &mut self,
        id: ReplicaId,
        side: Side,
        spared: Option<ReplicaId>,
        duration: Duration,
    ) {
        self.totals.partitions += 1;
        let until = self.now.after(duration);
        for other in self.ids().filter(|other| *other != id && Some(*other) != spared) {
            if side != Side::Out {
                self.network.cut_until(other, id, until);
            }
            if side != Side::In {
                self.network.cut_until(id, other, until);
            }
        }
    }

    /// Resolves a target to a running replica, if one matches.
    fn find(&mut self, whom: Target) -> Option<ReplicaId> {
        if let Target::One(id) = whom {
            return self.node(id).is_up().then_some(id);
        }

        let leader = self.leader();
        let up = |id: &ReplicaId| self.node(*id).is_up();
        let fits = |id: &ReplicaId| match whom {
            Target::Leader => Some(*id) == leader,
            Target::Follower => Some(*id) != leader,
            Target::One(_) | Target::Any => true,
        };
        let found: Vec<ReplicaId> = self.ids().filter(up).filter(fits).collect();
        (!found.is_empty()).then(|| *self.rng.pick(&found))
    }

    /// Returns the replica that claims leadership with the highest ballot.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        let leads = |id: &ReplicaId| {
            let glance = self.glance(*id)?;
            (glance.role == Role::Leader).then_some((glance.leader, *id))
        };
        self.ids().filter_map(|id| leads(&id)).max().map(|(_, id)| id)
    }

    fn is_leading(&self, id: ReplicaId) -> bool {
        self.glance(id).is_some_and(|glance| glance.role == Role::Leader)
    }

    /// Sets a replica's clock speed in millionths of the true speed. Zero freezes the clock.
    pub fn set_clock_rate(&mut self, id: ReplicaId, rate: u32) {
        let now = self.now;
        let node = self.node_mut(id);
        node.clock.set_rate(now, u64::from(rate));
        // Its timer now fires at a different true time.
        node.armed = None;

        let wake_at = node.wake_at;
        if node.is_up() {
            self.arm(id, wake_at);
        }
    }

    /// Returns whether a replica's disk may be wiped: all peers have recorded its incarnation, and
    /// enough disks remain.
    pub fn may_lose(&self, id: ReplicaId) -> bool {
        // An operator reformats only the directory of a member.
        let is_first = id.number() <= self.options.replicas;
        let is_member = is_first || self.check.newest().contains(id);
        is_member
            && !self.fault_state.rotten
            && self.is_known(id)
            && self.asks_others(id)
            && self.may_damage(id)
    }

    /// Returns whether every quorum of the initial membership includes a replica other than `id`
    /// that was not wiped.
    pub(crate) fn asks_others(&self, id: ReplicaId) -> bool {
        let founders = &self.format.membership;
        let forgets = |other| other == id || self.is_wiped(other);
        let alone = founders.voters_where(forgets);
        let quorums = founders.quorums();
        !quorums.is_prepare_quorum(alone) && !quorums.is_accept_quorum(alone)
    }

    /// Returns whether every needed membership tolerates losing this disk too.
    fn may_damage(&self, id: ReplicaId) -> bool {
        self.check.needed().iter().all(|membership| self.tolerates(membership, Some(id)))
    }

    /// Returns whether a membership can serve without the disks that are or will be lost, and
    /// without the replica `without`.
    pub(crate) fn tolerates(&self, membership: &Membership, without: Option<ReplicaId>) -> bool {
        let FaultState { wiped, damaged, doomed, .. } = &self.fault_state;
        let is_lost = |other: ReplicaId| {
            without == Some(other)
                || [wiped, damaged, doomed].iter().any(|set| set.contains(index_of(other)))
        };

        let lost = membership.voters_where(is_lost);
        let left = membership.all_voters().without(lost);
        let quorums = membership.quorums();
        quorums.is_prepare_quorum(left)
            && quorums.is_accept_quorum(left)
            && !quorums.is_prepare_quorum(lost)
            && !quorums.is_accept_quorum(lost)
            // A joining member may be promoted at any moment, and is needed from then on.
            && membership.joining().iter().all(|joining| !is_lost(joining.id))
    }

    /// Returns whether all peers have recorded a replica's incarnation. A peer that has not cannot
    /// refuse an old copy. Removed replicas do not count, because members ignore them.
    pub(crate) fn is_known(&self, id: ReplicaId) -> bool {
        let is_gone = |other| matches!(self.node(other).halted, Some(Halt::Removed { .. }));
        let mut others = self.ids().filter(|other| *other != id && !is_gone(*other));
        others.all(|other| self.check.remembers(other, id))
    }

    /// Returns whether a needed replica runs, or will run, from a wiped or rolled-back directory
    /// and has not been refused yet.
    pub(crate) fn is_any_directory_replaced(&self) -> bool {
        let FaultState { wiped, copies, down, .. } = &self.fault_state;
        self.ids().any(|id| {
            let replaced = wiped.contains(index_of(id))
                || copies.contains(index_of(id))
                || self.node(id).directory == Directory::OldCopy;
            let is_asked = || self.check.needed().iter().any(|membership| membership.contains(id));
            replaced && !self.has_stopped(id) && !down.contains(index_of(id)) && is_asked()
        })
    }

    /// Returns whether a replica's directory was wiped.
    pub(crate) fn is_wiped(&self, id: ReplicaId) -> bool {
        self.fault_state.wiped.contains(index_of(id))
    }

    /// Returns whether a replica's disk was wiped, was corrupted or faked an fsync.
    pub fn is_lost(&self, id: ReplicaId) -> bool {
        self.is_wiped(id) || self.fault_state.damaged.contains(index_of(id))
    }
}
