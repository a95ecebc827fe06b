//! Lets a follower take a peer's snapshot in place of a backlog that does not end. Rule N18.
//!
//! The snapshot moves like that of a repair, but the replica can do without it.
//!
//! # Invariants
//!
//! - No state that is in doubt, or that was recomputed and is not confirmed, is replaced for its backlog.
//! - No backlog is skipped while a command stream is open, or a patient caller may wait for a reply.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot, Time};

use super::{Deps, Snapshots};
use crate::equal_states::audit::{AuditStatus, Subject};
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
    /// The time of the backlog, when the replica last asked for a snapshot.
    backlog: Duration,
    /// Whether the replica has kept up with the log at any time since its start.
    was_current: bool,
}

impl CatchUp {
    /// Such a member's backlog is the whole log, and no consumer has a position in it.
    fn is_new_member(&self, env: &Env) -> bool {
        env.shared.committed_at_start == Slot::ZERO && !self.was_current
    }

    pub(super) fn on_copied(&mut self, took: Duration) {
        self.lag = Lag::default();
        self.attempts = 0;
        self.copy_took = took;
    }
}

fn time_at_rate_limit(env: &Env, bytes: u64) -> Duration {
    let rate = env.options.snapshot_receive_bytes_per_second.max(1);
    Duration::from_millis(bytes.saturating_mul(1000) / rate)
}

impl Snapshots {
    /// Tells the apply task to wait for a snapshot, if its backlog stays, and takes longer than that.
    pub(super) fn tend_catch_up(&mut self, deps: &Deps<'_>) {
        let Env { shared, options, .. } = deps.env;
        let applied = shared.applied();
        let committed = deps.replica.committed();
        let work = shared.meters.apply_time.total();
        let timeout = options.request_timeout;
        self.catch_up.was_current |= deps.progress.is_current();
        let is_new = self.catch_up.is_new_member(deps.env);

        if let Some(backlog) = self.catch_up.lag.observe(applied, committed, work, timeout, is_new)
            && backlog >= timeout.saturating_add(self.copy_time(deps.env))
            && self.may_catch_up(deps)
        {
            // A peer that is about as far behind has nothing worth a copy.
            let most = applied.number() + committed.distance_from(applied) * 3 / 4;
            self.catch_up.backlog = backlog;
            shared.set_catch_up_above(Slot::new(most));
        }
    }

    /// A copy leaves a backlog of its own time. The last one counts twice, so that on a slow link this
    /// backlog does not lead to the next copy.
    fn copy_time(&self, env: &Env) -> Duration {
        let bytes = match &self.on_disk {
            Some(on_disk) => on_disk.lag_bytes_max(&env.options),
            None => self.newest().map_or(0, |meta| meta.bytes),
        };
        time_at_rate_limit(env, bytes).max(self.catch_up.copy_took * 2)
    }

    /// Goes on with the backlog if an offered snapshot would take longer. Returns whether it does. A
    /// new member has no snapshot of its own, and so learns the size only from the offer.
    pub(super) fn declines_slow_copy(&mut self, env: &Env, from: ReplicaId, bytes: u64) -> bool {
        let time = time_at_rate_limit(env, bytes);
        let declines = self.repair.is_optional() && time > self.catch_up.backlog;
        if declines {
            self.catch_up.copy_took = time;
            self.repair.on_refused(from);
        }
        declines
    }

    fn may_catch_up(&self, deps: &Deps<'_>) -> bool {
        let shared = &deps.env.shared;
        let needs_verdict = shared.audit().is_some_and(|own| own.status(AuditStatus::is_unique));
        // A release that has refused one snapshot would refuse the next.
        let takes_snapshots = self.unrestorable.is_empty();
        let is_free = !self.repair.is_busy()
            && self.receiver.status().is_none()
            && !self.is_replacing_state(deps.env);
        let is_allowed = !deps.env.leads && !needs_verdict && !shared.needs_every_slot();
        is_allowed && takes_snapshots && is_free
    }

    /// Returns whether the peer's snapshot cannot stop a replica that would have run without it. A
    /// release may refuse that of a later one, and only an app survives a failed restore.
    fn may_take_from(&self, deps: &Deps<'_>, peer: ReplicaId) -> bool {
        let shared = &deps.env.shared;
        let releases = deps.links.releases();
        let is_alike = match deps.env.audit_subject() {
            Some(Subject::App) => true,
            Some(Subject::Tables) => {
                let next = deps.replica.committed().next();
                let is_counted = |id| id == deps.env.id || id == peer || shared.is_voter(id);
                let skips = shared.skips();
                let differ = skips.and_then(|own| own.rules().builds_differ_at(next, is_counted));
                differ == Some(false) && releases.levels(&[peer]) == [(peer, Some(shared.known))]
            }
            None => shared.build().is_some_and(|own| releases.build(peer) == Some(*own)),
        };
        self.catch_up.is_new_member(deps.env) || is_alike
    }

    /// Returns the leader, which is seldom behind, and after that the other peers in turn.
    fn next_source(&mut self, deps: &Deps<'_>) -> Option<ReplicaId> {
        let leader = deps.env.leader.map(paxos_core::ballot::Ballot::leader);
        let mut peers: Vec<_> = deps.replica.peer_prefixes().map(|(peer, _)| peer).collect();
        peers.retain(|peer| self.may_take_from(deps, *peer));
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
