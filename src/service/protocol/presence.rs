//! Measures for how long members have been up or down.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Member, Membership};

/// For how long each member has been up, or down, as the leader saw it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(BTreeMap<ReplicaId, (bool, Duration)>);

impl Presence {
    /// Records which members are up, `elapsed` after the previous call.
    pub(crate) fn observe(&mut self, membership: &Membership, up: &[ReplicaId], elapsed: Duration) {
        let observed = membership.members().map(|member| {
            let is_up = up.contains(&member.id);
            let earlier = self.time(member.id, is_up);
            (member.id, (is_up, earlier.map_or(Duration::ZERO, |time| time + elapsed)))
        });
        self.0 = observed.collect();
    }

    /// Returns the members that have been down for at least `time`.
    pub(crate) fn down_for(&self, time: Duration) -> Vec<ReplicaId> {
        self.0.keys().copied().filter(|id| self.time(*id, false) >= Some(time)).collect()
    }

    /// Starts a member's time again.
    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.0.remove(&id);
    }

    pub(crate) fn time(&self, id: ReplicaId, is_up: bool) -> Option<Duration> {
        self.0.get(&id).filter(|(was_up, _)| *was_up == is_up).map(|(_, time)| *time)
    }

    pub(crate) fn is_up_for(&self, member: &Member, time: Duration) -> bool {
        self.time(member.id, true) >= Some(time)
    }

    /// Returns whether a member that awaits its promotion is up.
    pub(crate) fn is_promotion_near(&self, membership: &Membership) -> bool {
        membership.joining().iter().any(|new| self.time(new.id, true).is_some())
    }

    pub(crate) fn is_down_for(&self, member: &Member, time: Duration) -> bool {
        self.time(member.id, false) >= Some(time)
    }
}
