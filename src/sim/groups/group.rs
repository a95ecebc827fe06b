//! The record of each simulated group: its clients, its monitor and its replica on each host.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use paxos_core::ids::{Epoch, GroupId, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::quorum::QuorumRule;
use paxos_core::sim::{Fleet as _, GroupMonitor, Options, Rng};

use super::MAIN;
use crate::sim::fleet::SimFleet;
use crate::sim::simulation::Setting;
use crate::types::machine::StateMachine;

/// The groups of a run.
pub(super) type Groups<M> = BTreeMap<GroupId, Group<M>>;

/// The state of a group in one host's storage, as far as the storage has acknowledged it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Stored {
    Absent,
    Creating,
    Present,
    Retiring,
    Retired,
}

pub(super) struct Group<M: StateMachine> {
    pub(super) membership: Membership,
    /// Starts the group's nodes, runs its clients and checks their history.
    pub(super) fleet: SimFleet<M>,
    /// `None` for the main group, which the cluster checks.
    pub(super) monitor: Option<GroupMonitor>,
    pub(super) stored: BTreeMap<ReplicaId, Stored>,
    /// Whether its founders create it as soon as they can.
    pub(super) is_early: bool,
    /// The number of members on which it may still be retired.
    pub(super) retirements_left: usize,
    /// The longest committed prefix that any replica has had.
    pub(super) committed: Slot,
    /// The number of turns of its nodes and of frames sent for it.
    pub(super) activity: u64,
    /// The longest pause between two bursts of requests.
    pub(super) gap_max: Duration,
}

impl<M> Group<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Draws a group. With `is_usual` it runs on every host from the start, with default options
    /// and no clients.
    pub(super) fn draw(
        id: GroupId,
        setting: &Arc<Setting<M>>,
        options: &Options,
        is_usual: bool,
        rng: &mut Rng,
    ) -> Self {
        let is_fixed = is_usual || id == MAIN;
        let mut hosts: Vec<_> = (1..=options.replicas).map(ReplicaId::new).collect();
        let mut rule = options.quorums.clone();
        while !is_fixed && hosts.len() > 1 && rng.chance(if hosts.len() > 3 { 600 } else { 150 }) {
            hosts.remove(rng.below(hosts.len() as u64) as usize);
            rule = QuorumRule::Majority;
        }

        let voters = hosts.iter().copied().map(Member::new).collect();
        let membership = Membership::new(Epoch::FIRST, voters, Vec::new(), rule, options.window)
            .expect("the options describe a membership");
        let membership = match options.lease.filter(|_| id == MAIN) {
            Some(terms) => membership.with_lease(terms),
            None => membership,
        };

        let commands =
            if is_usual { 0 } else { rng.between(1, setting.limits.commands.div_ceil(3)) };
        let own = Options { seed: rng.bits(), ..options.clone() };
        let stored = if id == MAIN { Stored::Present } else { Stored::Absent };
        let retirements = *rng.pick(&[0, 0, 1, hosts.len()]);
        Self {
            monitor: (id != MAIN).then(|| {
                GroupMonitor::new(&membership, options.replicas.into())
                    .comparing_images(!setting.is_on_disk)
            }),
            membership,
            fleet: SimFleet::new(Arc::clone(setting), &own, commands, is_usual),
            stored: hosts.into_iter().map(|host| (host, stored)).collect(),
            is_early: is_fixed || rng.chance(600),
            retirements_left: if is_fixed { 0 } else { retirements },
            committed: Slot::ZERO,
            activity: 0,
            gap_max: options.election_timeout() * *rng.pick(&[4, 10, 30]),
        }
    }

    /// Returns whether these hosts hold both a prepare and an accept quorum.
    pub(super) fn has_quorum(&self, is_counted: impl Fn(ReplicaId) -> bool) -> bool {
        let voters = self.membership.voters_where(is_counted);
        let quorums = self.membership.quorums();
        quorums.is_prepare_quorum(voters) && quorums.is_accept_quorum(voters)
    }

    /// Checks the protocol's steps and the clients' replies so far.
    pub(super) fn verdict(&mut self, at_end: bool) -> Result<(), String> {
        match self.monitor.as_ref().and_then(GroupMonitor::verdict) {
            Some(verdict) => Err(verdict.to_string()),
            None => self.fleet.verdict(at_end),
        }
    }
}
