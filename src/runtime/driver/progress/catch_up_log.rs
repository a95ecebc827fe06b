//! Logs the progress of a long replay, and of a long copy from a peer.

use paxos_core::ids::Time;

use super::ProgressTracker;
use crate::base::long_work::REPORT_INTERVAL;
use crate::runtime::driver::Env;
use crate::runtime::snapshot::status::Receiving;
use crate::runtime::status::{Pace, Progress};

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
            && !env.shared.is_diverged()
            && !is_paused;
        if receiving.is_none() && !is_replaying {
            self.catch_up_logged = None;
            return;
        }

        let (logged_at, logged_slot) = *self.catch_up_logged.get_or_insert((now, applied));
        if now.since(logged_at) < REPORT_INTERVAL {
            return;
        }

        self.catch_up_logged = Some((now, applied));
        let replica = env.id.number();
        if let Some(Receiving { from, held_bytes, bytes, .. }) = receiving {
            tracing::info!(replica, %from, done = held_bytes, total = bytes, "copying the state");
        } else if applied > logged_slot || env.shared.meters.apply_time.batch_began().is_some() {
            let done = applied.number();
            tracing::info!(replica, done, total = committed.number(), "replaying the log");
        }
    }
}
