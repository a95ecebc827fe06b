//! Counts the instructions that whole nodes spend on a command, from `Client::execute` to its reply.
//!
//! ```text
//! cargo run --release --example host_instructions
//! ```
//!
//! Valgrind counts while clients of the leader send empty commands to three in-memory nodes, all on
//! one thread. Exits with 1 if a limit is exceeded, or valgrind is missing.
//! With the arguments `CLIENTS COMMANDS`, runs that load once, for a profiler. A third argument sends
//! deposits to an `App` instead: `app` on in-memory nodes, `open` on nodes with logs and QUIC. With
//! `vector`, it only encodes a command with a `Vec<u8>` of 4 KiB, and decodes it for three nodes.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

use std::env;
use std::net::UdpSocket;
use std::process::{Command, ExitCode};
use std::time::Duration;

use paxos::app::Replicated;
use paxos::codec::Encoded;
use paxos::storage::MemoryStorage;
use paxos::{
    App, Batch, Cbor, ClusterId, CommandCodec, Config, Context, Format, GroupId, Membership,
    MemoryNetwork, Node, Postcard, ReplicaId, Secret, Settings, StateMachine, async_trait,
};
use serde::{Deserialize, Serialize};

/// Clients, commands per client, and the instruction limit per command over all three nodes. Each
/// limit is 5 % above the count of release 0.1.3 on x86-64 in the gate's build. That build does not
/// optimise tokio and sets `tokio_unstable`, so a release build counts far less. Lower a limit
/// after an optimisation.
const LOADS: [(u64, u64, u64); 2] = [(1, 1000, 114_800), (1024, 20, 8040)];

/// The instruction limit for encoding and decoding the command of `vector`.
const VECTOR_LIMIT: u64 = 400_000;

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

#[derive(Default, Deserialize, Serialize)]
struct Ledger(u64);

#[derive(Deserialize, Serialize)]
enum Entry {
    Deposit { account: String, amount: u64 },
}

impl App for Ledger {
    type Command = Entry;
    type Reply = u64;

    fn apply(&mut self, _: &Context, Entry::Deposit { amount, .. }: Entry) -> u64 {
        self.0 += amount;
        self.0
    }
}

fn deposit() -> Entry {
    Entry::Deposit { account: "savings".to_owned(), amount: 100 }
}

fn main() -> ExitCode {
    let mut numbers = env::args().skip(1).map(|word| word.parse().expect("expected a number"));
    if let (Some(clients), Some(commands)) = (numbers.next(), numbers.next()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the runtime starts");
        match env::args().nth(3).as_deref() {
            None => runtime.block_on(run_counter(clients, commands)),
            Some("app") => runtime.block_on(run_app(clients, commands)),
            Some("open") => runtime.block_on(run_open(clients, commands)),
            Some("vector") => run_vector(commands),
            Some(other) => panic!("expected `app`, `open` or `vector`, not {other:?}"),
        }
        return ExitCode::SUCCESS;
    }
    let mut is_within = true;
    let loads = LOADS.map(|load| (None, load));
    for (mode, (clients, commands, limit)) in
        loads.into_iter().chain([(Some("vector"), (1, 100, VECTOR_LIMIT))])
    {
        // Subtracting two runs cancels the start-up cost.
        let counts = [commands, 2 * commands].map(|commands| count(clients, commands, mode));
        let [Some(once), Some(twice)] = counts else {
            println!("valgrind is not installed: nothing was counted");
            return ExitCode::FAILURE;
        };
        let each = (twice - once) / (clients * commands);
        let name = mode.map_or_else(|| format!("{clients} clients"), str::to_owned);
        println!("{name:>13}: {each:>6} instructions per command, limit {limit}");
        is_within &= each <= limit;
    }
    if is_within {
        return ExitCode::SUCCESS;
    }
    eprintln!(
        "the node exceeds its instruction limit; docs/performance.md explains how to profile it"
    );
    ExitCode::FAILURE
}

