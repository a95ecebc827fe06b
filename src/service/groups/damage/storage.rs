//! Replaces the snapshots and log segments that their parity cannot repair, with new snapshots of the
//! running states.
//!
//! # Invariants
//!
//! - A damaged file is deleted only as an intact one is: when durable snapshots have made it obsolete.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use paxos_core::ids::GroupId;
use paxos_core::pacing::Backoff;
use paxos_core::port::StorageError;
use paxos_core::snapshot::SnapshotMeta;
use paxos_storage::scrub::{Outcome, Scrubber};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::RETRY_PAUSE_MIN;
use super::meters::Place;
use crate::base::blocking::spawn_blocking;
use crate::base::problem::Problem;
use crate::equal_states::visibility::Use;
use crate::low_level::node::access::NodeAccess;
use crate::runtime::mailbox::Control;
use crate::service::groups::Groups;
use crate::types::error::StopReason;

const STORAGE_DAMAGED: &str = "storage_damaged";
/// The longest pause between two attempts, and the longest wait for one group's snapshot.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A host's write-ahead log, with the files in it that are beyond repair.
pub(super) struct ScrubbedStorage<'a> {
    groups: &'a Groups,
    scrubber: Scrubber,
    lost: watch::Sender<BTreeMap<PathBuf, (Place, Outcome)>>,
}

impl<'a> ScrubbedStorage<'a> {
    pub(super) fn new(groups: &'a Groups, scrubber: Scrubber) -> Self {
        Self { groups, scrubber, lost: watch::Sender::default() }
    }

    /// Calls the scrubber between two rounds of the journal. If that poisons the log, the host stops.
    pub(super) async fn with_log<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Scrubber) -> Result<T, StorageError> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.groups.host.resources().store.clone();
        let scrubber = self.scrubber.clone();
        let result = spawn_blocking(move || store.with_storage(|_| work(&scrubber))).await?;

        result.map_err(Arc::new).map_err(|error| {
            if !matches!(*error, StorageError::Poisoned) {
                self.groups.hosts.fail(StopReason::Storage(Arc::clone(&error)));
            }
            io::Error::other(error)
        })
    }

    pub(super) fn note_lost(&self, place: Place, path: PathBuf, outcome: Outcome) {
        // Before the repair of the log can trim through this snapshot.
        if let Outcome::LostSnapshot(meta) = &outcome
            && let Some(node) = self.node(meta.group)
        {
            node.request(Control::SnapshotDamaged(Box::new(meta.clone())));
        }

        if self.lost.send_if_modified(|lost| lost.insert(path, (place, outcome)).is_none()) {
            self.groups.damage_meters.count_found(place);
            self.report();
        }
    }

    fn report(&self) {
        let problems = &self.groups.hosts.problems();
        let lost = self.lost.borrow();
        let Some(path) = lost.keys().next() else { return problems.clear(STORAGE_DAMAGED) };
        problems.report(Problem::unready(
            STORAGE_DAMAGED,
            format!("{} is damaged, and waits to be replaced by new snapshots", path.display()),
            "keep this node running, and check its disk; if this lasts, replace the node",
        ));
    }

    pub(super) async fn keep_replacing_lost_files(&self) -> ! {
        loop {
            // Cannot fail: `self` holds the sender.
            drop(self.lost.subscribe().wait_for(|lost| !lost.is_empty()).await);

            let mut backoff = Backoff::new(RETRY_PAUSE_MIN, PAUSE_MAX);
            while !self.lost.borrow().is_empty() {
                self.replace_lost_files().await;
                sleep(backoff.next_pause()).await;
            }
        }
    }

    async fn replace_lost_files(&self) {
        let lost = self.lost.borrow().clone();
        for (path, (place, outcome)) in lost {
            let is_replaced = match &outcome {
                Outcome::LostSegment(sequence) => self.free_segment(*sequence).await,
                Outcome::LostSnapshot(meta) => self.replace_snapshot(meta, path.clone()).await,
                Outcome::Repaired => Ok(true),
            };

            // An error means that the host is stopping.
            if is_replaced.unwrap_or(false) {
                self.lost.send_modify(|lost| drop(lost.remove(&path)));
                self.groups.damage_meters.count_repaired(place);
                self.report();
            }
        }
    }

    async fn free_segment(&self, sequence: u64) -> io::Result<bool> {
        let Some(groups) = self.with_log(move |log| log.free_segment(sequence)).await? else {
            return Ok(true);
        };

        for group in groups {
            if let Some(node) = self.make_snapshot(group).await {
                // The next attempt shows the outcome.
                let _trimmed = node.trim().await;
            }
        }
        Ok(false)
    }

    async fn replace_snapshot(&self, meta: &SnapshotMeta, image: PathBuf) -> io::Result<bool> {
        let group = meta.group;
        self.make_snapshot(group).await;

        let snapshots = self.with_log(Scrubber::snapshots).await?;
        Ok(!spawn_blocking(move || snapshots.is_newest(group, &image)).await?)
    }

    /// Returns the node if it has made one. A failure is a problem of that node.
    async fn make_snapshot(&self, group: GroupId) -> Option<NodeAccess> {
        let node = self.node(group).filter(|node| !node.refuses(Use::Export))?;
        timeout(PAUSE_MAX, node.make_snapshot()).await.ok()?.ok()?;
        Some(node)
    }

    fn node(&self, group: GroupId) -> Option<NodeAccess> {
        if group == GroupId::default() {
            return Some(self.groups.hosts.clone());
        }
        self.groups.running(group).map(|node| node.access())
    }
}
