//! The storage side of a host: one journal and two snapshot threads for all its groups.
//!
//! `queues` holds what each group has submitted, `journal` runs it on the storage, and `snapshots`
//! is the pool of snapshot threads. In a simulated process, tasks take the place of the threads.

mod journal;
mod queues;
mod signal;
mod snapshots;
#[cfg(test)]
mod tests;

use core::fmt;
use std::sync::Arc;

use paxos_core::ids::{ClusterId, GroupId, Incarnation, ReplicaId};
use paxos_core::port::{Format, SnapshotStore, Storage, StorageError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub(super) use self::journal::SharedJournal;
use self::snapshots::SnapshotPool;
use crate::base::clock::Clock;
use crate::low_level::host::error::HostError;
use crate::runtime::driver::{END_TIMEOUT, SnapshotInit};
use crate::runtime::mailbox::permits::Permits;
use crate::runtime::mailbox::{JobQueue, WorkerEvent};
use crate::runtime::snapshot::downloads::DownloadShare;
use crate::runtime::snapshot::rate_limit::SharedRate;
use crate::runtime::worker::journal::{Job, Journal, Recovery};
use crate::types::cluster::replica_ids::host_in;
use crate::types::error::StopReason;
use crate::types::metrics::Meters;
use crate::types::options::NodeOptions;

/// The number of groups that make a snapshot at once, that receive one, and that keep one open for
/// peers. Each uses a file descriptor, and may hold a copy of its state.
const SNAPSHOTS_MAX: usize = 32;
/// The number of groups that make a shallow snapshot at once. Each takes several rounds of the
/// drivers, and all groups may need one within seconds.
const SYNCS_MAX: usize = 128;

/// A recovered storage that many groups share. Clones are cheap.
///
/// The threads end on [`Store::close`], or when the last clone and group journal are dropped.
#[derive(Clone)]
pub(crate) struct Store(Arc<Inner>);

struct Inner {
    identity: Identity,
    journal: Arc<SharedJournal>,
    snapshots: SnapshotPool,
    send_rate: SharedRate,
    receive_rate: SharedRate,
    making: Permits,
    /// For shallow snapshots, which must not wait for full images.
    syncing: Permits,
    receiving: Permits,
    downloads: DownloadShare,
}

type Identity = (ClusterId, ReplicaId, Incarnation);

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("identity", &self.0.identity).finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.journal.close();
    }
}

impl Store {
    /// Recovers the storage and starts the threads.
    ///
    /// A storage names its owner only through its groups, so it must hold one. For the same reason
    /// the last group cannot be retired.
    pub(crate) async fn open(
        storage: Box<dyn Storage>,
        clock: Arc<dyn Clock>,
        meters: Arc<Meters>,
        options: &NodeOptions,
        log_bytes_max: u64,
    ) -> Result<Self, HostError> {
        let nonce = clock.seed() as u32;
        let snapshots = SnapshotPool::start(clock, options.snapshot_write_bytes_per_second)?;
        let making = Permits::new(SNAPSHOTS_MAX);
        let receiving = Permits::new(SNAPSHOTS_MAX);
        let permits = [making.clone(), receiving.clone()];
        let (journal, identity) =
            SharedJournal::start(storage, nonce, meters, log_bytes_max, permits).await?;
        Ok(Self(Arc::new(Inner {
            identity,
            journal,
            snapshots,
            send_rate: SharedRate::new(options.snapshot_send_bytes_per_second),
            receive_rate: SharedRate::new(options.snapshot_receive_bytes_per_second),
            making,
            syncing: Permits::new(SYNCS_MAX),
            downloads: DownloadShare::default(),
            receiving,
        })))
    }

    /// Returns the storage's owner, and the incarnation that all its groups share.
    pub(crate) fn identity(&self) -> Identity {
        self.0.identity
    }

    pub(super) fn journal(&self) -> Arc<SharedJournal> {
        Arc::clone(&self.0.journal)
    }

