//! The loads. Each marks the middle half of its requests for [`callgrind`].
//!
//! The nodes of `open` run on simulated time, with a simulated disk and network. Under valgrind, real
//! timers would take most of the instructions, and another number of them in each run.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use futures::future::try_join_all;
use paxos::app::Replicated;
use paxos::service::AppType;
use paxos::sim::run_script;
use paxos::storage::MemoryStorage;
use paxos::tables::{AnyTable, Table, TableApp, Transaction};
use paxos::types::codec::Encoded;
use paxos::{
    App, Batch, Cbor, ClusterId, CommandCodec, Config, Context, Format, Group, GroupId, Membership,
    MemoryNetwork, Node, Postcard, ReplicaId, Settings, StateMachine, TestCluster, async_trait,
};
use serde::{Deserialize, Serialize};

use crate::callgrind;
use crate::records::{self, DEFAULT_CACHE, Records, SMALL_CACHE, StoredRecords};

const BALANCES: Table<u64, u64> = Table::new("balances");
const ACCOUNTS: u64 = 1000;
/// Valgrind is slow.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    /// Empty commands on bare nodes in memory
    Bare,
    /// No nodes: encodes a `Vec<u8>` of 4 KiB, and decodes it three times
    Vector,
    /// Commands of an `App` on bare nodes in memory
    App,
    /// Commands of an `App` on nodes of `open`
    Open,
    /// The same through `connect`
    Remote,
    /// Commands that each replace a row of a table, on nodes of `open`
    Tables,
    /// Linearizable lookups in that table
    Lookups,
    /// The writes of `bench --app record --payload 256`, through `connect`
    Records,
    /// Those writes from local clients, with `--state tables`
    Rows,
    /// The same at scattered keys of a table that exceeds its cache
    Scattered,
}

#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) kind: Kind,
    pub(crate) clients: u64,
    /// The requests of each client.
    pub(crate) requests: u64,
}

impl Load {
    /// Returns the command line that runs this load.
    pub(crate) fn arguments(self) -> [String; 3] {
        let kind = self.kind.to_possible_value().expect("no kind is hidden");
        [self.clients.to_string(), self.requests.to_string(), kind.get_name().to_owned()]
    }

    pub(crate) fn counted_requests(self) -> u64 {
        self.clients * self.requests / 2
    }

    pub(crate) fn run(self) {
        match self.kind {
            Kind::Bare => block_on(self.run_bare()),
            Kind::Vector => block_on(self.run_vector()),
            Kind::App => block_on(self.run_app()),
            Kind::Open | Kind::Remote => run_script(0, None, Box::pin(self.run_open())),
            Kind::Tables | Kind::Lookups => run_script(0, None, Box::pin(self.run_tables())),
            Kind::Records => run_script(0, None, Box::pin(self.run_records())),
            Kind::Rows => {
                let load = self.run_rows::<DEFAULT_CACHE>(|number| number % records::ROWS);
                run_script(0, None, Box::pin(load));
            }
            Kind::Scattered => {
                let load = self.run_rows::<SMALL_CACHE>(records::scattered_key);
                run_script(0, None, Box::pin(load));
            }
        }
    }

    async fn run_bare(self) {
        let nodes = start_in_memory(|| Counter(0), Postcard).await;
        self.execute_at_leader(&nodes, |_| ()).await;
        assert_eq!(nodes[0].client().query(()).await, Ok(self.clients * self.requests));
    }

    async fn run_vector(self) {
        #[derive(Deserialize, PartialEq, Serialize)]
        enum Blob {
            Put(Vec<u8>),
        }

        self.run_clients(|numbers| async {
            let command = Blob::Put((0..4096_u32).map(|index| (index * 131) as u8).collect());
            for _ in numbers {
                let bytes = Cbor.encode(&command).expect("the command is valid");
                assert!(bytes.len() <= 4110, "{} bytes", bytes.len());
                for _ in 0..3 {
                    let copy: Blob =
                        Cbor.decode(Encoded::new(&bytes)).expect("it was just encoded");
                    assert!(copy == command);
                }
            }
        })
        .await;
    }

