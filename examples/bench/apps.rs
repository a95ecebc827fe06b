//! In-process nodes of [`paxos::open`], for `--app`.

use std::error::Error;
use std::time::Duration;

use paxos::bench::{Answer, Caller};
use paxos::{AppNode, Node, Settings, TestCluster};
use paxos_benches::cluster::Plan;

use crate::client::Mix;
use crate::records::{Command, Record, Records};
use crate::runtime::OwnRuntime;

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

#[derive(Clone, Copy, Debug)]
pub(crate) struct AppPlan {
    pub(crate) commands: CommandType,
    /// The number of records in the state.
    pub(crate) entries: u64,
    pub(crate) forks: bool,
    pub(crate) has_load_runtime: bool,
    pub(crate) snapshot_interval: Option<Duration>,
}

impl AppPlan {
    fn command(&self, mix: &Mix, number: u64) -> Command {
        match self.commands {
            CommandType::Record => Command::Put {
                key: number % self.entries,
                record: Record::new(number, mix.payload.len()),
            },
            CommandType::Bytes => Command::Bytes(mix.payload.clone()),
            CommandType::Vec => Command::Vec(mix.payload.to_vec()),
        }
    }
}

pub(crate) struct Apps {
    plan: AppPlan,
    nodes: Vec<AppNode<Records>>,
    load_runtime: Option<OwnRuntime>,
    _cluster: TestCluster,
}

impl Apps {
    /// Starts the nodes with the environment's settings, and fills their state.
    pub(crate) async fn start(plan: &Plan, app: AppPlan) -> Result<Self, Box<dyn Error>> {
        let mut settings = Settings::default().with_env()?;
        settings.dir.clone_from(&plan.disk);
        settings.transport = plan.carrier.into_iter().collect();
        settings.node.snapshot_interval = app.snapshot_interval.or(settings.node.snapshot_interval);

        let cluster = TestCluster::with_settings(plan.replicas.into(), settings)?;
        let nodes = cluster.start(|| Records::new(app.forks)).await?;

        for first in (0..app.entries).step_by(FILL_STEP as usize) {
            let keys = first..app.entries.min(first + FILL_STEP);
            nodes[0].execute(Command::Fill { keys, record: Record::new(0, FILL_TEXT_LEN) }).await?;
        }
        for node in &nodes {
            node.read(|_| ()).await?;
        }

        let load_runtime = app.has_load_runtime.then(|| OwnRuntime::new(1)).transpose()?;
        Ok(Self { plan: app, nodes, load_runtime, _cluster: cluster })
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Node<impl paxos::StateMachine>> {
        self.nodes.iter().filter_map(|node| node.node())
    }

    /// Returns the index of the leader, and waits up to 30 s if there is an election.
    pub(crate) async fn leader(&self) -> Result<usize, &'static str> {
        for _ in 0..3000 {
            if let Some(index) = self.replicas().position(|node| node.watch().borrow().is_leader) {
                return Ok(index);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err("no node leads")
    }

    /// Returns a caller at the node with this index.
    pub(crate) fn caller(&self, index: usize, mix: &Mix) -> Caller {
        let caller = Caller::new(
            (self.nodes[index].clone(), self.plan, mix.clone()),
            |handle, number| async move {
                let (node, plan, mix) = &*handle;
                if mix.is_read(number) {
                    let key = number % plan.entries;
                    let read =
                        node.read_with(mix.consistency, move |records| records.get(key).cloned());
                    return read.await.map(|_| Answer::Reads(1));
                }

                if mix.together == 1 {
                    node.execute(plan.command(mix, number)).await?;
                } else {
                    node.execute_all(
                        (0..mix.together).map(|_| plan.command(mix, number)).collect(),
                    )
                    .await?;
                }
                Ok(Answer::Writes(mix.together as u32))
            },
        );

        match &self.load_runtime {
            Some(runtime) => caller.on(runtime.handle().clone()),
            None => caller,
        }
    }

    /// Shuts the nodes down. Fails if one had already stopped.
    pub(crate) async fn stop(self) -> Result<(), String> {
        let shutdowns = self.nodes.iter().map(|node| node.shutdown());
        let stopped = futures::future::try_join_all(shutdowns).await;
        stopped.map(drop).map_err(|error| format!("a node stopped: {error}"))
    }
}
