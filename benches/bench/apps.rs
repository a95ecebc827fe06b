//! Nodes of [`paxos::open`], for `--app`: in this process, or each in its own.

use std::error::Error;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use bench_keys::Keys;
use futures::future::try_join_all;
use paxos::app::Query;
use paxos::bench::{Answer, Bench, Caller};
use paxos::low_level::node::Node;
use paxos::service::{AppType, GroupError};
use paxos::tables::{Tables, Watch};
use paxos::types::cluster::GroupId;
use paxos::types::metrics::Metrics;
use paxos::{AppNode, Group, Settings, TestCluster, async_trait};
use paxos_benches::cluster::Plan;
use tokio::sync::Mutex;

use crate::client::Mix;
use crate::consumers::{Consumers, watcher};
use crate::records::{
    Command, Get, IndexedRecords, RECORDS, Record, Records, StoredRecords, WatchedRecords,
};
use crate::runtime::OwnRuntime;
use crate::transports::Transport;

/// The records that one command adds to the initial state.
const FILL_STEP: u64 = 10_000;
/// The length of their text.
const FILL_TEXT_LEN: usize = 40;

/// The type of the commands.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum CommandType {
    /// A struct with the payload as text, which is stored in a map
    Record,
    /// The payload as `Bytes`
    Bytes,
    /// The payload as `Vec<u8>`
    Vec,
}

/// Where the app keeps its records.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum StateType {
    /// Standard hash maps
    Hash,
    /// A persistent map of the crate rpds, which always forks
    Rpds,
    /// A table on disk, through `paxos::tables`
    Tables,
    /// That table with two indexes, which each write changes
    Indexed,
    /// That table as a queue: each write removes the first row, and adds a last one
    Queue,
    /// That table, which --consumers watch in place of the feed
    Watched,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct AppPlan {
    pub(crate) commands: CommandType,
    pub(crate) state: StateType,
    pub(crate) transport: Transport,
    /// The number of records in the state.
    pub(crate) entries: u64,
    pub(crate) keys: Keys,
    pub(crate) forks: bool,
    pub(crate) has_load_runtime: bool,
    pub(crate) snapshot_interval: Option<Duration>,
    pub(crate) queue_delay_max: Option<Duration>,
    pub(crate) command_micros: u32,
    pub(crate) query_micros: u32,
}

impl AppPlan {
    /// Returns the empty state, unless that is on disk.
    fn records(&self) -> Option<Records> {
        match self.state {
            StateType::Hash => Some(Records::new(self.forks)),
            StateType::Rpds => Some(Records::persistent()),
            StateType::Tables | StateType::Indexed | StateType::Queue | StateType::Watched => None,
        }
    }

    /// Returns the command at `position` in call `number`.
    fn command(&self, mix: &Mix, number: u64, position: usize) -> Command {
        match self.commands {
            CommandType::Record if self.state == StateType::Queue => {
                Command::Enqueue(Record::new(number, mix.payload.len()))
            }
            CommandType::Record => {
                let key = self.keys.key(number, position, self.entries);
                let record = Record::new(number, mix.payload.len());
                match self.command_micros {
                    0 => Command::Put { key, record },
                    micros => Command::SlowPut { key, record, micros },
                }
            }
            CommandType::Bytes => Command::Bytes(mix.payload.clone()),
            CommandType::Vec => Command::Vec(mix.payload.to_vec()),
        }
    }
}

/// Running nodes, whatever the type of their app.
#[async_trait(?Send)]
pub(crate) trait Apps {
    fn count(&self) -> usize;
    /// Returns the index of the leader, and waits up to 30 s if there is an election.
    async fn leader(&self) -> Result<usize, &'static str>;
    /// Returns a caller at the node with this index.
    fn caller(&self, index: usize, mix: &Mix) -> Caller;
    /// Returns a caller with a new connection of [`paxos::connect`].
    async fn connect(&self, mix: &Mix) -> Result<Caller, String>;
    /// Returns callers that each wait for the next news of their own feed or watch.
    /// They share `links` remote connections, or else use all nodes.
    async fn consumers(
        &self,
        consumers: Consumers,
        links: Option<usize>,
    ) -> Result<Vec<Caller>, Box<dyn Error>>;
    fn watch(&self, bench: Bench) -> Bench;
    fn metrics(&self, index: usize) -> Option<Metrics>;
    /// Shuts the nodes down. Fails if one had already stopped.
    async fn stop(&self) -> Result<(), String>;
}

/// Prepares a cluster with the environment's settings.
pub(crate) fn cluster(plan: &Plan, app: AppPlan) -> Result<TestCluster, Box<dyn Error>> {
    let mut settings = app.transport.add_to(Settings::default().with_env()?);
    settings.dir.clone_from(&plan.disk);
    settings.node.snapshot_interval = app.snapshot_interval.or(settings.node.snapshot_interval);
    settings.queue_delay_max = app.queue_delay_max.or(settings.queue_delay_max);
    Ok(TestCluster::with_settings(plan.replicas.into(), settings)?)
}

