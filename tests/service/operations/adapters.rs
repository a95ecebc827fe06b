//! `paxosctl::run`, in a program with a carrier and a storage adapter.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::{env, fs, io};

use futures::future::try_join_all;
use paxos::storage::{Wal, WalOptions};
use paxos::transport::{MessageCarrier, MessageInbox, StreamCarrier};
use paxos::{AppNode, GroupId, Secret, Settings};
use testkit::{eventually, free_ports};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::Command;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::support::counters::Counter;
use crate::support::hosts::{create, settings, start};
use crate::support::operator::Operator;

const YES: &str = "--yes-lose-what-only-others-have";

/// Only the carriers know where `node:PORT` is, so nothing can go around them.
fn locate(address: &str) -> String {
    address.replace("node:", "127.0.0.1:")
}

struct Streams;

impl StreamCarrier for Streams {
    type Stream = TcpStream;
    type Listener = TcpListener;

    fn listen(&self, address: &str) -> io::Result<TcpListener> {
        let listener = std::net::TcpListener::bind(locate(address))?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    async fn accept(&self, listener: &mut TcpListener) -> io::Result<TcpStream> {
        Ok(listener.accept().await?.0)
    }

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        TcpStream::connect(locate(address)).await
    }
}

struct Datagrams;

impl MessageCarrier for Datagrams {
    type Endpoint = (Arc<UdpSocket>, JoinSet<()>);

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<Self::Endpoint> {
        let socket = std::net::UdpSocket::bind(locate(address.unwrap_or("node:0")))?;
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);

        let receiver = Arc::clone(&socket);
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            loop {
                // Windows reports here that an earlier datagram found no socket.
                let Ok((len, from)) = receiver.recv_from(&mut buffer).await else { continue };
                inbox.deliver(&format!("node:{}", from.port()), buffer[..len].to_vec());
            }
        });
        Ok((socket, tasks))
    }

    async fn send(&self, from: &Self::Endpoint, to: &str, message: Vec<u8>) -> io::Result<Vec<u8>> {
        from.0.send_to(&message, locate(to)).await.map(|_| Vec::new())
    }

    fn message_bytes_max(&self) -> usize {
        1400
    }
}

fn with_adapter(name: &str, settings: Settings) -> Settings {
    match name {
        "streams" => settings.carrier(Streams),
        "messages" => settings.message_carrier(Datagrams),
        _ => settings.storage_adapter(|dir, format| {
            // As an adapter with an async client does. It panics within a task.
            Handle::current().block_on(async {});
            let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
            Wal::open_or_format(dir.join("log"), format, options)
        }),
    }
}

/// The user's program, which [`Program`] starts. As a test by itself, it does nothing.
#[tokio::test]
async fn program() {
    let (Ok(adapter), Ok(line)) = (env::var("ADAPTER"), env::var("LINE")) else { return };
    let code = paxosctl::run(line.split(' '), async move |settings| {
        if adapter == "broken" {
            return Err("the bus is down".into());
        }
        Ok(with_adapter(&adapter, settings))
    });
    std::process::exit(i32::from(code != ExitCode::SUCCESS));
}

/// Runs [`program`] in a directory of nodes.
struct Program<'a> {
    dir: &'a Path,
    adapter: &'a str,
    variables: &'a [(&'a str, String)],
}

impl Program<'_> {
    async fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::from(testkit::command(env::current_exe().unwrap()));
        command.args(["--exact", "operations::adapters::program"]).current_dir(self.dir);
        command.env("ADAPTER", self.adapter).env("LINE", line).envs(self.variables.iter().cloned());

        let output = command.output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    async fn prints(&self, line: &str, expected: &str) {
        let (is_success, text) = self.run(line).await;
        assert!(is_success && text.contains(expected), "{line}: {text}");
    }

    async fn eventually_prints(&self, line: &str, expected: &str) {
        eventually(line, async || {
            let (is_success, text) = self.run(line).await;
            (is_success && text.contains(expected)).then_some(())
        })
        .await;
    }

    async fn refuses(&self, line: &str, expected: &str) {
        let (is_success, text) = self.run(line).await;
        assert!(!is_success && text.contains(expected), "{line}: {text}");
    }
}

async fn open(settings: &Settings) -> AppNode<Counter> {
    Box::pin(paxos::open(settings.clone(), Counter(0))).await.unwrap()
}

async fn count(node: &AppNode<Counter>) -> u64 {
    eventually("a read", async || node.read(|counter| counter.0).await.ok()).await
}