    /// Returns the groups that the storage holds, in ascending order.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.0.journal.queues().groups()
    }

    /// Returns the id of the replica that the storage holds of a group.
    pub(crate) fn replica_of(&self, group: GroupId) -> Option<ReplicaId> {
        self.0.journal.queues().replica_of(group)
    }

    /// Returns whether the snapshot threads still serve a group.
    pub(crate) fn has_snapshot_work(&self, group: GroupId) -> bool {
        self.0.snapshots.serves(group)
    }

    /// Returns whether an id is retired. The first call for an id that the storage does not hold
    /// blocks until the storage call in progress has returned.
    pub(crate) fn is_retired(&self, group: GroupId) -> bool {
        self.0.journal.is_retired(group)
    }

    /// Durably creates a group, unless it exists with the same member ids. Concurrent calls share
    /// one write. If the future is dropped, the group may still be created.
    pub(crate) async fn create(&self, format: Format) -> Result<(), HostError> {
        let (cluster, replica, _) = self.identity();
        if format.cluster != cluster || host_in(&format.membership, format.replica) != replica {
            return Err(refusal(format!(
                "cannot create {} for cluster {}, {}: this host is cluster {cluster}, {replica}",
                format.group, format.cluster, format.replica
            )));
        }

        if !format.membership.contains(format.replica) {
            return Err(HostError::NotAMember(format.group));
        }

        let (reply, result) = oneshot::channel();
        self.0.journal.submit(|queues| queues.request_creation(format, reply));
        result.await.unwrap_or(Err(HostError::Stopped))
    }

    /// Durably retires an id, after the writes that its group has queued. A node that still runs
    /// the group is stopped. If the future is dropped, the id may still be retired.
    pub(crate) async fn retire(&self, group: GroupId) -> Result<(), HostError> {
        let (reply, result) = oneshot::channel();
        self.0.journal.submit(|queues| queues.request_retirement(group, reply));
        result.await.unwrap_or(Err(HostError::Stopped))
    }

    /// Hands out a group's recovered state and its journal, once per process. `end` resolves when
    /// the journal has been dropped and its queued writes are done.
    #[expect(
        clippy::unused_async,
        clippy::unused_async_trait_impl,
        reason = "callers need not know that the state is at hand"
    )]
    pub(crate) async fn attach(
        &self,
        group: GroupId,
        done: mpsc::UnboundedSender<WorkerEvent>,
    ) -> Result<Recovery, HostError> {
        let (ended, end) = oneshot::channel();
        let attached = self.0.journal.queues().attach(group, done, ended);
        let stored = attached.map_err(|error| {
            let is_retired = matches!(error, HostError::UnknownGroup(_)) && self.is_retired(group);
            if is_retired { HostError::Retired(group) } else { error }
        })?;
        Ok(Recovery {
            journal: Journal::Shared(Box::new(GroupJournal { store: self.clone(), group })),
            groups: vec![stored.recovered],
            snapshots: stored.snapshots,
            weights: stored.weights,
            end: Some(end),
        })
    }

    /// Runs `work` between two rounds of the journal, while all groups wait. Blocks.
    #[cfg(feature = "service")]
    pub(crate) fn with_storage<T>(
        &self,
        work: impl FnOnce(&mut dyn Storage) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.0.journal.with_storage(work)
    }

    /// Lets a node attach to a group that was created through [`Store::with_storage`]. Blocks.
    #[cfg(feature = "service")]
    pub(crate) fn register(&self, group: paxos_core::port::Recovered) -> Result<(), StorageError> {
        self.0.journal.register(group)
    }

    /// Serves a group's snapshot jobs on the shared threads, within the host's limits. The
    /// result resolves when the group's driver has ended and `store` is dropped.
    pub(crate) fn start_snapshots(
        &self,
        store: Box<dyn SnapshotStore>,
        group: GroupId,
        done: mpsc::UnboundedSender<WorkerEvent>,
        init: &mut SnapshotInit,
    ) -> oneshot::Receiver<()> {
        init.make_permit = Some(self.0.making.handle(group, done.clone()));
        init.download_share = self.0.downloads.sibling();
        init.sync_permit = Some(self.0.syncing.handle(group, done.clone()));
        init.receive_permit = Some(self.0.receiving.handle(group, done.clone()));
        let (jobs, end) = self.0.snapshots.add(store, group, done, init.state_bytes.is_some());
        init.jobs_tx = Some(jobs);
        init.send_rate = Some(self.0.send_rate.clone());
        init.receive_rate = Some(self.0.receive_rate.clone());
        end
    }

    /// Resolves when the storage has failed, or with [`StopReason::Shutdown`] once it is closed.
    pub(crate) async fn failed(&self) -> StopReason {
        self.0.journal.ended().await
    }

    /// Finishes the queued writes, stops the groups that still run, and releases the storage. Gives
    /// up on a thread that is stuck.
    pub(crate) async fn close(&self) {
        let Inner { journal, snapshots, .. } = &*self.0;
        journal.close();
        snapshots.close();
        let ended = futures::future::join(journal.ended(), snapshots.ended());
        if timeout(END_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                replica = self.identity().1.number(),
                "a thread is stuck in a storage call"
            );
        }
    }
}

/// One group's end of the shared journal.
#[derive(Debug)]
struct GroupJournal {
    store: Store,
    group: GroupId,
}

impl JobQueue<Job> for GroupJournal {
    fn push(&self, job: Job) {
        self.store.0.journal.submit(|queues| queues.push(self.group, job));
    }
}

impl Drop for GroupJournal {
    fn drop(&mut self) {
        self.store.0.journal.submit(|queues| queues.detach(self.group));
    }
}

/// Returns the error for a request that the storage cannot serve, although it is healthy.
fn refusal(what: String) -> HostError {
    HostError::Storage(Arc::new(StorageError::Mismatch { what }))
}
