//! A simulated operator that requests membership changes and provisions new members.
//!
//! The replicas decide whether a change is proposed and chosen. [`crate::sim::Check`] tracks when
//! it takes effect.
//!
//! # Invariants
//!
//! - A replica id is never reused, even after its removal.

use super::host::{HostInput, Process};
use super::options::Workload;
use crate::ids::ReplicaId;
use crate::membership::{Change, LeaseTerms, Member, Membership};
use crate::output::{Proposed, ReconfigureError};
use crate::port::Format;
use crate::quorum::QuorumRule;
use crate::sim::cluster::Cluster;
use crate::sim::env::rng::Rng;
use crate::sim::fault::inject::{ids_of, index_of};
use crate::sim::report::marks::Mark;

/// Maximum number of voters that the operator asks for.
const VOTERS_WANTED: usize = 7;

impl Cluster {
    /// Asks a bare replica to change the membership. Returns `None` while it is down or paused.
    pub fn change(
        &mut self,
        id: ReplicaId,
        change: Change,
    ) -> Option<Result<Proposed, ReconfigureError>> {
        let node = self.node(id);
        if !node.is_up() || node.paused_until > self.now || self.fleet.is_some() {
            return None;
        }

        let mut answer = None;
        self.input(id, |replica, now| answer = Some(replica.reconfigure(change, now)));
        if let Some(Ok(_)) = &answer {
            self.totals.changes += 1;
        }
        answer
    }

    /// Asks the leader for a change derived from `bits` and its current membership. For hosts, the
    /// change is a new address for one member.
    pub(crate) fn ask_for_change(&mut self, bits: u64) {
        let Some(leader) = self.leader() else { return };
        if self.fleet.is_some() {
            let moved = Rng::new(bits).pick(&self.ids().collect::<Vec<_>>()).to_owned();
            if self.node(leader).paused_until <= self.now {
                self.turn(leader, HostInput::Moved(moved));
            }
            return;
        }

        let process = self.node_mut(leader).process.as_mut();
        let Some(replica) = process.and_then(Process::replica) else { return };
        let membership = replica.membership().clone();
        let mut free = ids_of(self.unprovisioned());
        let fresh = free.find(|id| !membership.contains(*id)).map(Member::new);
        let is_rash = self.options.temper == Workload::Hurried && bits.is_multiple_of(3);
        let change = match self.options.lease {
            Some(terms) if bits.is_multiple_of(5) => Some(draw_lease(terms, bits / 5)),
            Some(_) | None if is_rash => {
                Some(draw_upheaval(&membership, fresh, &mut Rng::new(bits)))
            }
            Some(_) | None => draw_change(&membership, fresh, bits),
        };
        let Some(change) = change else { return };

        // The operator never removes a replica that is known to be needed.
        let next = membership.changed(change.clone());
        if next.is_ok_and(|next| self.tolerates(&next, None)) {
            // The leader may refuse.
            let _ = self.change(leader, change);
        }
    }

    /// Formats a directory for each new member of the newest chosen membership, and schedules its
    /// start.
    pub(crate) fn provision_newcomers(&mut self) {
        // A newcomer knows no incarnations, so it would trust a directory that lost its promises.
        if self.is_any_directory_replaced() {
            return;
        }

        let newest = self.check.newest().clone();
        for member in newest.members() {
            let id = member.id;
            if usize::from(id.number()) > self.nodes.len()
                || self.provisioned.contains(index_of(id))
            {
                continue;
            }

            let Format { cluster, group, .. } = self.format;
            let membership = (*newest).clone();
            let node = self.node_mut(id);
            node.storage = node.storage.blank(Format { cluster, group, replica: id, membership });
            self.provisioned.insert(index_of(id));
            self.remark(format!("{id} joins with {}", newest.epoch()));

            let soon = self.options.config.heartbeat_interval;
            let delay = self.rng.duration(core::time::Duration::ZERO, soon);
            self.restart_after(id, delay);
        }
    }

    /// Checks that a replica to which `id` would send a removal notice is no longer needed (rule
    /// M11).
    pub(crate) fn check_removal_notice(&mut self, id: ReplicaId) {
        let Some(Process::Replica(replica)) = &self.nodes[index_of(id)].process else { return };
        if let Some(([.., last], message)) = replica.removal_notice() {
            self.check.removed(last.id, message.origin.epoch);
        }
    }

    /// Records that a replica halted because it was removed. It stays down.
    pub(crate) fn is_removed(&mut self, id: ReplicaId) {
        self.totals.removals += 1;
        self.fault_state.down.insert(index_of(id));
        if self.node(id).led {
            self.coverage.hit(Mark::LeaderRemoved);
        }
    }
}

/// Draws new lease terms: none, the initial ones, or half as long. The drift limit stays the same.
fn draw_lease(terms: LeaseTerms, bits: u64) -> Change {
    let shorter = LeaseTerms::new(terms.duration() / 2, terms.drift_ppm()).ok();
    Change::Leases([None, Some(terms), shorter][(bits % 3) as usize])
}

/// Draws a change that is usually valid for `membership`.
fn draw_change(membership: &Membership, fresh: Option<Member>, bits: u64) -> Option<Change> {
    let mut rng = Rng::new(bits);
    let voters = membership.voters().to_vec();
    let some = rng.pick(&voters).clone();
    let few = voters.len() < VOTERS_WANTED;
    Some(match rng.below(10) {
        0..=2 if few => Change::AddVoter(fresh?),
        3 if few => Change::AddObserver(fresh?),
        0..=4 => Change::Remove(some.id),
        5 | 6 => Change::Replace { old: some.id, new: fresh? },
        7 => {
            let count = voters.len() as u16;
            let accept = rng.between(1, u64::from(count)) as u16;
            Change::Quorums(QuorumRule::accepting(count, accept))
        }
        8 => Change::Quorums(QuorumRule::Majority),
        _ => draw_upheaval(membership, None, &mut rng),
    })
}

/// Draws a change that makes a random subset of the members the voters. A member added in the same
/// step does not know the earlier voters. It gets a key because a membership remembers only
/// departed members that have one.
fn draw_upheaval(membership: &Membership, fresh: Option<Member>, rng: &mut Rng) -> Change {
    let voters =
        membership.members().filter(|_| rng.chance(600)).take(VOTERS_WANTED).cloned().collect();
    let keyed = |member: Member| Member { keys: vec![[member.id.number() as u8; 32]], ..member };
    Change::Set {
        voters,
        observers: fresh.map(keyed).into_iter().collect(),
        rule: QuorumRule::Majority,
    }
}
