//! How faults happen to a cluster.
//!
//! Owns: [`Trouble`], what waits to strike and what is lost for good; how each [`Fault`] is done.
//! Draws only whom a fault strikes where it names a role.
//! Invariant: never more disks are lost than leaves both quorums among those that are not, and only
//! those whose owner's life all others durably remember: beyond that nothing is promised
//! (protocol.md §11).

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

/// What waits to strike, and what cannot be made good any more.
#[derive(Debug, Default)]
pub(crate) struct FaultState {
    triggered: Vec<TriggeredFault>,
    /// Replicas that stay down.
    pub(crate) down: VoterSet,
    /// Replicas whose directory was taken away: they must stop.
    pub(crate) wiped: VoterSet,
    /// Replicas that were started from an old copy of their directory.
    pub(crate) copies: VoterSet,
    /// Replicas whose disk was damaged, lied, or is an old copy: they may stop at any time.
    damaged: VoterSet,
    /// Replicas whose disk the plan is going to damage.
    pub(crate) doomed: VoterSet,
    /// A bit of some log was flipped: what is lost by that the others have to know.
    rotten: bool,
    /// The slots of which that took a copy.
    pub(crate) rotted: Vec<Slot>,
}

/// The place of a replica: its number less one, as the voters are numbered from 1.
pub(crate) const fn index_of(id: ReplicaId) -> usize {
    id.number() as usize - 1
}

/// Who has these seats.
pub(crate) fn ids_of(indices: VoterSet) -> impl Iterator<Item = ReplicaId> {
    indices.iter().map(|index| ReplicaId::new(index as u16 + 1))
}

impl FaultState {
    /// Whether something waits for its moment.
    pub(crate) fn has_triggers(&self) -> bool {
        !self.triggered.is_empty()
    }

    /// Whether some disk is lost, or is going to be.
    fn is_any_lost(&self) -> bool {
        [self.wiped, self.damaged, self.copies, self.doomed].iter().any(|lost| !lost.is_empty())
    }

    /// Forgets what waits for its moment.
    pub(crate) fn disarm(&mut self) {
        self.triggered.clear();
    }
}

impl Cluster {
    /// Lets a fault happen.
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

    /// One replica at a time lacks something, among members that stay and are both quorums without it.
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
        // Where members come and go, who must stay whole is known only now.
        let harm = fault.harm();
        let costs = harm != FaultImpact::Passing;
        let spared = costs && self.options.newcomers > 0 && !self.may_damage(id);
        if spared || !self.provisioned.contains(index_of(id)) {
            return;
        }
        // What a flipped bit took the others have to know: no disk is lost besides.
        let is_any_lost = self.fault_state.is_any_lost();
        let is_loss = harm == FaultImpact::Loss;
        if is_loss && is_any_lost || costs && !is_loss && self.fault_state.rotten {
            return;
        }
        // Nor is another copy, before what one replica knows to be lost is made good.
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

    /// Lets something strike as soon as its moment has come.
    pub(crate) fn arm_trigger(&mut self, triggered: TriggeredFault) {
        self.fault_state.triggered.push(triggered);
    }

    /// A moment of a replica: whatever waits for it strikes.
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

    /// The moments of a replica that has just handed everything out.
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

    /// The moments of a replica whose disk has just taken these facts.
    pub(crate) fn trigger_written(&mut self, id: ReplicaId, facts: &[WriteKind]) {
        for fact in facts {
            self.trigger(id, Trigger::Written(*fact));
        }
    }

    /// The moment of a replica whose storage has just been read back; whether it lost its power.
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

    /// Who is meant; nobody if nobody up fits.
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

    /// Who leads, as it says itself: of several the one with the highest ballot.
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

    /// Lets a replica's clock run at so many millionths of the true speed; at 0 it stands still.
    pub fn set_clock_rate(&mut self, id: ReplicaId, rate: u32) {
        let now = self.now;
        let node = self.node_mut(id);
        node.clock.set_rate(now, u64::from(rate));
        // Its alarm rings at another true time.
        node.armed = None;
        let wake_at = node.wake_at;
        if node.is_up() {
            self.arm(id, wake_at);
        }
    }

    /// Whether a replica's disk may be taken away: all others remember it, and enough disks are left.
    pub fn may_lose(&self, id: ReplicaId) -> bool {
        // A directory is formatted anew by somebody who finds it among the members.
        let is_first = id.number() <= self.options.replicas;
        let is_member = is_first || self.check.newest().contains(id);
        is_member
            && !self.fault_state.rotten
            && self.is_known(id)
            && self.asks_others(id)
            && self.may_damage(id)
    }

    /// Whether a replica that begins anew, with the first members, would have to ask one that forgot nothing.
    pub(crate) fn asks_others(&self, id: ReplicaId) -> bool {
        let founders = &self.format.membership;
        let forgets = |other| other == id || self.is_wiped(other);
        let (alone, quorums) = (founders.voters_where(forgets), founders.quorums());
        !quorums.is_prepare_quorum(alone) && !quorums.is_accept_quorum(alone)
    }

    /// Whether enough disks are left without this one and those that are lost or going to be, for every
    /// membership that is needed.
    fn may_damage(&self, id: ReplicaId) -> bool {
        self.check.needed().iter().all(|membership| self.tolerates(membership, Some(id)))
    }

    /// Whether a membership can serve without the disks that are lost or going to be, and without this one.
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
            // Whoever has caught up is made a voter at any moment, and is needed from then on.
            && membership.joining().iter().all(|joining| !is_lost(joining.id))
    }

    /// Whether all others remember a replica's life, and so refuse an older one: where somebody does not,
    /// nothing protects from an old copy. Those who are removed are heard by nobody.
    pub(crate) fn is_known(&self, id: ReplicaId) -> bool {
        let is_gone = |other| matches!(self.node(other).halted, Some(Halt::Removed { .. }));
        let mut others = self.ids().filter(|other| *other != id && !is_gone(*other));
        others.all(|other| self.check.remembers(other, id))
    }

    /// Whether somebody whose answers count somewhere runs, or will, from another directory than its own,
    /// and nobody has refused it yet.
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

    /// Whether the directory of a replica was taken away.
    pub fn is_wiped(&self, id: ReplicaId) -> bool {
        self.fault_state.wiped.contains(index_of(id))
    }

    /// Whether the disk of a replica was taken away, damaged, or lied.
    pub fn is_lost(&self, id: ReplicaId) -> bool {
        self.is_wiped(id) || self.fault_state.damaged.contains(index_of(id))
    }
}
