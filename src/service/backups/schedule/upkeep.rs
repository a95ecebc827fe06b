//! Reads the newest backup back, and then deletes old backups and leftovers, on group 0's leader.
//!
//! Each round starts from a new listing, so whatever has failed is tried again, by any leader.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use tokio::time::{Instant, timeout};

use super::leftovers::Leftovers;
use super::{Schedule, Work};
use crate::base::problem::Problem;
use crate::operations::backup_store::{ArchiveError, ListedBackup, StoredBackup, Unreadable};
use crate::service::backups::meters::unix_seconds;
use crate::service::backups::text;

const UNVERIFIED: &str = "backup_unverified";

struct Upkeep<'a> {
    schedule: &'a Schedule<'a>,
    leftovers: Leftovers,
    read_at: Option<Instant>,
    /// The prefix of the backup that was read last, if that failed.
    unverified: Option<String>,
    /// The prefixes of all backups whose reading has failed since one succeeded.
    failed: BTreeSet<String>,
}

pub(super) async fn run(schedule: &Schedule<'_>) {
    let mut upkeep = Upkeep {
        schedule,
        leftovers: Leftovers::default(),
        read_at: None,
        unverified: None,
        failed: BTreeSet::new(),
    };
    let longest_pause =
        schedule.longest_pause().min(schedule.verify_interval.unwrap_or(Duration::MAX));
    let mut backoff = schedule.backoff();

    loop {
        let aborting = schedule.destination.abort_dropped_uploads();
        let (stepped, aborted) = tokio::join!(upkeep.step(), aborting);
        let error = stepped.and(aborted.map_err(text)).err();

        let pause = if error.is_some() {
            schedule.backups.meters.failures.fetch_add(1, Ordering::Relaxed);
            backoff.next_pause().min(longest_pause)
        } else {
            backoff.reset();
            longest_pause
        };
        schedule.report(Work::Deleting, error);
        let _changed = timeout(pause, schedule.changed.notified()).await;
    }
}

impl Upkeep<'_> {
    async fn step(&mut self) -> Result<(), String> {
        let Schedule { destination, cluster, .. } = *self.schedule;
        // A former leader keeps reading until it can withdraw its warning.
        if !self.schedule.is_leader() && self.unverified.is_none() {
            return Ok(());
        }

        let mut inventory =
            destination.inventory(cluster, Unreadable::Retry).await.map_err(text)?;
        if let Some(newest) = inventory.backups.last_mut()
            && self.is_reading_due(newest)
        {
            let outcome = StoredBackup::read_back(destination, newest).await;
            self.record_reading(newest, outcome);
        }
        if !self.schedule.is_leader() {
            return Ok(());
        }

        for backup in &mut inventory.backups {
            if self.failed.contains(&backup.prefix) {
                backup.mark_unverified();
            }
        }
        let (expired, leftovers) = tokio::join!(
            destination.delete_expired(&inventory),
            self.leftovers.delete_abandoned(self.schedule, &inventory),
        );
        expired.and(leftovers).map_err(text)?;

        // Such a backup is never deleted, because it may be one that must stay.
        let unreadable = inventory.backups.iter().find(|backup| backup.is_unreadable());
        unreadable.and_then(ListedBackup::fault).map_or(Ok(()), |error| Err(error.to_owned()))
    }

    fn is_reading_due(&self, newest: &ListedBackup) -> bool {
        let Some(interval) = self.schedule.verify_interval else { return false };
        let pause = match &self.unverified {
            Some(prefix) if *prefix == newest.prefix => interval.min(self.schedule.longest_pause()),
            None if newest.fault().is_none() => interval,
            Some(_) | None => Duration::ZERO,
        };
        self.read_at.is_none_or(|at| at.elapsed() >= pause)
    }

    fn record_reading(&mut self, backup: &ListedBackup, outcome: Result<(), ArchiveError>) {
        let backups = self.schedule.backups;
        self.read_at = Some(Instant::now());
        self.unverified = outcome.is_err().then(|| backup.prefix.clone());

        let Err(error) = outcome else {
            self.failed.clear();
            let now = unix_seconds(paxos_env::time::system_now());
            backups.meters.verified_seconds.store(now, Ordering::Relaxed);
            return backups.state.problems.clear(UNVERIFIED);
        };
        self.failed.insert(backup.prefix.clone());
        backups.meters.verify_failures.fetch_add(1, Ordering::Relaxed);
        let cause = format!("the newest backup cannot be read back: {error}");
        let remedy = "check the destination, and the older backups with `paxosctl verify --all`";
        backups.state.problems.report(Problem::warning(UNVERIFIED, cause, remedy).quoting_data());
    }
}
