//! Takes a backup on group 0's leader whenever one is due.
//!
//! The newest manifest in the destination decides when that is, so elections and restarts do not
//! reset the timer. Every node reads it, and so notices a wrong key before it has to lead. A backup
//! continues if its node stops leading: two at once cost only a duplicate.

use core::mem;
use core::time::Duration;
use std::sync::atomic::Ordering;

use paxos_env::time::system_now;
use tokio::time::{Instant, sleep, timeout};

use super::{PAUSE_MAX, Schedule, Work, leads};
use crate::base::problem::Problem;
use crate::operations::backup::Progress;
use crate::operations::backup_store::{ListedBackup, Unreadable, is_in_future};
use crate::service::backups::meters::unix_seconds;
use crate::service::backups::take::{Taker, take};
use crate::service::backups::text;

const SLOW: &str = "backup_slow";
const CLOCK: &str = "backup_clock";
/// How often a running backup is checked for a request that keeps failing.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

struct Taking<'a> {
    schedule: &'a Schedule<'a>,
    newest: Option<ListedBackup>,
    listed_at: Option<Instant>,
    /// Monotonic, so that a wrong clock neither stops backups nor repeats them.
    due: Instant,
}

pub(super) async fn run(schedule: &Schedule<'_>) {
    let mut taking = Taking::new(schedule);
    let longest_pause = schedule.longest_pause();
    let mut leadership = schedule.node.watch_leadership();
    let mut backoff = schedule.backoff();

    loop {
        let is_leader = schedule.is_leader();
        let progress = Progress::default();
        let outcome = tokio::select! {
            outcome = taking.step(is_leader, &progress) => outcome,
            never = watch(schedule, &progress) => match never {},
        };
        schedule.backups.state.problems.clear(SLOW);
        schedule.report(Work::Taking, outcome.clone().err());

        if outcome.is_err() {
            schedule.backups.meters.failures.fetch_add(1, Ordering::Relaxed);
            sleep(backoff.next_pause()).await;
            continue;
        }

        backoff.reset();
        if is_leader {
            sleep(taking.due.duration_since(Instant::now()).min(longest_pause)).await;
        } else if timeout(longest_pause, leadership.wait_for(leads)).await.is_ok() {
            schedule.changed.notify_one();
        }
    }
}

/// Shows the newest backup while the node is not ready, when an operator may consider a restore.
pub(super) async fn keep_listing(schedule: &Schedule<'_>) -> ! {
    let taking = Taking::new(schedule);
    let mut backoff = schedule.backoff();
    loop {
        sleep(backoff.next_pause()).await;
        let listed = schedule.destination.inventory(schedule.cluster, Unreadable::Skip).await;
        if let Ok(inventory) = &listed {
            taking.publish(&inventory.backups);
        }
        schedule.report(Work::Taking, listed.err().map(text));
    }
}

impl<'a> Taking<'a> {
    fn new(schedule: &'a Schedule<'a>) -> Self {
        Self { schedule, newest: None, listed_at: None, due: Instant::now() }
    }

    async fn step(&mut self, is_leader: bool, progress: &Progress) -> Result<(), String> {
        let Schedule { backups, destination, interval, .. } = *self.schedule;
        self.find_newest().await?;
        if !is_leader || Instant::now() < self.due {
            return Ok(());
        }

        let taken = take(backups, destination, Taker::Schedule, progress).await;
        self.schedule.changed.notify_one();
        let url = destination.url_of(&taken?);
        tracing::info!(url, "a scheduled backup is complete");

        let listed = self.find_newest().await;
        self.due = Instant::now() + interval;
        listed
    }

    async fn find_newest(&mut self) -> Result<(), String> {
        let Schedule { backups, destination, cluster, .. } = *self.schedule;
        backups.check_volume(destination, cluster).await?;
        let started = Instant::now();
        let inventory = destination.inventory(cluster, Unreadable::Skip).await.map_err(text)?;
        self.publish(&inventory.backups);

        let newest = inventory.backups.last();
        let previous = mem::replace(&mut self.newest, newest.cloned());
        if self.newest != previous {
            let delay = newest.map(|newest| self.delay_after(newest, previous.as_ref()));
            self.due = Instant::now() + delay.unwrap_or_default();
            self.schedule.changed.notify_one();
        }
        self.listed_at = Some(started);
        Ok(())
    }

    /// Returns the time until the next backup, now that the newest one has changed.
    fn delay_after(&self, newest: &ListedBackup, previous: Option<&ListedBackup>) -> Duration {
        let now = system_now();
        let time = newest.earliest_time();
        let by_clocks = if is_in_future(time, now) {
            Duration::MAX
        } else {
            now.duration_since(time).unwrap_or_default()
        };

        // One that was added since the last listing is no older than that, whatever the clocks say.
        let is_added = previous.is_some_and(|previous| {
            previous.prefix != newest.prefix && previous.rank() < newest.rank()
        });
        let since_listing = self.listed_at.filter(|_| is_added).map(|at| at.elapsed());
        let age = by_clocks.min(since_listing.unwrap_or(Duration::MAX));

        let interval = self.schedule.interval;
        let interval = if newest.is_damaged() { interval.min(PAUSE_MAX) } else { interval };
        interval.saturating_sub(age)
    }

    /// Shows the newest backup in the metrics. One that is dated in the future would silence an alert.
    fn publish(&self, listed: &[ListedBackup]) {
        let backups = self.schedule.backups;
        let now = system_now();
        let is_misdated = |backup: &ListedBackup| is_in_future(backup.earliest_time(), now);

        let shown = listed.iter().rfind(|backup| !backup.is_damaged() && !is_misdated(backup));
        let seconds = shown.map_or(0, |backup| unix_seconds(backup.earliest_time()));
        backups.meters.completed_seconds.store(seconds, Ordering::Relaxed);
        backups.meters.bytes.store(shown.map_or(0, |backup| backup.bytes), Ordering::Relaxed);

        let Some(newest) = listed.last().filter(|newest| is_misdated(newest)) else {
            return backups.state.problems.clear(CLOCK);
        };
        let url = self.schedule.destination.url_of_listed(newest);
        let cause = format!("the newest backup, {url}, is dated in the future");
        let remedy = "correct the clocks of the nodes and the destination";
        backups.state.problems.report(Problem::warning(CLOCK, cause, remedy));
    }
}

/// Reports a step that takes long, or that is waiting out an outage.
async fn watch(schedule: &Schedule<'_>, progress: &Progress) -> ! {
    let started = Instant::now();
    let limit = schedule.interval.max(PAUSE_MAX);
    let mut previous_error = None;
    loop {
        sleep(WATCH_INTERVAL).await;
        if mem::replace(&mut previous_error, progress.error()).is_some() {
            schedule.report(Work::Taking, progress.error());
        }

        if started.elapsed() >= limit {
            let cause =
                format!("a backup has not ended within {}", humantime::format_duration(limit));
            let remedy = "check that the destination answers, or raise `backup.interval`";
            schedule.backups.state.problems.report(Problem::warning(SLOW, cause, remedy));
        }
    }
}