/// Starts the nodes, and fills their state.
pub(crate) async fn start(plan: &Plan, app: AppPlan) -> Result<Box<dyn Apps>, Box<dyn Error>> {
    let cluster = cluster(plan, app)?;
    if app.state == StateType::Indexed {
        let nodes = cluster.start_tables::<IndexedRecords>().await?;
        return Ok(Box::new(Nodes::fill(app, cluster.settings(0), Some(cluster), nodes).await?));
    }
    if app.state == StateType::Watched {
        let nodes = cluster.start_tables::<WatchedRecords>().await?;
        let nodes = Nodes::fill(app, cluster.settings(0), Some(cluster), nodes).await?;
        return Ok(Box::new(nodes.with_watches()));
    }
    let Some(records) = app.records() else {
        let nodes = cluster.start_tables::<StoredRecords>().await?;
        return Ok(Box::new(Nodes::fill(app, cluster.settings(0), Some(cluster), nodes).await?));
    };
    let nodes = cluster.start(|| records.clone()).await?;
    Ok(Box::new(Nodes::fill(app, cluster.settings(0), Some(cluster), nodes).await?))
}

/// Runs one node with the environment's settings, until a signal.
pub(crate) fn serve(app: AppPlan) -> ExitCode {
    paxos::process::run(async |process| {
        if app.state == StateType::Indexed {
            let node = paxos::open_tables::<IndexedRecords>(process.settings()).await?;
            node.serve_queries::<Get>();
            return Ok(node.host());
        }
        if app.state == StateType::Watched {
            let node = paxos::open_tables::<WatchedRecords>(process.settings()).await?;
            node.serve_queries::<Get>();
            return Ok(node.host());
        }
        let Some(records) = app.records() else {
            let node = paxos::open_tables::<StoredRecords>(process.settings()).await?;
            node.serve_queries::<Get>();
            return Ok(node.host());
        };

        let node = paxos::open(process.settings(), records).await?;
        node.serve_queries::<Get>();
        Ok(node.host())
    })
}

/// Connects to the nodes of [`serve`], and fills their state.
pub(crate) async fn connect(
    settings: Settings,
    app: AppPlan,
) -> Result<Box<dyn Apps>, Box<dyn Error>> {
    if app.state == StateType::Indexed {
        let nodes = Nodes::<Tables<IndexedRecords>>::fill(app, settings, None, Vec::new());
        return Ok(Box::new(nodes.await?));
    }
    if app.state == StateType::Watched {
        let nodes = Nodes::<Tables<WatchedRecords>>::fill(app, settings, None, Vec::new());
        return Ok(Box::new(nodes.await?.with_watches()));
    }
    if matches!(app.state, StateType::Tables | StateType::Queue) {
        let nodes = Nodes::<Tables<StoredRecords>>::fill(app, settings, None, Vec::new());
        return Ok(Box::new(nodes.await?));
    }
    Ok(Box::new(Nodes::<Records>::fill(app, settings, None, Vec::new()).await?))
}

/// Unlike `paxos::connect`, this checks the type that the nodes run.
async fn remote_group<A: AppType>(settings: Settings) -> Result<Group<A>, Box<dyn Error>> {
    let client = paxos::connect_host(settings).await?;
    match client.group::<A>(GroupId::default()).await {
        Err(GroupError::Refused(reason)) => {
            let remedy = "give the nodes and the client the same state, such as --state tables";
            Err(format!("{remedy} ({reason})").into())
        }
        group => Ok(group?),
    }
}

/// Puts a record at each key.
pub(crate) async fn fill<A: AppType<Request = Command>>(
    group: &Group<A>,
    entries: u64,
) -> Result<(), Box<dyn Error>> {
    for first in (0..entries).step_by(FILL_STEP as usize) {
        let keys = first..entries.min(first + FILL_STEP);
        group.execute(Command::Fill { keys, record: Record::new(0, FILL_TEXT_LEN) }).await?;
    }
    Ok(())
}

/// Returns a caller whose reads are queries if it is remote, and closures otherwise.
pub(crate) fn caller<A: AppType<Request = Command>>(
    group: Group<A>,
    plan: AppPlan,
    mix: &Mix,
    is_remote: bool,
) -> Caller
where
    Get: Query<A::State, Answer = Option<Record>>,
{
    Caller::new((group, plan, mix.clone()), move |handle, number| async move {
        let (group, plan, mix) = &*handle;
        if mix.is_read(number) {
            let key = plan.keys.key(number, 0, plan.entries);
            let get = Get::new(key, plan.query_micros);
            let record = if is_remote {
                // Boxed, so that the future of a local call stays small.
                Box::pin(group.query_with(mix.consistency, get)).await
            } else {
                group.read_with(mix.consistency, move |state| get.answer(state)).await
            };
            record?.ok_or("the key has no record")?;
            return Ok::<_, Box<dyn Error + Send + Sync>>(Answer::Reads(1));
        }

        let is_undone = if mix.together == 1 {
            A::is_undone(&group.execute(plan.command(mix, number, 0)).await?)
        } else {
            let commands = (0..mix.together).map(|at| plan.command(mix, number, at)).collect();
            group.execute_all(commands).await?.iter().any(A::is_undone)
        };
        if is_undone {
            return Err("the tables refused a command".into());
        }
        Ok(Answer::Writes(mix.together as u32))
    })
}