    async fn run_app(self) {
        let nodes = start_in_memory(|| Replicated::new(Ledger::default()), Cbor).await;
        self.execute_at_leader(&nodes, deposit).await;
    }

    async fn run_open(self) {
        let cluster = test_cluster();
        let nodes = cluster.start(Ledger::default).await.expect("new nodes start");
        let index = leader(nodes.iter().filter_map(|node| node.node())).await;

        if matches!(self.kind, Kind::Remote) {
            let client = Box::pin(paxos::connect::<Ledger>(cluster.settings(index))).await;
            let client = client.expect("the nodes run");
            self.deposit(&client.group()).await;
        } else {
            self.deposit(&nodes[index].group()).await;
        }
    }

    async fn run_tables(self) {
        let cluster = test_cluster();
        let nodes = cluster.start_tables::<StoredLedger>().await.expect("new nodes start");
        let index = leader(nodes.iter().filter_map(|node| node.node())).await;
        let group = nodes[index].group();
        if matches!(self.kind, Kind::Tables) {
            return self.deposit(&group).await;
        }

        let deposits = (0..ACCOUNTS).map(deposit).collect();
        group.execute_all(deposits).await.expect("there are no faults");
        self.run_clients(|numbers| {
            let group = group.clone();
            async move {
                for number in numbers {
                    let balance = group.read(move |view| view.get(BALANCES, &(number % ACCOUNTS)));
                    assert!(balance.await.expect("there are no faults").is_some());
                }
            }
        })
        .await;
    }

    async fn run_records(self) {
        let cluster = test_cluster();
        let nodes = cluster.start(Records::default).await.expect("new nodes start");
        let index = leader(nodes.iter().filter_map(|node| node.node())).await;

        let client = Box::pin(paxos::connect::<Records>(cluster.settings(index))).await;
        let client = client.expect("the nodes run");
        self.put(&client.group(), |number| number % 1000).await;
    }

    async fn run_rows<const CACHE: usize>(self, key: fn(u64) -> u64) {
        let cluster = test_cluster();
        let nodes = cluster.start_tables::<StoredRecords<CACHE>>().await.expect("new nodes start");
        let index = leader(nodes.iter().filter_map(|node| node.node())).await;
        let group = nodes[index].group();

        for first in (0..records::ROWS).step_by(500) {
            let puts = (first..first + 500).map(|key| records::put(key, 0)).collect();
            group.execute_all(puts).await.expect("there are no faults");
        }
        self.put(&group, key).await;
    }

    async fn put<A: AppType<Request = records::Command>>(
        self,
        group: &Group<A>,
        key: fn(u64) -> u64,
    ) {
        self.run_clients(|numbers| {
            let group = group.clone();
            async move {
                for number in numbers {
                    // `bench` boxes each call too.
                    let call = Box::pin(group.execute(records::put(key(number), number)));
                    call.await.expect("there are no faults");
                }
            }
        })
        .await;
    }

    async fn execute_at_leader<M: StateMachine>(
        self,
        nodes: &[Node<M>],
        command: fn(u64) -> M::Command,
    ) {
        let index = leader(nodes.iter()).await;
        self.run_clients(|numbers| {
            let client = nodes[index].client().with_timeout(TIMEOUT);
            async move {
                for number in numbers {
                    client.execute(command(number)).await.expect("there are no faults");
                }
            }
        })
        .await;
    }

    async fn deposit<A: AppType<Request = Entry>>(self, group: &Group<A>) {
        self.run_clients(|numbers| {
            let group = group.clone();
            async move {
                for number in numbers {
                    group.execute(deposit(number)).await.expect("there are no faults");
                }
            }
        })
        .await;
    }

