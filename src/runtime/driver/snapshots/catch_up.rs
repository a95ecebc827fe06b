//! Lets a follower take a peer's snapshot in place of a backlog that it would apply for long. Rule N18.
//!
//! The snapshot moves like that of a repair, but the replica can do without it.
//!
//! # Invariants
//!
//! - No state that is in doubt, or that was recomputed and is not confirmed, is replaced for its backlog.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot, Time};

use super::{Deps, Snapshots};
use crate::equal_states::audit::Standing;
use crate::runtime::driver::Env;
use crate::runtime::mailbox::CatchUpEvent;
use crate::runtime::snapshot::frame::Name;
use crate::runtime::snapshot::lag::Lag;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    lag: Lag,
    /// The attempts since the last copy.
    attempts: usize,
    copy_took: Duration,
}

impl CatchUp {
    pub(super) fn on_copied(&mut self, took: Duration) {
        self.attempts = 0;
        self.copy_took = took;
    }
}

impl Snapshots {
    /// Tells the apply task to wait for a snapshot, if its backlog takes longer than that.
    pub(super) fn tend_catch_up(&mut self, deps: &Deps<'_>) {
        let Env { shared, options, .. } = deps.env;
        let applied = shared.applied();
        let committed = deps.replica.committed();
        let work = shared.meters.apply_time.total();
        let timeout = options.request_timeout;

        if let Some(backlog) = self.catch_up.lag.observe(applied, committed, work, timeout)
            && backlog >= timeout.saturating_add(self.copy_time(deps.env))
            && self.may_catch_up(deps)
        {
            // A peer that is about as far behind has nothing worth a copy.
            let halfway = applied.number() + committed.distance_from(applied) / 2;
            shared.set_catch_up_above(Slot::new(halfway));
        }
    }

    /// A copy leaves a backlog of its own time. The last one counts twice, so that on a slow link this
    /// backlog does not lead to the next copy.
    fn copy_time(&self, env: &Env) -> Duration {
        let bytes = match &self.on_disk {
            Some(on_disk) => on_disk.lag_bytes_max(&env.options),
            None => self.newest().map_or(0, |meta| meta.bytes),
        };
        let rate = env.options.snapshot_receive_bytes_per_second.max(1);
        Duration::from_millis(bytes.saturating_mul(1000) / rate).max(self.catch_up.copy_took * 2)
    }

    fn may_catch_up(&self, deps: &Deps<'_>) -> bool {
        let shared = &deps.env.shared;
        let needs_verdict = shared.audit.get().is_some_and(|own| own.standing(Standing::is_unique));
        // A release that has refused one snapshot would refuse the next.
        let takes_snapshots = self.unrestorable.is_empty();
        let is_free = !self.repair.is_busy()
            && self.receiver.status().is_none()
            && !self.is_replacing_state(deps.env);
        !deps.env.leads && !needs_verdict && takes_snapshots && is_free
    }

    /// Returns the leader, which is seldom behind, and after that the other peers in turn.
    fn next_source(&mut self, deps: &Deps<'_>) -> Option<ReplicaId> {
        let leader = deps.env.leader.map(paxos_core::ballot::Ballot::leader);
        let mut peers: Vec<_> = deps.replica.peer_prefixes().map(|(peer, _)| peer).collect();
        peers.sort_by_key(|peer| Some(*peer) != leader);

        let index = self.catch_up.attempts.checked_rem(peers.len())?;
        self.catch_up.attempts += 1;
        Some(peers[index])
    }

    pub(crate) fn on_catch_up_event(&mut self, deps: &Deps<'_>, event: CatchUpEvent, now: Time) {
        match event {
            CatchUpEvent::Waits { above, snapshot_tx } => {
                if self.may_catch_up(deps)
                    && let Some(source) = self.next_source(deps)
                {
                    let patience = deps.env.options.request_timeout;
                    self.begin_repair(deps.links, above, Some(source), snapshot_tx, patience, now);
                    self.repair.make_optional();
                }
            }
            CatchUpEvent::Refused(meta) => {
                self.unrestorable.push(Name::of(&meta));
                self.known.retain(|known| *known != meta);
                self.receiver.restored();
            }
        }
    }
}