async fn operate_from_another_machine(adapter: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let peers: Vec<_> = (free_ports(2)..).take(2).map(|port| format!("node:{port}")).collect();
    let backups = dir.join("backups").display().to_string();
    let variables = [
        ("PAXOS_PEERS", peers.join(",")),
        ("PAXOS_SECRET", Secret::generate_text()),
        ("PAXOS_BACKUP_URL", backups),
    ];

    let opening = peers.iter().zip(["1", "2"]).map(|(address, name)| {
        let mut settings = Settings::default().with_vars(variables.clone()).unwrap();
        settings.dir = Some(dir.join(name));
        settings.wal.segment_bytes = 256 << 10;
        paxos::open(with_adapter(adapter, settings.listen(address)), Counter(0))
    });
    let nodes = try_join_all(opening).await.unwrap();
    eventually("a write", async || nodes[0].execute(1).await.ok()).await;

    let program = Program { dir, adapter, variables: &variables };
    program.eventually_prints("status", "links on carrier: 1-2").await;
    program.eventually_prints("health", "ready").await;
    for id in [1, 2] {
        let line = format!("transfer-leader --to {id}");
        program.eventually_prints(&line, &format!("replica {id} leads")).await;
    }
    program.eventually_prints(&format!("metrics {}", peers[1]), "paxos_").await;
    program.eventually_prints("backup", "backups").await;
    program.prints("verify", "is intact").await;

    // The admin socket must work while the carrier does not.
    let broken = Program { adapter: "broken", ..program };
    broken.refuses("status", "cannot set up the adapters: the bus is down").await;
    broken.eventually_prints("members 1", &peers[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verbs_reach_nodes_over_a_carrier_of_streams() {
    Box::pin(operate_from_another_machine("streams")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verbs_reach_nodes_over_a_carrier_of_messages() {
    Box::pin(operate_from_another_machine("messages")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verbs_read_recover_and_restore_a_storage_adapter() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let settings = with_adapter("storage", settings(dir, 1, 1).remove(0));
    // These verbs need no secret.
    let variables = [("PAXOS_SECRET_FILE", "absent".to_owned())];
    let program = Program { dir, adapter: "storage", variables: &variables };

    let node = open(&settings).await;
    node.ready().await.unwrap();
    node.execute(4000).await.unwrap();
    program.prints("snapshot 1", "snapshot of").await;
    node.execute(321).await.unwrap();
    program.refuses("dump 1", "another node is running").await;
    let slot = node.status().unwrap().replica.applied.number();
    node.shutdown().await.unwrap();

    program.prints("dump 1", "\"state\": 4").await;
    program.prints(&format!("log show --slot {slot} 1"), "\"commands\"").await;
    program.refuses("log show --slot 999999 1", "which reaches from").await;
    program.refuses("log inspect 1", "which this command cannot open").await;
    program.prints("export 1 file", "backup of cluster").await;
    program.refuses("recover 1", "nothing was changed").await;
    program.refuses(&format!("recover 1/replica/storage {YES}"), "the node's directory").await;

    let node = open(&settings).await;
    assert_eq!(count(&node).await, 4321);
    node.execute(1).await.unwrap();
    node.shutdown().await.unwrap();

    program.prints(&format!("recover 1 {YES}"), "start this node as usual").await;
    let node = open(&settings).await;
    assert_eq!(count(&node).await, 4322);
    node.shutdown().await.unwrap();

    let restore = format!("restore file 1 --address {}", settings.peers[0]);
    program.refuses(&restore, "it holds a replica").await;
    fs::remove_dir_all(dir.join("1")).unwrap();
    Program { adapter: "broken", ..program }.refuses(&restore, "the bus is down").await;
    assert!(!dir.join("1").exists());
    program.prints(&restore, "only voter").await;
    assert_eq!(count(&open(&settings).await).await, 4321);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn recovery_merges_hosts_on_both_kinds_of_storage() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut settings = settings(dir, 2, 2);
    settings[1] = with_adapter("storage", settings[1].clone());
    let hosts = start(&settings).await;
    create(&hosts[0], 1..=1, "counter").await;
    for host in hosts {
        host.shutdown().await.unwrap();
    }

    // The command line names the directory.
    let variables = [("PAXOS_DIR", "other".to_owned())];
    let program = Program { dir, adapter: "storage", variables: &variables };
    program.refuses("export 2 file", "with --group").await;
    program.prints("export --as-is --group 1 2 file", "backup of cluster").await;
    Operator(dir).refuses("recover 1 --with 2", "passes the adapter to `paxosctl::run`").await;
    program.refuses("recover 1 --with 2", "kept from 1").await;
    program.prints(&format!("recover 2 --with 1 {YES}"), "the new cluster").await;

    fs::remove_dir_all(dir.join("1")).unwrap();
    let hosts = start(&settings).await;
    let read = async || {
        let group = hosts[1].app::<Counter>(GroupId::new(1)).await.ok()?;
        group.execute(0).await.ok()
    };
    assert!(eventually("the group", read).await >= 1);
}
