//! Partitions: each is a replicated group whose state is a directory of segment files.
//!
//! docs/storage.md describes the formats, and why no acknowledged record is lost or reordered.

mod calls;
mod checksum;
mod command;
mod disk;
mod expiry;
mod files;
mod holdings;
mod image;
mod log;
mod machine;
mod manifest;
mod pipeline;
mod producers;
mod repair;
mod replica;
mod retention;
mod segment;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use paxos::types::cluster::{GroupId, ReplicaId};
use paxos::{HostService, Kinds, StateDir};
use tokio::sync::Semaphore;

pub use self::calls::timeline_end;
pub use self::command::{Append, Codec, Command, Reply, Rolling};
pub use self::disk::Disk;
use self::disk::Pool;
pub use self::expiry::Expiry;
pub use self::log::{Bounds, Log};
pub use self::machine::{Partition, View};
pub(crate) use self::pipeline::{Pipeline, Position};
pub use self::producers::PRODUCERS_MAX;
pub(crate) use self::replica::{Replica, follower_log, local_bytes};

/// The kind of a partition's group.
pub const KIND: &str = "partition";
/// The largest record batch, and the most bytes of batches in one command.
pub const BATCH_BYTES_MAX: usize = 2_000_000;

/// A partition starts an fsync whenever it has written this much.
const WRITE_BACK_BYTES: u64 = 8 << 20;
/// The most bytes of records in all Fetch responses that have not been sent yet.
const RESPONSE_MEMORY_BYTES: usize = 128 << 20;
/// The most partitions that retention wakes at once.
const EXPIRING_MAX: usize = 64;
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// The settings that a partition takes from its topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LogConfig {
    /// `retention.ms`, or `None` for no limit.
    pub retention_ms: Option<u64>,
    /// `retention.bytes`, or `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: u64,
    /// `max.message.bytes`, at most [`BATCH_BYTES_MAX`].
    pub batch_bytes_max: usize,
    /// Producers with lower ids may have written to a deleted topic of the same name, and so may
    /// start at any sequence number.
    pub inherited_producers_below: i64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            retention_ms: Some(WEEK_MS),
            retention_bytes: None,
            segment_bytes: 64 << 20,
            segment_ms: WEEK_MS,
            batch_bytes_max: 1_048_588,
            inherited_producers_below: 0,
        }
    }
}

/// The settings that all partitions of a broker share.
#[derive(Clone, Copy, Debug)]
pub struct PartitionOptions {
    /// The idle time after which a partition forgets an idempotent producer.
    pub producer_expiry: Duration,
    /// The time between two checks for expired records and producers.
    pub retention_interval: Duration,
    /// The number of segment files that are kept open.
    pub open_files_max: usize,
}

impl Default for PartitionOptions {
    fn default() -> Self {
        Self {
            producer_expiry: Duration::from_hours(24),
            retention_interval: Duration::from_secs(1),
            open_files_max: 128,
        }
    }
}

/// A broker's replicas of partitions, and the resources that they share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Partitions {
    options: PartitionOptions,
    /// The replicas that have led at some time.
    replicas: Arc<Mutex<BTreeMap<GroupId, Arc<Replica>>>>,
    /// The brokers that report a nearly full disk.
    pub(crate) low_disks: Arc<Mutex<Vec<ReplicaId>>>,
    pub(crate) disk: Arc<Disk>,
    /// Validates compressed batches, and so limits the memory for their decompressed records.
    pub(crate) decompression: Arc<Pool>,
    pub(crate) response_memory: Arc<Semaphore>,
}

impl Partitions {
    /// Creates the empty set. [`Partitions::register`] connects it to a host.
    pub fn new(options: PartitionOptions) -> Self {
        Self {
            options,
            replicas: Arc::default(),
            low_disks: Arc::default(),
            disk: Disk::new(options.open_files_max),
            decompression: Arc::new(Pool::new(4)),
            response_memory: Arc::new(Semaphore::new(RESPONSE_MEMORY_BYTES)),
        }
    }

    /// Adds the kind [`KIND`].
    pub fn register(&self, kinds: Kinds) -> Kinds {
        let disk = Arc::clone(&self.disk);
        let open = move |_, dir: &StateDir| Partition::open(dir, Arc::clone(&disk));
        kinds.on_disk_with(KIND, open, |builder| builder.codec(Codec)).internal(KIND)
    }

    /// Enforces retention and answers other brokers' calls, until the future is dropped.
    ///
    /// `configs` lists all partitions after a read barrier, because outdated settings could delete
    /// records that should be kept.
    pub(crate) async fn maintain(
        self,
        host: HostService,
        configs: impl Fn() -> BoxFuture<'static, Option<Vec<(GroupId, LogConfig)>>>,
    ) {
        calls::serve(host.clone());

        loop {
            tokio::time::sleep(self.options.retention_interval).await;
            self.release_stopped().await;
            let configs = configs().await.unwrap_or_default();
            let expire = |(group, config)| self.expire_if_due(&host, group, config);
            stream::iter(configs).for_each_concurrent(EXPIRING_MAX, expire).await;
        }
    }

    /// Closes the files of stopped replicas, which takes a while if the files were deleted.
    async fn release_stopped(&self) {
        let mut stopped = Vec::new();
        self.replicas.lock().retain(|_, replica| {
            let is_running = replica.is_running();
            if !is_running {
                stopped.push(Arc::clone(replica));
            }
            is_running
        });

        if !stopped.is_empty() {
            self.disk.syncs.run(move || drop(stopped)).await;
        }
    }

    /// Returns whether this broker and a majority of a partition's replicas have space for records.
    /// The space that is left must keep a quorum able to delete some.
    pub(crate) fn has_space(&self, host: &HostService, group: GroupId) -> bool {
        let low_disks = self.low_disks.lock().clone();
        let has_majority = |voters: &[ReplicaId]| {
            voters.iter().filter(|voter| !low_disks.contains(voter)).count() > voters.len() / 2
        };

        host.shortage().is_none()
            && (low_disks.is_empty()
                || host.placement(group).is_none_or(|placement| has_majority(&placement.voters)))
    }

    /// Returns this broker's replica of a partition, if that is the leader.
    pub(crate) async fn leader(&self, host: &HostService, group: GroupId) -> Option<Arc<Replica>> {
        let group = host.current_id(group);
        let known = self.replicas.lock().get(&group).cloned();
        if let Some(replica) = known.filter(|replica| replica.is_running()) {
            return replica.is_leader().then_some(replica);
        }
        if !host.leads(group) {
            return None;
        }

        // Concurrent callers must end up with the same queue.
        let attached = Arc::new(Box::pin(Replica::attach(host, group)).await?);
        let mut replicas = self.replicas.lock();
        let replica = replicas.entry(group).or_insert_with(|| Arc::clone(&attached));
        if !replica.is_running() {
            *replica = attached;
        }
        Some(Arc::clone(replica))
    }
}
