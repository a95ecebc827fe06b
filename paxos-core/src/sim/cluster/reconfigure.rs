//! Changes of the membership: an operator who asks for them, and who becomes a member.
//!
//! Owns: nothing; a part of the cluster. Whether a leader proposes a change, and when it is chosen, is
//! for it and its peers; what governs then is [`crate::sim::Check`]'s account.
//! Invariant: an id is given to one replica, and never again once it was removed.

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

/// More voters than this are not asked for.
const VOTERS_WANTED: usize = 7;

impl Cluster {
    /// Asks a bare replica to change the membership; none while it is down or stands still.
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

    /// An operator asks whoever leads for a change that these bits draw from what the leader says the
    /// membership is. Of a host, that one of its members has moved.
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
        // An operator takes nobody out whom the others cannot do without, as far as that is known by now.
        let next = membership.changed(change.clone());
        if next.is_ok_and(|next| self.tolerates(&next, None)) {
            // A refusal changes nothing.
            let _ = self.change(leader, change);
        }
    }

    /// Whoever is a member of a membership that is known to be chosen gets a directory, formatted with
    /// it, and is started.
    pub(crate) fn provision_newcomers(&mut self) {
        // A newcomer remembers nobody, and would believe a directory that forgot what it promised.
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

    /// Whom a bare replica would have its transport send away must be needed no more. Rule M11.
    pub(crate) fn check_removal_notice(&mut self, id: ReplicaId) {
        let Some(Process::Replica(replica)) = &self.nodes[index_of(id)].process else { return };
        if let Some(([.., last], message)) = replica.farewell() {
            self.check.removed(last.id, message.origin.epoch);
        }
    }

    /// A replica has stopped, as a later membership goes on without it. It stays down.
    pub(crate) fn is_removed(&mut self, id: ReplicaId) {
        self.totals.removals += 1;
        self.fault_state.down.insert(index_of(id));
        if self.node(id).led {
            self.coverage.hit(Mark::LeaderRemoved);
        }
    }
}

/// No leases any more, those of the beginning, or shorter ones; by clocks that are as good as before.
fn draw_lease(terms: LeaseTerms, bits: u64) -> Change {
    let shorter = LeaseTerms::new(terms.duration() / 2, terms.drift_ppm()).ok();
    Change::Leases([None, Some(terms), shorter][(bits % 3) as usize])
}

/// A change that makes sense to whoever leads, or nearly.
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

/// Any of the members vote. Who joins in the same step knows other voters than those of the slots before; it has a
/// key, as a membership remembers none without of those who leave.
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