    /// Runs each client in a task of its own.
    async fn run_clients<F>(self, client: impl Fn(RequestNumbers) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let first_mark = self.counted_requests() / 2;
        let numbers = RequestNumbers {
            next: Arc::default(),
            marks: [first_mark, first_mark + self.counted_requests()],
            remaining: self.requests,
        };

        let tasks = (0..self.clients).map(|_| tokio::spawn(client(numbers.clone())));
        try_join_all(tasks).await.expect("no client panics");
    }
}

/// Yields a number for each request of one client.
#[derive(Clone)]
struct RequestNumbers {
    /// Shared by all clients.
    next: Arc<AtomicU64>,
    /// The numbers at which counting begins and ends.
    marks: [u64; 2],
    remaining: u64,
}

impl Iterator for RequestNumbers {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.remaining = self.remaining.checked_sub(1)?;

        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if self.marks.contains(&number) {
            callgrind::mark();
        }
        Some(number)
    }
}

/// Counts commands.
struct Counter(u64);

#[async_trait]
impl StateMachine for Counter {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        self.0 += batch.commands.len() as u64;
        batch.commands
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[derive(Deserialize, Serialize)]
enum Entry {
    Deposit { account: u64, reference: String, amount: u64 },
}

fn deposit(number: u64) -> Entry {
    Entry::Deposit { account: number % ACCOUNTS, reference: "savings".to_owned(), amount: 100 }
}

#[derive(Default, Deserialize, Serialize)]
struct Ledger(u64);

impl App for Ledger {
    type Command = Entry;
    type Reply = u64;

    fn apply(&mut self, _: &Context, Entry::Deposit { amount, .. }: Entry) -> u64 {
        self.0 += amount;
        self.0
    }
}

struct StoredLedger;

impl TableApp for StoredLedger {
    type Command = Entry;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&BALANCES];

    fn apply(tx: &mut Transaction, _: &Context, entry: Entry) -> Result<(), ()> {
        let Entry::Deposit { account, amount, .. } = entry;
        let balance = tx.get(BALANCES, &account).unwrap_or(0);
        tx.insert(BALANCES, &account, &(balance + amount));
        Ok(())
    }
}

/// For bare nodes, which use the real clock. Long intervals keep the timers' share of the count small.
fn config() -> Config {
    Config {
        heartbeat_interval: Duration::from_secs(1),
        retransmit_interval: Duration::from_secs(1),
        election_timeout: Duration::from_secs(3),
        ..Config::default()
    }
}

fn block_on(load: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the runtime starts").block_on(load);
}

fn test_cluster() -> TestCluster {
    TestCluster::with_settings(3, Settings::default()).expect("the default settings are valid")
}

async fn start_in_memory<M: StateMachine>(
    machine: fn() -> M,
    codec: impl CommandCodec<M::Command> + Copy,
) -> Vec<Node<M>> {
    let ids = [1, 2, 3].map(ReplicaId::new);
    let membership = Membership::voters_only(ids).expect("three voters");
    let network = MemoryNetwork::new();

    let mut nodes = Vec::new();
    for replica in ids {
        let format = Format {
            cluster: ClusterId::new(1),
            group: GroupId::default(),
            replica,
            membership: membership.clone(),
        };
        let builder = Node::builder()
            .storage(MemoryStorage::formatted(format))
            .transport(network.transport(replica))
            .codec(codec)
            .config(config());
        nodes.push(builder.start(machine()).await.expect("a new node starts"));
    }
    nodes
}

/// Waits for a leader, and returns its index.
async fn leader<'a, M: StateMachine>(nodes: impl Iterator<Item = &'a Node<M>> + Clone) -> usize {
    let search = async {
        loop {
            if let Some(index) = nodes.clone().position(|node| node.watch().borrow().is_leader) {
                return index;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, search).await.expect("a node leads")
}
