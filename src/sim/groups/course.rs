//! The course of one seed: faults with idle gaps between them, then the liveness checks.
//!
//! No client sends a request during the checks, except for the last one.

use core::fmt::Write as _;
use core::time::Duration;

use paxos_core::ids::{GroupId, ReplicaId, Time};
use paxos_core::sim::{Cluster, Fault, Fleet as _, Host as _, Invariant, Plan, Rng, SERVE_WITHIN};

use super::MAIN;
use super::group::Stored;
use super::world::{ELECTED, STRUCK, SharedWorld, World};
use crate::types::machine::StateMachine;

/// The mean number of idle gaps between the faults of a run.
const GAPS: u64 = 3;
/// The longest idle gap, in election timeouts.
const GAP_MAX: u32 = 6;
/// Election timeouts within which all groups must be quiescent. Requests time out after ten, and a
/// repeated transfer for balancing waits up to 256.
const QUIESCE_WITHIN: u32 = 300;
/// Election timeouts for which quiescent groups must neither wake up nor send.
const SILENCE: u32 = 2;
/// The length of a group's turn on a host that limits how many wake at once, in election timeouts.
const TURN: u32 = 4;

pub(super) struct Course<'a, M: StateMachine> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) world: SharedWorld<M>,
    pub(super) rng: Rng,
}

impl<M> Course<'_, M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Runs a plan and all checks. Returns `None` after a violation.
    pub(super) fn run(&mut self, plan: &Plan) -> Option<()> {
        self.inject_faults(plan)?;
        let (quorum, timeout) = self.cluster.heal_quorum();
        self.elects(&quorum, timeout)?;
        self.cluster.heal_all();
        self.create_all()?;

        if self.rng.chance(300) {
            let others: Vec<_> = self.cluster.ids().filter(|id| !quorum.contains(id)).collect();
            for id in others {
                self.cluster.crash(id);
            }
        }
        self.quiesces()?;

        // These faults are certain to strike quiescent groups.
        let (quorum, timeout) = self.cluster.heal_quorum();
        let elected = self.elects(&quorum, timeout)?;
        self.world.get().count(ELECTED, elected);
        self.serves(&quorum, timeout)?;

        let verdict = self.world.verdict(true);
        verdict.map_err(|wrong| self.cluster.check().fail(Invariant::Answers, || wrong)).ok()
    }

    fn inject_faults(&mut self, plan: &Plan) -> Option<()> {
        let timeout = plan.options.election_timeout();
        let mut last = Time::ZERO;
        for (place, (at, fault)) in plan.faults.iter().enumerate() {
            self.cluster.run_for(at.since(core::mem::replace(&mut last, *at)));
            let is_first = place == 0 && self.rng.chance(700);
            if is_first || self.rng.below(plan.faults.len() as u64) < GAPS {
                self.wait(timeout * GAP_MAX, |world| {
                    world.quiescent().count() * 2 > world.groups.len()
                });
            }
            self.cluster.violation().is_none().then_some(())?;

            // Lost disks and membership changes would need the cluster to know every group.
            if !matches!(fault, Fault::Wipe(..) | Fault::LoseRecord(_) | Fault::Change(_)) {
                let quiescent = self.world.get().quiescent().count();
                self.world.get().count(STRUCK, quiescent);
                self.cluster.inject(fault);
            }
        }

        self.cluster.run_for(plan.end.since(last));
        self.cluster.violation().is_none().then_some(())
    }

    /// Runs until `done` holds, and returns whether it did in time. Looks once per heartbeat.
    fn wait(&mut self, within: Duration, mut done: impl FnMut(&mut World<M>) -> bool) -> bool {
        let limit = self.cluster.now().after(within);
        let step = self.cluster.options().config.heartbeat_interval;
        while !done(&mut self.world.get()) {
            if self.cluster.now() >= limit || self.cluster.violation().is_some() {
                return false;
            }
            self.cluster.run_until(self.cluster.now().after(step).min(limit));
        }
        true
    }

    /// Records a violation unless `holds`.
    fn require(&mut self, holds: bool, what: &str) -> Option<()> {
        if !holds {
            let state = self.world.get().describe();
            self.cluster.check().fail(Invariant::Progress, || format!("{what}:{state}"));
        }
        self.cluster.violation().is_none().then_some(())
    }

    /// Returns the time within which a group must serve, plus any wait for its turn to wake.
    fn limit(&self, timeout: Duration) -> Duration {
        let world = self.world.get();
        let queued = world.groups.len().saturating_sub(world.options.waking_max) as u32;
        timeout * (SERVE_WITHIN + queued * TURN)
    }

    /// Requires a leader of every group that only `quorum` can serve. Returns how many had none.
    fn elects(&mut self, quorum: &[ReplicaId], timeout: Duration) -> Option<usize> {
        let leaderless = |world: &World<M>| {
            world.served_by(quorum).filter(|id| !world.is_led(*id, quorum)).count()
        };
        let before = leaderless(&self.world.get());
        let is_led = self.wait(self.limit(timeout), |world| {
            leaderless(world) == 0 && quorum.iter().all(|id| world.has_started(*id))
        });
        self.require(is_led, &format!("no leader among {quorum:?} without a request"))?;
        Some(before)
    }

    /// Creates the replicas that are still missing, and ends all drains.
    fn create_all(&mut self) -> Option<()> {
        let limit = self.limit(self.cluster.options().election_timeout() * 2);
        let is_complete = self.wait(limit, |world| {
            world.processes.values().for_each(|process| process.switch.set_draining(false));
            while world.create(|_| true).is_some() {}
            let mut stored = world.groups.values().flat_map(|group| group.stored.values());
            stored.all(|stored| matches!(stored, Stored::Present | Stored::Retired))
                && world.processes.keys().all(|id| world.has_started(*id))
        });
        self.require(is_complete, "a replica is not created and started")
    }

    /// Requires that all groups become quiescent and silent, and that none sleeps although it needs
    /// a leader or a replica lags.
    pub(super) fn quiesces(&mut self) -> Option<()> {
        let timeout = self.cluster.options().election_timeout();
        let mut unchanged = (0, self.cluster.now());
        let is_silent = self.wait(timeout * QUIESCE_WITHIN, |world| {
            let activity = world.idle().map(|id| world.groups[&id].activity).sum();
            if activity != unchanged.0 {
                unchanged = (activity, world.now);
            }
            world.now.since(unchanged.1) >= timeout * SILENCE
                && world.idle().all(|id| world.nodes(id).all(|(_, node)| node.is_quiescent()))
        });
        self.require(is_silent, "the groups do not become quiescent and silent")?;

        let world = self.world.get();
        let up: Vec<_> = world.processes.keys().copied().collect();
        let is_sound = world.idle().filter(|id| world.can_serve(*id, &up)).all(|id| {
            let newest = world.groups[&id].committed;
            world.is_led(id, &up)
                && world.nodes(id).all(|(_, node)| node.glance().applied == newest)
        });
        drop(world);
        self.require(is_sound, "a quiescent group has no leader, or a replica that lags")
    }

    /// Requires that every group that only `quorum` can serve commits a new command.
    fn serves(&mut self, quorum: &[ReplicaId], timeout: Duration) -> Option<()> {
        let since = self.cluster.now();
        self.world.get().probes_all = true;

        let has_served = |world: &mut World<M>| {
            world.served_by(quorum).all(|id| world.groups[&id].fleet.newest_served() >= Some(since))
        };
        let is_serving = (0..SERVE_WITHIN * 2).any(|_| {
            for id in quorum {
                self.cluster.probe(*id);
            }
            self.wait(timeout / 2, has_served)
        });
        self.require(is_serving, &format!("no new command at {quorum:?}"))
    }
}

