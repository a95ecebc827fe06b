//! Chooses the moves that redirect a repair, and those that even out replicas and leaders.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{Epoch, GroupId, ReplicaId};

use super::{Catalog, Entry};

/// A group, the host that it leaves and the host that it joins.
pub(super) type Move = (GroupId, ReplicaId, ReplicaId);

/// Returns the voter that leader balancing ranks first.
pub(super) fn preferred_leader(group: GroupId, voters: &BTreeSet<ReplicaId>) -> Option<ReplicaId> {
    let index = group.number().checked_rem(voters.len() as u64)?;
    voters.iter().nth(index as usize).copied()
}

/// Orders groups by Fibonacci hashing, so that each run of consecutive ids, such as the partitions of
/// a topic, gives a new host its share.
fn scattered(group: GroupId) -> u32 {
    (group.number() as u32).wrapping_mul(0x9e37_79b9)
}

/// The number of groups that prefer each host as their leader.
struct Leaders(BTreeMap<Option<ReplicaId>, i64>);

impl Leaders {
    fn of(catalog: &Catalog) -> Self {
        let mut counts = BTreeMap::new();
        for (group, entry) in catalog.entries() {
            *counts.entry(preferred_leader(group, &entry.target)).or_default() += 1;
        }
        Self(counts)
    }

    /// Returns a group's preferred leader before and after a move.
    fn around(entry: &Entry, (group, from, to): Move) -> [Option<ReplicaId>; 2] {
        let moved = entry.target.iter().map(|host| if *host == from { to } else { *host });
        [preferred_leader(group, &entry.target), preferred_leader(group, &moved.collect())]
    }

    /// Returns half of what a move adds to the sum of the squared counts.
    fn cost(&self, entry: &Entry, planned: Move) -> i64 {
        let [old, new] = Self::around(entry, planned);
        let count = |host| self.0.get(&host).copied().unwrap_or(0);
        if old == new { 0 } else { count(new) - count(old) + 1 }
    }

    fn record(&mut self, entry: &Entry, planned: Move) {
        let [old, new] = Self::around(entry, planned);
        *self.0.entry(old).or_default() -= 1;
        *self.0.entry(new).or_default() += 1;
    }
}

impl Catalog {
    /// Counts a group's other replicas in the zone of `to`, once that has replaced `from`.
    fn zone_peers_after(&self, entry: &Entry, from: ReplicaId, to: ReplicaId) -> usize {
        self.roster().zone_peers(to, entry.target.iter().filter(|host| **host != from))
    }

    /// Returns a reachable destination for each group that lacks a voter and is moving to a host
    /// that is `down`, for at most `moves_max` groups.
    pub(in crate::service::groups) fn plan_redirects(
        &self,
        down: &[ReplicaId],
        unreachable: &[ReplicaId],
        moves_max: usize,
    ) -> Vec<Move> {
        if down.is_empty() {
            return Vec::new();
        }

        let mut loads = self.loads.clone();
        loads.retain(|host, _| !unreachable.contains(host) && !self.roster().is_excluded(*host));

        let redirect = |(group, entry): (GroupId, &Entry)| {
            let votes = |host: &ReplicaId| entry.is_voter(*host);
            let from = entry.target.iter().find(|host| down.contains(host) && !votes(host))?;
            if self.listed_hosts().filter(votes).count() >= entry.target.len() {
                return None;
            }

            // A voter that was about to leave is the best choice: it has the data.
            let (to, load) = loads
                .iter_mut()
                .filter(|(host, _)| entry.may_add(**host))
                .min_by_key(|(host, load)| {
                    (!votes(host), self.zone_peers_after(entry, *from, **host), **load)
                })?;
            *load += 1;
            Some((group, *from, *to))
        };
        self.entries().filter_map(redirect).take(moves_max).collect()
    }

    /// Returns moves from the most to the least loaded hosts. Afterwards at most `moving_max` groups
    /// are moving. No move spreads a group less evenly over the zones.
    ///
    /// There are none until the catalog has the hosts of `epoch`. It would count a removed host,
    /// and move a group away from a host that the group is about to need.
    pub(in crate::service::groups) fn plan_moves(
        &self,
        epoch: Epoch,
        moving_max: usize,
    ) -> Vec<Move> {
        if self.hosts_epoch != Some(epoch) {
            return Vec::new();
        }

        let roster = self.roster();
        let mut loads: Vec<_> = self.loads.iter().map(|(host, load)| (*load, *host)).collect();
        loads.retain(|(_, host)| !self.is_elastic() || roster.is_eligible(*host));

        // Groups on dead or leaving hosts are left to repair, and may be stuck there.
        let is_intact = |entry: &Entry| !entry.target.iter().any(|host| roster.is_excluded(*host));
        let mut moving = 0;
        let mut resting = BTreeMap::<_, Vec<_>>::new();
        for (group, entry) in self.entries().filter(|(_, entry)| is_intact(entry)) {
            if entry.is_moving() {
                moving += 1;
                continue;
            }
            for host in &entry.target {
                resting.entry(*host).or_default().push((group, entry));
            }
        }

        let mut leaders = Leaders::of(self);
        let mut moves = Vec::<Move>::new();

        while moving + moves.len() < moving_max {
            loads.sort_unstable();
            let pairs =
                (0..loads.len()).flat_map(|to| (to..loads.len()).rev().map(move |from| (from, to)));
            let mut uneven = pairs.filter(|(from, to)| loads[*from].0 > loads[*to].0 + 1);

            let found = uneven.find_map(|(from, to)| {
                let source = loads[from].1;
                let destination = loads[to].1;
                let movable = resting.get(&source)?.iter().copied().filter(|(group, entry)| {
                    entry.may_add(destination)
                        && self.zone_peers_after(entry, source, destination)
                            <= roster.zone_peers(source, &entry.target)
                        && moves.iter().all(|(planned, ..)| planned != group)
                });

                // The group that is barred from the fewest hosts goes first.
                let (group, entry) = movable.min_by_key(|(group, entry)| {
                    let left = entry.left.iter().filter(|host| self.loads.contains_key(host));
                    let cost = leaders.cost(entry, (*group, source, destination));
                    (left.count(), cost, self.is_elastic().then(|| scattered(*group)))
                })?;
                Some((entry, (group, source, destination), from, to))
            });
            let Some((entry, planned, from, to)) = found else { break };

            loads[from].0 -= 1;
            loads[to].0 += 1;
            leaders.record(entry, planned);
            moves.push(planned);
        }
        moves
    }
}
