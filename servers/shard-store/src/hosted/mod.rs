//! The store on a real host.

mod backup;
mod clock;
mod machine;
mod monitor;
mod network;
mod recovered;

use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{join_all, join4};
use parking_lot::Mutex;
use paxos::low_level::host::Host;
use paxos::operations::status::Problem;
use paxos::settings::Codec;
use paxos::sharding::clocks::ClockFault;
use paxos::sharding::placement::ShardMap;
use paxos::{HostService, Kinds, ServiceError, Settings};
use tokio::time::sleep;

use self::clock::Clock;
use self::machine::{Machine, Machines};
pub use self::network::Network;
use self::network::WholeMap;
use crate::environment::Environment as _;
use crate::handover::{Layout, Placer};
use crate::key;
use crate::overview::{self, Overview};
use crate::store::Store;
use crate::vitals::Vitals;

const MAP_KIND: &str = "shard-map";
const SHARD_KIND: &str = "shard";
/// The cluster's level from which a read of one shard needs no command. Rule K10.
const CURRENT_READS: u32 = 1;
/// The level from which a transaction can lock a span. Rule K15.
const SPAN_LOCKS: u32 = 2;
/// How often a host tries to create the map, and compares clocks and publishes its load.
const CREATE_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The problems that every start has are logged only after this time.
const START_TIME: Duration = Duration::from_secs(30);

/// The settings of the store, besides those of its host.
#[derive(Clone, Debug)]
pub struct Options {
    /// The largest error of this host's clock.
    pub clock_bound: Duration,
    /// The number of shards in a new cluster.
    pub shards: u16,
    /// A shard is split when its keys and newest values exceed this size.
    pub split_bytes: usize,
    /// Whether to refuse requests while this host's clock disagrees with the others'.
    pub guards_clock: bool,
    /// Added to this host's clock, for tests.
    pub clock_offset_millis: i64,
}

impl Options {
    /// Returns the defaults: 16 shards, split at 16 MiB, with the clock guard on.
    pub fn new(clock_bound: Duration) -> Self {
        Self {
            clock_bound,
            shards: 16,
            split_bytes: 16 << 20,
            guards_clock: true,
            clock_offset_millis: 0,
        }
    }
}

/// One running host of the store. Cheap to clone. It runs until its [`Hosted::service`] is shut down.
#[derive(Clone, Debug)]
pub struct Hosted {
    store: Store<Network>,
    vitals: Arc<Mutex<Vitals>>,
}

impl Hosted {
    /// Starts a host, which founds or joins its cluster in the background.
    pub async fn open(mut settings: Settings, options: Options) -> Result<Self, ServiceError> {
        settings.application.get_or_insert_with(|| "shard-store".to_owned());
        settings.codec = Codec::Postcard;

        let machines = Machines::default();
        let registry = machines.clone();
        let kinds = Kinds::new()
            .level(SPAN_LOCKS)
            .dumped()
            .app(MAP_KIND, |_| ShardMap::default())
            .queries::<ShardMap, WholeMap>()
            .internal(MAP_KIND)
            .machine(SHARD_KIND, move |group| registry.create(group))
            .machine_queries::<Machine>()
            .internal(SHARD_KIND);

        let dir = settings.dir.clone();
        let service = paxos::Opener::new(settings).kinds(kinds).host().await?;
        service.gossip_leaders();
        let store = Store::new(Network::new(service.clone(), Clock::new(&options), machines));
        let server = store.clone();
        service.serve_calls(move |_, request| {
            core::future::ready(server.environment().serve(&request)).boxed()
        });
        let hosted = Self { store, vitals: Arc::default() };
        service.serve_dumps(hosted.clone());
        hosted.report_problems();
        let boundaries = key::even_boundaries(options.shards);
        let work = hosted.clone().work(Layout { boundaries, split_bytes: options.split_bytes });
        let adopting = hosted.clone().adopt_recovered_shards();
        let monitored = hosted.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                () = monitored.monitor(dir) => {}
                () = adopting => {}
                _ = service.stopped() => {}
            }
        });
        Ok(hosted)
    }

    /// Waits until this host has caught up, the first shards exist and its clock agrees with the others'.
    pub async fn ready(&self) -> Result<(), ServiceError> {
        self.service().ready().await
    }

    /// Returns the gateway for this host's clients.
    pub fn store(&self) -> &Store<Network> {
        &self.store
    }

    /// Returns the host, for its health, metrics and shutdown.
    pub fn service(&self) -> &HostService {
        &self.store.environment().service
    }

    /// Returns the state of the cluster, from this host's copy of the map and from gossip.
    pub fn overview(&self) -> Overview {
        Overview::collect(self.service(), &self.store.map())
    }

    async fn work(self, layout: Layout) {
        let network = self.store.environment();
        let report = async {
            loop {
                self.follow_skips();
                self.report_problems();
                self.report_shards_ahead();
                let is_draining = self.service().host().is_some_and(Host::is_draining);
                let vitals = self.vitals.lock().clone();
                self.service().publish_load(overview::load(&self.store, is_draining, &vitals));
                sleep(REPORT_INTERVAL).await;
            }
        };

        let place = async {
            while network.create_map().await.is_err() {
                sleep(CREATE_INTERVAL).await;
            }
            Placer::run(self.store.clone(), layout).await;
        };
        join4(report, place, self.guard_clock(), self.store.clone().maintain()).await;
    }

    /// Keeps the host unready while the store refuses requests.
    fn report_problems(&self) {
        let problems = self.service().problems();
        let map = self.store.map();
        let has_shards = map.version() > 0 && map.plans().all(|plan| plan.source.is_some());

        let is_starting = self.store.environment().elapsed() < START_TIME;
        let report = |problem, is_expected| {
            if is_expected { problems.report_expected(problem) } else { problems.report(problem) }
        };

        match self.store.environment().checked_now() {
            Ok(_) => problems.clear("clock_fault"),
            // Every host starts like this.
            Err(ClockFault::Unchecked) if !has_shards => {}
            Err(fault) => {
                let cause = format!("refusing requests: {fault}");
                let remedy = "check time synchronization and --clock-bound on every host";
                let is_expected = is_starting && matches!(fault, ClockFault::Unchecked);
                report(Problem::unready("clock_fault", cause, remedy), is_expected);
            }
        }

        if has_shards {
            problems.clear("no_shard_map");
        } else {
            let cause = "this host is starting and has no map of the shards yet";
            let remedy = "if it lasts, check that a majority of the hosts is up";
            report(Problem::unready("no_shard_map", cause, remedy), is_starting);
        }
    }

    async fn guard_clock(&self) {
        let network = self.store.environment();
        loop {
            if let Some((hosts, own)) = self.service().hosts().zip(self.service().id()) {
                let peers: Vec<_> =
                    hosts.members().map(|host| host.id).filter(|id| *id != own).collect();
                let start = (network.elapsed(), network.clock.date());
                let asked: Vec<_> = peers.iter().map(|peer| network.read_clock(*peer)).collect();
                network.clock.compare(start, &join_all(asked).await);
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}
