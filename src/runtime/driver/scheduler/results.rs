//! Compares the results of a migration's function among members with different builds. Rule W5.
//!
//! The leader puts a marker in the log. Each member hashes its results for the state at that slot,
//! and the leader asks for the hashes until it has all.

use std::collections::BTreeMap;

use paxos_core::ids::{LogClock, ReplicaId, Slot, Time};
use paxos_core::port::Lane;

use super::{Deps, Scheduler};
use crate::equal_states::migration_step::{self, Build, Results};
use crate::runtime::driver::Env;
use crate::runtime::wire::frame::HostFrame;

/// A leader's comparison under one set of builds.
pub(super) struct ResultComparison {
    builds: Build,
    slot: Slot,
    hashes: BTreeMap<ReplicaId, u64>,
    ask_at: Time,
    /// Whether a member has no hash for the slot, for example because it has restarted.
    must_repeat: bool,
    is_equal: bool,
}

impl ResultComparison {
    /// Returns the set of builds, once all its members have given the same hash.
    pub(super) fn agreed(&self) -> Option<Build> {
        self.is_equal.then_some(self.builds)
    }

    fn record(&mut self, from: ReplicaId, results: Results) {
        match results {
            Results::Hash(hash) => drop(self.hashes.insert(from, hash)),
            Results::Unknown => self.must_repeat = true,
            Results::Wanted => {}
        }
    }
}

impl Scheduler {
    /// Advances the comparison under these builds. Returns a member whose results differ.
    pub(super) fn compare_results(
        &mut self,
        deps: &mut Deps<'_>,
        builds: Build,
        now: Time,
    ) -> Option<ReplicaId> {
        let current = self.comparison.take().filter(|current| {
            current.builds == builds && (!current.must_repeat || now < current.ask_at)
        });
        let mut comparison =
            current.or_else(|| Self::propose_comparison(deps, builds, now).map(Box::new))?;
        if let Some(own) = Self::own_results(deps.env, comparison.slot) {
            comparison.record(deps.env.id, own);
        }

        let mut missing = deps.replica.peers().to_vec();
        missing.retain(|peer| !comparison.hashes.contains_key(peer));
        let own = comparison.hashes.get(&deps.env.id);
        let differing =
            comparison.hashes.iter().find(|(_, hash)| own.is_some_and(|own| own != *hash));
        let differing = differing.map(|(id, _)| *id);
        comparison.is_equal = own.is_some() && missing.is_empty() && differing.is_none();

        if differing.is_none() {
            if now >= comparison.ask_at {
                comparison.ask_at = now.after(deps.env.config.heartbeat_interval);
                for peer in missing {
                    Self::send_results(deps, peer, comparison.slot, Results::Wanted);
                }
            }
            self.wake_by(comparison.ask_at);
        }
        self.comparison = Some(comparison);
        differing
    }

    fn propose_comparison(
        deps: &mut Deps<'_>,
        builds: Build,
        now: Time,
    ) -> Option<ResultComparison> {
        let marker = migration_step::encode_comparison(deps.replica.next_slot()?);
        let slot = deps
            .clocks
            .propose_stamped(deps.env, deps.replica, vec![marker], LogClock::default(), now)
            .ok()?
            .slot;
        let ask_at = now.after(deps.env.config.heartbeat_interval);
        let hashes = BTreeMap::new();
        Some(ResultComparison { builds, slot, hashes, ask_at, must_repeat: false, is_equal: false })
    }

    /// Returns `None` while this member has yet to compute its hash.
    fn own_results(env: &Env, slot: Slot) -> Option<Results> {
        let migrations = env.shared.migrations().filter(|_| env.shared.applied() >= slot)?;
        migrations.results(slot)
    }

    fn send_results(deps: &mut Deps<'_>, to: ReplicaId, slot: Slot, results: Results) {
        let frame = HostFrame::Results { origin: deps.env.incarnation, slot, results };
        // The leader asks again.
        let _ = deps.links.send_frame(deps.env, to, Lane::Control, &frame);
    }

    /// Handles a frame from a peer's current incarnation.
    pub(crate) fn on_results(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        slot: Slot,
        results: Results,
    ) {
        if results == Results::Wanted {
            if let Some(own) = Self::own_results(deps.env, slot) {
                Self::send_results(deps, from, slot, own);
            }
        } else if let Some(comparison) = &mut self.comparison
            && comparison.slot == slot
        {
            comparison.record(from, results);
        }
    }
}
