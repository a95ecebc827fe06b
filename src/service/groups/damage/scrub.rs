//! Reads the snapshots, the log and the state machines' files at a limited rate, to find damage while
//! intact copies exist.
//!
//! One task serves the whole host. It sends nothing to a replica whose files are intact, so an idle
//! group stays quiescent.

use core::time::Duration;
use std::io;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use paxos_core::ids::GroupId;
use paxos_storage::scrub::{Outcome, Scrubber, SnapshotScrubber, Step};
use tokio::time::{Instant, sleep};

use super::meters::Place;
use super::storage::ScrubbedStorage;
use crate::base::blocking::spawn_blocking;
use crate::base::problem::Problem;
use crate::service::groups::Groups;

/// The first pass begins this long after the start, so that a node that restarts often has one too.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// The least that a step counts for, which limits the rate of small reads.
const STEP_BYTES_MIN: u64 = 32 << 10;
/// The problem that lasts from a pass that had to leave something out until a complete one.
const SCRUB_FAILED: &str = "scrub_failed";

struct Scrub<'a> {
    groups: &'a Groups,
    storage: Option<ScrubbedStorage<'a>>,
}

pub(super) async fn run(groups: &Groups, scrubber: Option<Scrubber>) -> ! {
    let Some(interval) = groups.settings.scrub_interval else {
        core::future::pending::<!>().await;
    };
    sleep(interval.min(FIRST_DELAY)).await;

    let storage = scrubber.map(|scrubber| ScrubbedStorage::new(groups, scrubber));
    let scrub = Scrub { groups, storage };
    let Some(storage) = &scrub.storage else { scrub.repeat(interval).await };
    tokio::select! {
        never = scrub.repeat(interval) => never,
        never = storage.keep_replacing_lost_files() => never,
    }
}

impl Scrub<'_> {
    async fn repeat(&self, interval: Duration) -> ! {
        let meters = &self.groups.damage_meters;
        let problems = &self.groups.hosts.problems();
        loop {
            let began = Instant::now();
            match self.pass().await {
                Ok(()) => {
                    let now = paxos_env::time::system_now().duration_since(UNIX_EPOCH);
                    meters
                        .last_pass_seconds
                        .store(now.unwrap_or_default().as_secs(), Ordering::Relaxed);
                    meters.passes.fetch_add(1, Ordering::Relaxed);
                    problems.clear(SCRUB_FAILED);
                    sleep(interval.saturating_sub(began.elapsed())).await;
                }
                Err(_) if self.groups.is_closed() => core::future::pending::<!>().await,
                Err(error) => {
                    let cause = format!("the scrub cannot verify all files: {error}");
                    let remedy = "correct the cause; the scrub tries again by itself";
                    problems.report(Problem::warning(SCRUB_FAILED, cause, remedy).quoting_data());
                    sleep(interval.min(FIRST_DELAY)).await;
                }
            }
        }
    }

    /// Verifies all that it can, and returns the first error.
    async fn pass(&self) -> io::Result<()> {
        // Passes that restarts cut short must not all miss the same groups.
        let mut ids = self.groups.host.groups();
        let first = paxos_env::random::next_u64() as usize % ids.len().max(1);
        ids.rotate_left(first);

        // The snapshots go first, because the repair of a log relies on them.
        let mut result = Ok(());
        if let Some(storage) = &self.storage {
            let snapshots = storage.with_log(Scrubber::snapshots).await?;
            for group in &ids {
                result = result.and(self.verify_snapshot(&snapshots, *group).await);
            }
            result = result.and(self.verify_log(storage).await);
        }
        for group in ids {
            result = result.and(self.verify_state(group).await);
        }
        result
    }

    async fn verify_snapshot(
        &self,
        snapshots: &SnapshotScrubber,
        group: GroupId,
    ) -> io::Result<()> {
        let mut cursor = None;
        loop {
            let snapshots = snapshots.clone();
            let step = spawn_blocking(move || snapshots.step(group, cursor)).await?;
            cursor = self.finish_step(Place::Snapshot, step.map_err(io::Error::other)?).await;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn verify_log(&self, storage: &ScrubbedStorage<'_>) -> io::Result<()> {
        let mut cursor = None;
        loop {
            let step = storage.with_log(move |log| log.step(cursor)).await?;
            cursor = self.finish_step(Place::Log, step).await;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn verify_state(&self, group: GroupId) -> io::Result<()> {
        let Some(dir) = self.groups.state_dir(group) else { return Ok(()) };
        let mut next = Some(Vec::new());
        while let Some(cursor) = next.take()
            && let Some(step) = dir.with_files(move |files| files.scrub(&cursor)).await?
        {
            self.pause(step.bytes).await;
            next = step.next;
        }
        Ok(())
    }

    async fn finish_step<Cursor>(&self, place: Place, step: Step<Cursor>) -> Option<Cursor> {
        if let Some(((path, outcome), storage)) = step.damage.zip(self.storage.as_ref()) {
            if outcome == Outcome::Repaired {
                tracing::warn!(file = %path.display(), "the scrub repaired a file; check the device");
                self.groups.damage_meters.count_found(place);
                self.groups.damage_meters.count_repaired(place);
            } else {
                storage.note_lost(place, path, outcome);
            }
        }

        self.pause(step.bytes).await;
        step.next
    }

    async fn pause(&self, bytes: u64) {
        self.groups.damage_meters.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        let rate = self.groups.settings.scrub_bytes_per_second;
        sleep(Duration::from_micros(bytes.max(STEP_BYTES_MIN).saturating_mul(1_000_000) / rate))
            .await;
    }
}
