//! Logs the progress of a long replay, and of a long copy from a peer.

use paxos_core::ids::{Slot, Time};

use super::ProgressTracker;
use crate::base::floor::slots_between;
use crate::base::long_work::REPORT_INTERVAL;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::Env;
use crate::runtime::snapshot::status::Receiving;
use crate::runtime::status::{Pace, Progress};

/// A replay or a copy in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUpLog {
    /// The slot after which the replay began.
    began: Slot,
    /// The time of the last line, and the applied slot then.
    at: Time,
    applied: Slot,
}

impl ProgressTracker {
    /// Call it whenever the progress is measured.
    pub(crate) fn log_catching_up(
        &mut self,
        env: &Env,
        progress: &Progress,
        receiving: Option<Receiving>,
        is_paused: bool,
        now: Time,
    ) {
        let applied = env.shared.applied();
        let committed = progress.known_committed;

        // A replica that waits for a verdict or at a panic has its own problem in health.
        let is_replaying = progress.pace != Pace::Current
            && applied < committed
            && !env.shared.visibility.refuses(Use::Reply)
            && !is_paused;
        if receiving.is_none() && !is_replaying {
            self.catch_up_log = None;
            return;
        }

        let first = CatchUpLog { began: applied, at: now, applied };
        let logged = self.catch_up_log.get_or_insert(first);
        // The slots in a copy are not replayed, nor are those in the gap below a floor.
        if receiving.is_some() || slots_between(logged.began, committed).is_none() {
            logged.began = applied;
        }
        if now.since(logged.at) < REPORT_INTERVAL {
            return;
        }

        let has_advanced = applied > logged.applied;
        *logged = CatchUpLog { at: now, applied, ..*logged };
        let replica = env.id.number();
        if let Some(Receiving { from, held_bytes, bytes, .. }) = receiving {
            tracing::info!(replica, %from, done = held_bytes, total = bytes, "copying the state");
        } else if let Some(total) = slots_between(logged.began, committed)
            && (has_advanced || env.shared.meters.apply_time.batch_began().is_some())
        {
            let done = applied.distance_from(logged.began);
            tracing::info!(replica, done, total, "replaying the log");
        }
    }
}