impl<M> World<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    fn has_started(&self, host: ReplicaId) -> bool {
        self.processes.get(&host).is_some_and(|process| process.starting.is_empty())
    }

    /// Returns the groups that run on enough of these hosts, and that no other host can lead. The
    /// faults of the other hosts ensure the latter for a group that spans all hosts.
    fn served_by(&self, hosts: &[ReplicaId]) -> impl Iterator<Item = GroupId> {
        let everywhere = self.groups[&MAIN].stored.len();
        self.groups.iter().filter_map(move |(id, group)| {
            let is_inside = group.stored.keys().all(|host| hosts.contains(host));
            ((is_inside || group.stored.len() == everywhere) && self.can_serve(*id, hosts))
                .then_some(*id)
        })
    }

    /// Returns whether a quorum of a group's replicas runs on these hosts.
    fn can_serve(&self, id: GroupId, hosts: &[ReplicaId]) -> bool {
        let runs = |host| hosts.contains(&host) && self.nodes(id).any(|(at, _)| at == host);
        self.groups[&id].has_quorum(runs)
    }

    /// Returns the groups that must become idle (Z2). A replica with leases never does, nor one that runs
    /// as under `open`. Nor does one that is still fetching slots which only stopped replicas hold,
    /// until a quorum supplies them.
    fn idle(&self) -> impl Iterator<Item = GroupId> {
        let up: Vec<_> = self.processes.keys().copied().collect();
        self.groups.iter().filter_map(move |(id, group)| {
            let newest = self.nodes(*id).map(|(_, node)| node.glance().committed).max();
            let is_stranded = newest < Some(group.committed) && !self.can_serve(*id, &up);
            let stays_awake = *id == MAIN && group.fleet.is_main();
            (group.membership.lease().is_none() && !stays_awake && !is_stranded).then_some(*id)
        })
    }

    /// Returns whether one of these hosts leads a group, and a quorum of them would vote for it.
    fn is_led(&self, id: GroupId, hosts: &[ReplicaId]) -> bool {
        let nodes = || self.nodes(id).filter(|(host, _)| hosts.contains(host));
        nodes().filter_map(|(_, node)| node.glance().leader_ballot()).any(|ballot| {
            self.groups[&id].has_quorum(|host| {
                nodes().any(|(at, node)| at == host && node.glance().promised <= Some(ballot))
            })
        })
    }

    fn describe(&self) -> String {
        let mut text = format!(" at {:?}, waking {}", self.now, self.options.waking_max);
        for (id, group) in &self.groups {
            let _ = write!(text, "\n  {id} of {:?}", group.stored);
            for (host, node) in self.nodes(*id) {
                let status = node.status();
                let _ = write!(
                    text,
                    "\n    {host}: {}, {} of {:?}, committed {}, applied {}, connected to {:?}",
                    if node.is_quiescent() { "quiescent" } else { "awake" },
                    status.role,
                    status.leader.map(|ballot| ballot.to_string()),
                    status.committed.number(),
                    status.applied.number(),
                    status.connected_peers,
                );
            }
        }
        text
    }
}
