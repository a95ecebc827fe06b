//! Fills three nodes under a memory cap, restarts one after SIGKILL, and replaces one under load.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use paxos::app::Query as _;
use paxos::tables::Tables;
use paxos::types::machine::StateDigest;
use paxos::{ClientError, Secret, Settings, StateDir, StateMachine as _};
use testkit::{PATIENCE, Rng, free_ports, retry_within};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::node_process::{MEMORY_CAP, NodeProcess};
use crate::client::Client;
use crate::ledger::{Deposit, Ledger, Query};
use crate::{Kind, Outcome, table_ledger};

pub(super) const MIB: u64 = 1 << 20;
/// One receipt fills a page of 32 KiB.
const RECEIPT_BYTES: u64 = 32_000;
const AMOUNT: u64 = 3;
const CLIENTS: usize = 24;
/// From this size on, the nodes have the default settings, and the state far exceeds the log.
const LARGE: u64 = 1 << 30;

pub(crate) fn run(kind: Kind, mebibytes: u32) -> Outcome<()> {
    ensure(mebibytes >= 4, "the check needs at least 4 MiB")?;
    let bytes = u64::from(mebibytes) * MIB;
    let mut variables = Vec::new();
    if bytes < LARGE {
        for name in ["PAXOS_SNAPSHOT_LOG_BYTES", "PAXOS_TAIL_BYTES_MAX"] {
            variables.push((name, (bytes / 64).max(MIB).to_string()));
        }
    }

    super::in_temporary_directory(|dir| {
        let (mut nodes, settings) = start_cluster(kind, dir, bytes, variables)?;
        let load = Load::connect(kind, &settings)?;
        fill(&mut nodes, &load, bytes)?;
        restart(&mut nodes[1], bytes)?;
        replace(&mut nodes, &load, bytes)?;
        audit(&mut nodes, &load).map(drop)
    })
}

pub(super) fn ensure(holds: bool, failure: &str) -> Outcome<()> {
    if holds { Ok(()) } else { Err(failure.into()) }
}

