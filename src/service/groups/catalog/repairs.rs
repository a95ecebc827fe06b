//! Chooses the moves that take replicas off dead and leaving hosts, and spread them over zones.
//!
//! # Invariants
//!
//! - Each move replaces one target by another, so no group shrinks (rule G5).

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::ReplicaId;

use super::plan::Move;
use super::{Catalog, Entry, Roster};
use crate::operations::admin::has_quorum;

/// The number of replicas that may be moving to a host before further repairs wait.
const INCOMING_MAX: usize = 4;

/// A host that can take replicas.
struct Destination {
    load: u64,
    incoming: usize,
}

struct Planner<'a> {
    roster: &'a Roster,
    destinations: BTreeMap<ReplicaId, Destination>,
}

impl Planner<'_> {
    /// Counts the destinations' zones. Each host without a zone counts as one.
    fn zone_count(&self) -> usize {
        let zones = self.destinations.keys().map(|host| self.roster.zone(*host).ok_or(host));
        zones.collect::<BTreeSet<_>>().len()
    }

    /// Returns the most loaded target in the zone that is furthest above an equal share.
    fn surplus_target(&self, entry: &Entry, zones: usize) -> Option<ReplicaId> {
        let rank = |host: &ReplicaId| {
            let load = self.destinations.get(host).map(|destination| destination.load);
            (self.roster.zone_peers(*host, &entry.target), load, *host)
        };
        let (peers, _, host) = entry.target.iter().map(rank).max()?;

        let is_intact = entry.target.iter().all(|host| self.destinations.contains_key(host));
        (is_intact && !entry.is_moving() && peers >= entry.target.len().div_ceil(zones))
            .then_some(host)
    }

    /// Chooses and reserves the host that takes the place of `from`. While those in the best zones
    /// are busy there is none, because a replica in another zone would have to move again.
    fn replace(&mut self, entry: &Entry, from: ReplicaId) -> Option<ReplicaId> {
        let roster = self.roster;
        let staying =
            entry.target.iter().filter(|host| **host != from && !roster.is_excluded(**host));
        let peers = |host| roster.zone_peers(host, staying.clone());
        let is_busy = |host, destination: &Destination| {
            !entry.is_voter(host) && destination.incoming >= INCOMING_MAX
        };

        // A voter that was about to leave has the data already.
        let candidates = self.destinations.iter_mut().filter(|(host, _)| entry.may_add(**host));
        let (&to, destination) = candidates.min_by_key(|(host, destination)| {
            (peers(**host), !entry.is_voter(**host), is_busy(**host, destination), destination.load)
        })?;
        let is_better = roster.is_excluded(from) || peers(to) < peers(from);
        if !is_better || is_busy(to, destination) {
            return None;
        }

        destination.load += 1;
        destination.incoming += usize::from(!entry.is_voter(to));
        self.destinations.entry(from).and_modify(|source| source.load -= 1);
        Some(to)
    }
}

impl Catalog {
    /// Returns whether over a third of the hosts are down. Those that are down and have nothing to
    /// repair, or are leaving, do not count as hosts, or old failures would add up to a pause.
    pub(in crate::service::groups) fn is_repair_paused(&self, unreachable: &[ReplicaId]) -> bool {
        let (down, up): (Vec<_>, Vec<_>) =
            self.loads.iter().partition(|(host, _)| unreachable.contains(host));
        let leaving = &self.roster().leaving;
        let down = down.iter().filter(|(host, load)| **load > 0 && !leaving.contains(host)).count();
        down * 3 > down + up.len()
    }

    /// Returns at most one move per group: first off dead hosts, then off leaving ones, then out of
    /// zones with too many replicas. While repair is paused, only leaving hosts are emptied.
    pub(in crate::service::groups) fn plan_repairs(&self, unreachable: &[ReplicaId]) -> Vec<Move> {
        let roster = self.roster();
        if roster.dead.is_empty() && roster.leaving.is_empty() && roster.zone_count() == 0 {
            return Vec::new();
        }

        // A group without a quorum cannot move, and must not occupy a destination.
        let is_up = |host| self.loads.contains_key(&host) && !unreachable.contains(&host);
        let live: Vec<_> =
            self.entries().filter(|(_, entry)| has_quorum(&entry.membership, is_up)).collect();
        let eligible =
            self.loads.iter().filter(|(host, _)| is_up(**host) && roster.is_eligible(**host));
        let mut destinations: BTreeMap<_, _> = eligible
            .map(|(host, load)| (*host, Destination { load: *load, incoming: 0 }))
            .collect();
        for (_, entry) in &live {
            for host in entry.target.iter().filter(|host| !entry.is_voter(**host)) {
                destinations.entry(*host).and_modify(|destination| destination.incoming += 1);
            }
        }

        let mut planner = Planner { roster, destinations };
        let is_paused = self.is_repair_paused(unreachable);
        let mut urgent = Vec::new();
        for (group, entry) in &live {
            let dead = entry.target.intersection(&roster.dead).find(|_| !is_paused);
            let from = dead.or_else(|| entry.target.intersection(&roster.leaving).next());
            urgent.extend(from.map(|from| (*group, *entry, *from)));
        }
        urgent.sort_by_key(|(.., from)| is_up(*from));

        let replace = |(group, entry, from)| Some((group, from, planner.replace(entry, from)?));
        let mut moves: Vec<_> = urgent.into_iter().filter_map(replace).collect();
        let zones = planner.zone_count();
        for (group, entry) in live.into_iter().filter(|_| !is_paused) {
            if let Some(from) = planner.surplus_target(entry, zones) {
                moves.extend(planner.replace(entry, from).map(|to| (group, from, to)));
            }
        }
        moves
    }
}

#[cfg(test)]
mod tests;
