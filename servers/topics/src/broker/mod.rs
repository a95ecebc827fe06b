//! One broker: a host with the metadata, and its share of the partitions.

mod balance;
mod controller;
mod in_sync;
mod lookup;
mod metrics;
mod peers;

use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use paxos::settings::Codec;
use paxos::types::cluster::ClusterId;
use paxos::{AppNode, HostService, Kinds, ServiceError, Settings};
use tokio::sync::{Semaphore, watch};

pub use self::balance::spread_leaders;
pub(crate) use self::in_sync::Lagging;
use self::lookup::Freshness;
pub use self::metrics::Traffic;
pub use self::peers::Address;
use crate::coordinator::{self, Coordinator};
use crate::metadata::{Metadata, Topics};
use crate::partition::{PartitionOptions, Partitions};

/// A batch of the log must hold the largest batch of records.
const LOG_BATCH_BYTES: usize = 2 << 20;
/// The most bytes of batches that are still queued after their requests have timed out.
const OVERDUE_BYTES_MAX: usize = 32 << 20;

/// The settings of a broker, besides those of its host.
#[derive(Clone, Debug)]
pub struct Options {
    /// The address that clients are told to connect to.
    pub address: Address,
    /// Whether a client's request for the metadata of a missing topic may create it.
    pub auto_create_topics: bool,
    /// The number of partitions of a topic that is created without one.
    pub default_partitions: i32,
    /// The most partitions in all topics together.
    pub partitions_max: usize,
    /// How long an empty consumer group keeps its offsets.
    pub offsets_retention: Duration,
    /// The settings of the local partitions.
    pub partitions: PartitionOptions,
}

/// A running broker. Cheap to clone. It runs until its [`Broker::host`] is shut down.
#[derive(Clone, Debug)]
pub struct Broker(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    options: Options,
    group_replicas: usize,
    zone: Option<String>,
    dir: PathBuf,
    overdue_memory: Arc<Semaphore>,
    metadata: AppNode<Metadata>,
    host: HostService,
    partitions: Partitions,
    coordinator: Coordinator,
    topics: watch::Sender<Arc<Topics>>,
    freshness: Mutex<Freshness>,
    traffic: Traffic,
}

impl Broker {
    /// Starts a broker, which founds or joins its cluster in the background.
    pub async fn open(mut settings: Settings, options: Options) -> Result<Self, ServiceError> {
        settings.application.get_or_insert_with(|| "topics".to_owned());
        settings.codec = Codec::Postcard;
        settings.config.batch_bytes_max = settings.config.batch_bytes_max.max(LOG_BATCH_BYTES);
        let group_replicas = settings.group_replicas;
        let zone = settings.zone.clone();
        let dir = settings.dir.clone().unwrap_or_default();

        let partitions = Partitions::new(options.partitions);
        let kinds = coordinator::register(partitions.register(Kinds::new()));
        let metadata = paxos::Opener::new(settings).kinds(kinds).app(Metadata::default()).await?;
        let host = metadata.host();
        host.gossip_leaders();

        let broker = Self(Arc::new(Inner {
            coordinator: Coordinator::new(host.clone(), options.offsets_retention),
            options,
            group_replicas,
            zone,
            dir: path::absolute(&dir).unwrap_or(dir),
            overdue_memory: Arc::new(Semaphore::new(OVERDUE_BYTES_MAX)),
            metadata,
            host,
            partitions,
            topics: watch::Sender::default(),
            freshness: Mutex::default(),
            traffic: Traffic::default(),
        }));
        broker.report_starting();
        broker.start_tasks();
        Ok(broker)
    }

    /// Returns the host, for its groups, health and shutdown.
    pub fn host(&self) -> &HostService {
        &self.0.host
    }

    /// Returns the local partitions.
    pub fn partitions(&self) -> &Partitions {
        &self.0.partitions
    }

    /// Returns the coordinator of consumer groups.
    pub fn coordinator(&self) -> &Coordinator {
        &self.0.coordinator
    }

    /// Returns the options that it was opened with.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// Returns the counters of its client port.
    pub(crate) fn traffic(&self) -> &Traffic {
        &self.0.traffic
    }

    /// Returns the cluster's id, once this broker is a member.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.0.metadata.cluster().map(|cluster| cluster.to_string())
    }

    /// Returns the cluster's id as a number, or 0 until this broker is a member.
    pub(crate) fn cluster_bits(&self) -> u128 {
        self.0.metadata.cluster().map_or(0, ClusterId::bits)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.0.dir
    }

    pub(crate) fn overdue_memory(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.overdue_memory)
    }

    /// Returns the number of replicas that a new partition gets.
    pub fn replicas(&self) -> usize {
        let hosts = self.host().hosts().map_or(1, |hosts| hosts.members().count());
        self.0.group_replicas.min(hosts)
    }

    fn start_tasks(&self) {
        self.spawn(self.clone().follow_metadata());
        self.spawn(self.clone().renew_lease());
        self.spawn(self.clone().keep_settling());
        self.spawn(self.clone().keep_reporting());
        self.spawn(self.clone().balance_leaders());
        self.spawn(coordinator::run(self.clone()));

        let broker = self.clone();
        let list = move || broker.clone().log_configs().boxed();
        self.spawn(self.partitions().clone().maintain(self.host().clone(), list));

        let broker = self.clone();
        self.0.metadata.while_leading(move |_| broker.clone().control());
    }

    /// Runs a task until the host stops.
    fn spawn(&self, task: impl Future + Send + 'static) {
        let host = self.host().clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = task => {}
                _ = host.stopped() => {}
            }
        });
    }
}