/// Returns the nodes and the settings of a client.
pub(super) fn start_cluster(
    kind: Kind,
    dir: &Path,
    bytes: u64,
    mut variables: Vec<(&'static str, String)>,
) -> Outcome<(Vec<NodeProcess>, Settings)> {
    let peers: Vec<_> = (free_ports(3)..).take(3).map(|port| format!("127.0.0.1:{port}")).collect();
    let secret = Secret::generate_text();
    variables.extend([
        ("PAXOS_PEERS", peers.join(",")),
        ("PAXOS_SECRET", secret.clone()),
        // Each thread's stack counts toward the cap.
        ("TOKIO_WORKER_THREADS", "2".to_owned()),
    ]);

    let mut nodes = Vec::new();
    for (index, address) in peers.iter().enumerate() {
        let variables = [&variables[..], &[("PAXOS_LISTEN", address.clone())]].concat();
        let patience = PATIENCE + Duration::from_secs(bytes / MIB / 4);
        nodes.push(NodeProcess::new(kind, dir.join(index.to_string()), variables, patience));
        nodes[index].start(&[])?;
    }
    nodes.iter_mut().try_for_each(|node| node.wait_until("became ready", NodeProcess::is_ready))?;

    let mut settings = Settings::new(dir, peers, secret.parse::<Secret>()?);
    settings.node.request_timeout = PATIENCE;
    Ok((nodes, settings))
}

/// Makes deposits with consecutive numbers.
pub(super) struct Load {
    client: Client,
    pub(super) runtime: Runtime,
    receipt: Bytes,
    pub(super) next: AtomicU64,
}

impl Load {
    pub(super) fn connect(kind: Kind, settings: &Settings) -> Outcome<Self> {
        let runtime = Runtime::new()?;
        let client = runtime.block_on(Client::connect(kind, settings.clone()))?;
        let mut rng = Rng::new(1, 1);
        let receipt = (0..RECEIPT_BYTES).map(|_| rng.next_u64() as u8).collect();
        Ok(Self { client, runtime, receipt, next: AtomicU64::new(0) })
    }

    pub(super) fn count(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.count() * RECEIPT_BYTES
    }

    async fn deposit(&self) -> Result<(), ClientError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let deposit =
            Deposit { number, account: number % 10, amount: AMOUNT, receipt: self.receipt.clone() };
        let began = Instant::now();
        loop {
            match self.client.deposit(deposit.clone()).await {
                Ok(_) | Err(ClientError::ReplyNotKept { .. }) => return Ok(()),
                Err(error) if error.is_retryable() && began.elapsed() < PATIENCE => {}
                Err(error) => return Err(error),
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn run_until(
        &self,
        clients: usize,
        pause: Duration,
        is_done: impl Fn() -> bool,
    ) -> Result<(), ClientError> {
        let client = async |_| {
            while !is_done() {
                self.deposit().await?;
                sleep(pause).await;
            }
            Ok(())
        };
        self.runtime.block_on(try_join_all((0..clients).map(client))).map(drop)
    }
}

fn sum(nodes: &[NodeProcess], counter: &str) -> Outcome<u64> {
    nodes.iter().map(|node| node.counter(counter)).sum()
}

/// Waits until every node has applied all acknowledged deposits.
pub(super) fn settle(nodes: &mut [NodeProcess]) -> Outcome<()> {
    let applied: Outcome<Vec<_>> = nodes.iter().map(NodeProcess::applied).collect();
    let last = applied?.into_iter().max().unwrap_or_default();
    nodes
        .iter_mut()
        .try_for_each(|node| node.wait_until("caught up", |node| Ok(node.applied()? >= last)))
}

fn fill(nodes: &mut [NodeProcess], load: &Load, bytes: u64) -> Outcome<()> {
    let began = Instant::now();
    load.run_until(CLIENTS, Duration::ZERO, || load.bytes() >= bytes)?;
    settle(nodes)?;
    for node in &mut *nodes {
        node.wait_until("synced", |node| Ok(node.counter("shallow_snapshots_made")? > 0))?;
    }

    let shallow = sum(nodes, "shallow_snapshots_made")?;
    let full = sum(nodes, "full_images_made")?;
    println!(
        "wrote {} MiB in {:.1?}: {shallow} shallow snapshots, {full} full images",
        bytes / MIB,
        began.elapsed()
    );
    ensure(full == 0, "a node wrote a full image in steady state")
}

fn restart(node: &mut NodeProcess, bytes: u64) -> Outcome<()> {
    node.kill()?;
    let began = Instant::now();
    node.start(&[])?;
    node.wait_until("restarted", NodeProcess::is_ready)?;

    let read = node.bytes_read()?;
    println!("ready {:.1?} after SIGKILL, having read {} MiB", began.elapsed(), read / MIB);
    ensure(node.counter("snapshot_bytes_received")? == 0, "the restart needed an image")?;
    if bytes < LARGE || cfg!(debug_assertions) {
        println!("  (that amount is checked only from 1024 MiB up, in a release build)");
        return Ok(());
    }
    ensure(read < bytes / 2, "the restart read most of the state")
}

pub(super) fn replace(nodes: &mut [NodeProcess], load: &Load, bytes: u64) -> Outcome<()> {
    let (new, others) = nodes.split_last_mut().expect("there are three nodes");
    for node in &mut *others {
        node.wait_until("trimmed its log", NodeProcess::sync_and_trim)?;
    }
    new.kill()?;
    new.wipe()?;

    let began = Instant::now();
    let count_before = load.count();
    let pause = Duration::from_millis(if bytes < LARGE { 100 } else { 10 });
    let is_done = AtomicBool::new(false);
    // A slow copy must not let the writes fill a disk that was sized for the state.
    let count_max = count_before + (bytes / 8).max(8 * MIB) / RECEIPT_BYTES;
    let has_enough = || is_done.load(Ordering::Relaxed) || load.count() >= count_max;
    let interrupted_at = std::thread::scope(|scope| {
        let writer = scope.spawn(|| load.run_until(2, pause, has_enough));
        let outcome = join_with_a_kill(new, bytes);
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic")?;
        outcome
    })?;

    println!(
        "a new replica was ready in {:.1?}, during {} MiB of writes: killed after {} MiB, then \
         received {} MiB; {} full images",
        began.elapsed(),
        (load.count() - count_before) * RECEIPT_BYTES / MIB,
        interrupted_at / MIB,
        new.counter("snapshot_bytes_received")? / MIB,
        sum(others, "full_images_made")?,
    );
    Ok(())
}

/// Returns how much of its image the node had received when it was killed.
fn join_with_a_kill(node: &mut NodeProcess, bytes: u64) -> Outcome<u64> {
    // A small image would otherwise arrive between two polls.
    let rate = (bytes / 4).min(64 * MIB);
    node.start(&[("PAXOS_SNAPSHOT_RECEIVE_BYTES_PER_SECOND", rate.to_string())])?;
    node.wait_until("received an image", |node| {
        Ok(node.counter("snapshot_bytes_received")? >= bytes / 3)
    })?;
    let received = node.counter("snapshot_bytes_received")?;
    node.kill()?;

    node.start(&[])?;
    node.wait_until("joined", NodeProcess::is_ready)?;
    Ok(received)
}

/// Kills the nodes, and reads each database directly. Returns their digest.
pub(super) fn audit(nodes: &mut [NodeProcess], load: &Load) -> Outcome<Option<StateDigest>> {
    let (count, _) = retry_within(PATIENCE, || load.runtime.block_on(load.client.totals()))?;
    ensure(count == load.count(), "the cluster lacks deposits")?;
    settle(nodes)?;

    let mut digests = Vec::new();
    for node in &mut *nodes {
        node.wait_until("synced", NodeProcess::sync_and_trim)?;
        node.kill()?;

        let (totals, digest) = load.runtime.block_on(inspect(node))?;
        ensure(totals == (count, count * AMOUNT), "a replica lost or repeated deposits")?;
        digests.push(digest);
    }
    ensure(digests.iter().all(|digest| *digest == digests[0]), "the replicas differ")?;

    let peaks: Vec<_> = nodes.iter().map(|node| node.peak_bytes / MIB).collect();
    println!("each replica applied {count} deposits exactly once");
    println!("peak resident memory: {peaks:?} MiB, under a cap of {} MiB", MEMORY_CAP / MIB);
    ensure(nodes.iter().all(|node| node.peak_bytes < MEMORY_CAP), "a node exceeded the cap")?;
    Ok(digests[0])
}

/// Returns the number and the sum of the deposits in a stopped node's database, and its digest.
async fn inspect(node: &NodeProcess) -> Outcome<((u64, u64), Option<StateDigest>)> {
    let dir = StateDir::unmanaged(node.state_dir()?);
    match node.kind {
        Kind::OwnDatabase => {
            let ledger = Ledger::open(&dir)?;
            let count = ledger.query(Query::Count).await;
            Ok(((count, ledger.query(Query::Total).await), ledger.digest()))
        }
        Kind::Tables => {
            let tables = Tables::<table_ledger::Ledger>::open(&dir)?;
            Ok((table_ledger::Totals.answer(&tables.view()), tables.digest()))
        }
    }
}
