//! Takes a backup on group 0's leader whenever one is due, and deletes old ones.
//!
//! The newest manifest in the destination decides when that is, so elections and restarts do not
//! reset the timer. Every node reads it, and so notices a wrong key before it has to lead. A backup
//! continues if its node stops leading: two at once cost only a duplicate.

use core::convert::Infallible;
use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use paxos_core::ids::ClusterId;
use paxos_core::pacing::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::Backups;
use super::take::take;
use crate::archive::{BackupOptions, Destination, ListedBackup};
use crate::backup::Progress;
use crate::metrics::{MetricKind, Page};
use crate::problem::Problem;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::state::State;
use crate::status::Leadership;

const FAILED: &str = "backup_failed";
const SLOW: &str = "backup_slow";
/// The shortest pause after a failure, and between a follower's listings.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// What this node knows of the scheduled backups.
#[derive(Default)]
pub(crate) struct BackupMeters {
    /// Zero without a schedule.
    interval_seconds: AtomicU64,
    completed_seconds: AtomicU64,
    bytes: AtomicU64,
    failures: AtomicU64,
}

impl BackupMeters {
    pub(crate) fn metrics(&self) -> Page {
        let mut page = Page::with_prefix("paxos_backup_");
        if self.interval_seconds.load(Ordering::Relaxed) == 0 {
            return page;
        }

        for (name, help, value) in [
            ("interval_seconds", "The time between backups.", &self.interval_seconds),
            (
                "last_success_timestamp_seconds",
                "When the newest known backup was completed, or 0.",
                &self.completed_seconds,
            ),
            ("last_size_bytes", "The size of the newest known backup.", &self.bytes),
            ("failures_total", "Failures to list, take or delete backups.", &self.failures),
        ] {
            let kind =
                if name.ends_with("_total") { MetricKind::Counter } else { MetricKind::Gauge };
            page.metric(name, kind, help).sample(&[], value.load(Ordering::Relaxed));
        }
        page
    }

    fn record(&self, newest: Option<&ListedBackup>) {
        let completed = newest.and_then(|backup| backup.completed.duration_since(UNIX_EPOCH).ok());
        self.completed_seconds.store(completed.unwrap_or_default().as_secs(), Ordering::Relaxed);
        self.bytes.store(newest.map_or(0, |backup| backup.bytes), Ordering::Relaxed);
    }
}

struct Schedule<'a> {
    backups: &'a Backups,
    node: &'a AnyReplica,
    cluster: ClusterId,
    destination: Destination,
    interval: Duration,
    keep: usize,
    newest: Option<ListedBackup>,
    /// Monotonic, so that a destination's wrong clock neither stops backups nor repeats them.
    due: Instant,
    /// The error of the last deletion of old backups.
    prune_error: Option<String>,
}

/// Runs the schedule, if the settings have one, until the service closes.
pub(crate) async fn run(backups: Arc<Backups>, options: BackupOptions) {
    let Some((url, interval)) = options.url.as_ref().zip(options.interval) else { return };
    let destination = Destination::open(url, &options).expect("the settings have been checked");
    backups.meters.interval_seconds.store(interval.as_secs().max(1), Ordering::Relaxed);

    let Ok(node) = backups.state.started().await else { return };
    let mut schedule = Schedule {
        backups: &backups,
        node,
        cluster: node.identity.cluster,
        destination,
        interval,
        keep: options.keep,
        newest: None,
        due: Instant::now(),
        prune_error: None,
    };
    tokio::select! {
        () = backups.state.closing() => {}
        () = schedule.run() => {}
    }
}

impl Schedule<'_> {
    async fn run(&mut self) {
        let state = &self.backups.state;
        let longest_pause = self.interval.clamp(PAUSE_MIN, PAUSE_MAX);
        let slow_after = self.interval.max(PAUSE_MAX);
        let mut leadership = self.node.leadership();
        let mut backoff = Backoff::new(PAUSE_MIN, longest_pause);
        // A node that never becomes ready, as on a full disk, should still try.
        let _ready = timeout(PAUSE_MAX, state.ready()).await;

        loop {
            let is_leader = leads(&leadership.borrow());
            let outcome = tokio::select! {
                outcome = self.step(is_leader) => outcome,
                never = report_slow(state, slow_after) => match never {},
            };
            state.problems.clear(SLOW);
            self.report(outcome.as_ref().err());

            if outcome.is_err() {
                self.backups.meters.failures.fetch_add(1, Ordering::Relaxed);
                sleep(backoff.next_pause()).await;
                continue;
            }

            backoff.reset();
            if is_leader {
                sleep(self.due.duration_since(Instant::now()).min(longest_pause)).await;
            } else {
                let _leads = timeout(longest_pause, leadership.wait_for(leads)).await.is_ok();
            }
        }
    }

    async fn step(&mut self, is_leader: bool) -> Result<(), String> {
        self.find_newest().await?;
        if !is_leader || Instant::now() < self.due {
            return Ok(());
        }

        let id = take(self.backups, &self.destination, &Progress::default()).await?;
        tracing::info!(url = self.destination.url_of(&id), "a scheduled backup is complete");

        let listed = self.find_newest().await;
        self.due = Instant::now() + self.interval;

        let pruned = self.destination.prune(&id, self.keep).await;
        self.backups.meters.failures.fetch_add(pruned.is_err().into(), Ordering::Relaxed);
        self.prune_error = pruned.err().map(|error| error.to_string());
        listed
    }

    async fn find_newest(&mut self) -> Result<(), String> {
        let newest =
            self.destination.newest(self.cluster).await.map_err(|error| error.to_string())?;
        if newest == self.newest {
            return Ok(());
        }

        let age = newest.as_ref().map_or(Duration::MAX, |backup| {
            SystemTime::now().duration_since(backup.completed).unwrap_or_default()
        });
        self.due = Instant::now() + self.interval.saturating_sub(age);
        self.backups.meters.record(newest.as_ref());
        self.newest = newest;
        self.prune_error = None;
        Ok(())
    }

    fn report(&self, error: Option<&String>) {
        let cause = match (error, &self.prune_error) {
            (Some(error), _) => format!("scheduled backups fail: {error}"),
            (None, Some(error)) => format!("old backups are not deleted: {error}"),
            (None, None) => return self.backups.state.problems.clear(FAILED),
        };
        let remedy = "if it lasts, check the `backup` settings and the destination";
        self.backups.state.problems.report(Problem::warning(FAILED, cause, remedy));
    }
}

fn leads(leadership: &Leadership) -> bool {
    matches!(leadership, Leadership::Leads(_))
}

async fn report_slow(state: &State, limit: Duration) -> Infallible {
    sleep(limit).await;

    let cause = format!("a backup has not ended within {}", humantime::format_duration(limit));
    let remedy = "check that the destination answers, or raise `backup.interval`";
    state.problems.report(Problem::warning(SLOW, cause, remedy));
    core::future::pending().await
}