type BeginWatch<A> = fn(&Group<A>, Range<u64>) -> Watch<u64, Record>;

struct Nodes<A: AppType> {
    plan: AppPlan,
    /// Empty if the nodes run elsewhere.
    handles: Vec<AppNode<A>>,
    load_runtime: Option<OwnRuntime>,
    client_settings: Settings,
    /// Present if the records may be watched.
    begin_watch: Option<BeginWatch<A>>,
    _cluster: Option<TestCluster>,
}

impl Nodes<Tables<WatchedRecords>> {
    fn with_watches(self) -> Self {
        Self { begin_watch: Some(|group, keys| group.watch(RECORDS, keys)), ..self }
    }
}

impl<A: AppType<Request = Command>> Nodes<A>
where
    Get: Query<A::State, Answer = Option<Record>>,
{
    async fn fill(
        plan: AppPlan,
        client_settings: Settings,
        cluster: Option<TestCluster>,
        handles: Vec<AppNode<A>>,
    ) -> Result<Self, Box<dyn Error>> {
        let group = match handles.first() {
            Some(node) => node.group(),
            None => Box::pin(remote_group(client_settings.clone())).await?,
        };
        fill(&group, plan.entries).await?;

        for node in &handles {
            node.serve_queries::<Get>();
            node.read(|_| ()).await?;
        }

        let load_runtime = plan.has_load_runtime.then(|| OwnRuntime::new(1)).transpose()?;
        Ok(Self {
            plan,
            handles,
            load_runtime,
            client_settings,
            begin_watch: None,
            _cluster: cluster,
        })
    }

    fn replicas(&self) -> impl Iterator<Item = &Node<A::Machine>> {
        self.handles.iter().filter_map(|node| node.node())
    }

    fn caller_of(&self, group: Group<A>, mix: &Mix, is_remote: bool) -> Caller {
        let caller = caller(group, self.plan, mix, is_remote);
        match &self.load_runtime {
            Some(runtime) => caller.on(runtime.handle().clone()),
            None => caller,
        }
    }
}

#[async_trait(?Send)]
impl<A: AppType<Request = Command>> Apps for Nodes<A>
where
    Get: Query<A::State, Answer = Option<Record>>,
{
    fn count(&self) -> usize {
        self.handles.len()
    }

    async fn leader(&self) -> Result<usize, &'static str> {
        for _ in 0..3000 {
            if let Some(index) = self.replicas().position(|node| node.watch().borrow().is_leader) {
                return Ok(index);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err("no node leads")
    }

    fn caller(&self, index: usize, mix: &Mix) -> Caller {
        self.caller_of(self.handles[index].group(), mix, false)
    }

    async fn connect(&self, mix: &Mix) -> Result<Caller, String> {
        let client = paxos::connect::<A>(self.client_settings.clone()).await;
        Ok(self.caller_of(client.map_err(|error| error.to_string())?.group(), mix, true))
    }

    async fn consumers(
        &self,
        consumers: Consumers,
        links: Option<usize>,
    ) -> Result<Vec<Caller>, Box<dyn Error>> {
        let mut clients = Vec::new();
        for _ in 0..links.unwrap_or(0) {
            clients.push(paxos::connect::<A>(self.client_settings.clone()).await?);
        }
        if let Some(begin_watch) = self.begin_watch {
            let watchers = consumers.keys(self.plan.entries).enumerate().map(|(index, keys)| {
                let group = match links {
                    Some(links) => clients[index % links].group(),
                    None => self.handles[index % self.handles.len()].group(),
                };
                watcher(begin_watch(&group, keys))
            });
            return try_join_all(watchers).await;
        }

        for node in &self.handles {
            node.serve_feed(Some);
        }

        let mut callers = Vec::new();
        for index in 0..consumers.count {
            let feed = match links {
                Some(links) => clients[index % links].feed::<Command>().await?,
                None => self.handles[index % self.handles.len()].commands().await?,
            };
            callers.push(Caller::new(Mutex::new(feed), |feed, _| async move {
                feed.lock().await.next().await.map(|_| Answer::Reads(1))
            }));
        }
        Ok(callers)
    }

    fn watch(&self, bench: Bench) -> Bench {
        self.replicas().map(Some).fold(bench, Bench::watch)
    }

    fn metrics(&self, index: usize) -> Option<Metrics> {
        self.handles[index].node().map(Node::metrics)
    }

    async fn stop(&self) -> Result<(), String> {
        let shutdowns = self.handles.iter().map(|node| node.shutdown());
        let stopped = try_join_all(shutdowns).await;
        stopped.map(drop).map_err(|error| format!("a node stopped: {error}"))
    }
}