fn run_vector(commands: u64) {
    #[derive(Deserialize, PartialEq, Serialize)]
    enum Blob {
        Put(Vec<u8>),
    }

    let command = Blob::Put((0..4096_u32).map(|index| (index * 131) as u8).collect());
    for _ in 0..commands {
        let bytes = Cbor.encode(&command).expect("the command is valid");
        assert!(bytes.len() <= 4110, "{} bytes", bytes.len());
        for _ in 0..3 {
            let copy: Blob = Cbor.decode(Encoded::new(&bytes)).expect("it was just encoded");
            assert!(copy == command);
        }
    }
}

async fn run_counter(clients: u64, commands: u64) {
    let nodes = start(|| Counter(0), Postcard).await;
    run(nodes.iter().collect(), clients, commands, || ()).await;
    assert_eq!(nodes[0].client().query(()).await, Ok(clients * commands));
}

async fn run_app(clients: u64, commands: u64) {
    let nodes = start(|| Replicated::new(Ledger::default()), Cbor).await;
    run(nodes.iter().collect(), clients, commands, deposit).await;
}

async fn run_open(clients: u64, commands: u64) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").expect("a free port"));
    let peers = sockets.map(|socket| socket.local_addr().expect("it is bound").to_string());
    let secret = Secret::generate();

    let mut services = Vec::new();
    for peer in &peers {
        let mut settings =
            Settings::new(dir.path().join(peer), &peers, secret.clone()).listen(peer);
        settings.config = config();
        services.push(paxos::open(settings, Ledger::default()).await.expect("a new node starts"));
    }
    for service in &services {
        service.ready().await.expect("there are no faults");
    }

    let nodes = services.iter().filter_map(|service| service.node()).collect();
    run(nodes, clients, commands, deposit).await;
}

/// Has each of `clients` clients execute `commands` commands, one at a time.
async fn run<M: StateMachine>(
    nodes: Vec<&Node<M>>,
    clients: u64,
    commands: u64,
    command: fn() -> M::Command,
) {
    let leader = loop {
        if let Some(leader) = nodes.iter().find(|node| node.watch().borrow().is_leader) {
            break leader;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let spawn = |_| {
        let client = leader.client().with_timeout(Duration::from_secs(60));
        tokio::spawn(async move {
            for _ in 0..commands {
                client.execute(command()).await.expect("there are no faults");
            }
        })
    };
    for task in (0..clients).map(spawn).collect::<Vec<_>>() {
        task.await.expect("no client panics");
    }
}

/// Valgrind is slow. Long intervals keep the timers' share of the count small.
fn config() -> Config {
    Config {
        heartbeat_interval: Duration::from_secs(1),
        retransmit_interval: Duration::from_secs(1),
        election_timeout: Duration::from_secs(3),
        ..Config::default()
    }
}

async fn start<M: StateMachine>(
    machine: fn() -> M,
    codec: impl CommandCodec<M::Command> + Copy,
) -> Vec<Node<M>> {
    let ids = [1, 2, 3].map(ReplicaId::new);
    let membership = Membership::voters_only(ids).expect("three voters");
    let network = MemoryNetwork::new();
    let mut nodes = Vec::new();
    for replica in ids {
        let (cluster, group) = (ClusterId::new(1), GroupId::default());
        let format = Format { cluster, group, replica, membership: membership.clone() };
        let builder = Node::builder()
            .storage(MemoryStorage::formatted(format))
            .transport(network.transport(replica))
            .codec(codec)
            .config(config());
        nodes.push(builder.start(machine()).await.expect("a new node starts"));
    }
    nodes
}

/// Counts the instructions of `run` plus start-up. Returns `None` without valgrind.
fn count(clients: u64, commands: u64, mode: Option<&str>) -> Option<u64> {
    let program = env::current_exe().expect("this program has a path");
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    let output = valgrind
        .arg(program)
        .args([clients, commands].map(|n| n.to_string()))
        .args(mode)
        .output()
        .ok()?;
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    let (_, refs) = report.split_once("refs:").expect("cachegrind counts instructions");
    let refs = refs.lines().next().unwrap_or_default().replace(',', "");
    Some(refs.trim().parse().expect("a number of instructions"))
}
