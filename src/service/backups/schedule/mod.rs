//! Scheduled backups: `taking` writes them, and `upkeep` reads them back and deletes old ones.
//! On a follower, `leader` checks that the leader has a schedule too.
//!
//! The loops run on every node, and the first two act on group 0's leader. None waits for another, so a
//! deletion that hangs delays no backup, and a full destination is still cleaned up.

mod leader;
mod leftovers;
mod taking;
mod upkeep;

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use paxos_core::ids::ClusterId;
use paxos_core::pacing::Backoff;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Backups;
use crate::base::problem::Problem;
use crate::operations::backup_store::{BackupOptions, Destination};
use crate::runtime::status::Leadership;
use crate::service::groups::any_replica::AnyReplica;

const FAILED: &str = "backup_failed";
/// The shortest pause after a failure, and between a follower's listings.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The work that can fail, the more urgent first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Work {
    Taking,
    /// Taking them on the leader, as a follower sees it.
    Leading,
    Deleting,
}

/// What the loops share.
struct Schedule<'a> {
    backups: &'a Backups,
    node: &'a AnyReplica,
    cluster: ClusterId,
    destination: &'a Destination,
    interval: Duration,
    verify_interval: Option<Duration>,
    errors: Mutex<BTreeMap<Work, String>>,
    /// Tells the upkeep that a backup has ended, or that the newest one or the leader has changed.
    changed: Notify,
}

/// Runs the schedule, if the settings have one, until the service closes.
pub(crate) async fn run(backups: Arc<Backups>, options: BackupOptions) {
    let Some((destination, interval)) = backups.configured.as_ref().zip(options.interval) else {
        return;
    };
    let verify_seconds = options.verify_interval.map_or(0, |interval| interval.as_secs().max(1));
    backups.meters.verify_interval_seconds.store(verify_seconds, Ordering::Relaxed);
    backups.meters.interval_seconds.store(interval.as_secs().max(1), Ordering::Relaxed);

    let Ok(node) = backups.state.started().await else { return };
    let schedule = Schedule {
        backups: &backups,
        node,
        cluster: node.identity.cluster,
        destination,
        interval,
        verify_interval: options.verify_interval,
        errors: Mutex::default(),
        changed: Notify::new(),
    };
    let loops = async {
        // A node that never becomes ready, as on a full disk, should still try.
        tokio::select! {
            biased;
            _ = timeout(PAUSE_MAX, backups.state.ready()) => {}
            never = Box::pin(taking::keep_listing(&schedule)) => match never {},
        }
        tokio::join!(
            Box::pin(taking::run(&schedule)),
            Box::pin(upkeep::run(&schedule)),
            Box::pin(leader::watch(&schedule)),
        );
    };
    tokio::select! {
        () = backups.state.closing() => {}
        () = loops => {}
    }
}

impl Schedule<'_> {
    fn is_leader(&self) -> bool {
        leads(&self.node.leadership())
    }

    fn longest_pause(&self) -> Duration {
        self.interval.clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(PAUSE_MIN, self.longest_pause())
    }

    /// Records the latest error of some work, or its success, and reports the most urgent error.
    fn report(&self, work: Work, error: Option<String>) {
        let mut errors = self.errors.lock();
        errors.remove(&work);
        errors.extend(error.map(|error| (work, error)));

        let problems = &self.backups.state.problems;
        let cause = match errors.first_key_value() {
            Some((Work::Taking | Work::Leading, error)) => {
                format!("scheduled backups fail: {error}")
            }
            Some((Work::Deleting, error)) => format!("old backups are not deleted: {error}"),
            None => return problems.clear(FAILED),
        };
        let remedy = "if it lasts, check the `backup` settings and the destination. If that is \
                      full, enlarge it or lower `backup.keep`";
        problems.report(Problem::warning(FAILED, cause, remedy).quoting_data());
    }
}

fn leads(leadership: &Leadership) -> bool {
    matches!(leadership, Leadership::Leads(_))
}
