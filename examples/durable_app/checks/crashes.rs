//! Kills a replica on the low-level API repeatedly, and checks that every acknowledged deposit is
//! applied exactly once.
//!
//! The trial starts a replica as a child process, lets it make deposits, kills it with SIGKILL and
//! restarts it. In some runs the database is rarely fsynced, so it ends up behind the log. In the
//! others it is fsynced after every batch and ends up ahead of the log's committed slot, which is
//! only recorded with the next write.

use std::cmp::Ordering as Cmp;
use std::collections::BTreeSet;
use std::env;
use std::error::Error;
use std::io::{BufRead, BufReader, Lines};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::low_level::node::{Client, Format, Node, NodeOptions};
use paxos::storage::{Wal, WalOptions};
use paxos::types::cluster::{ClusterId, GroupId, Membership, ReplicaId};
use paxos::types::codec::{CodecError, CommandCodec, Encoded, Postcard};
use paxos::{StateDir, StateMachine};

use crate::Outcome;
use crate::ledger::{Deposit, Ledger, Query};

/// Number of concurrent clients. Each has one command in flight.
const CLIENTS: u64 = 16;
/// Number of acknowledged deposits after which each run is killed.
const DEPOSITS_PER_RUN: [usize; 4] = [700, 300, 1100, 500];
/// Slots between fsyncs of the database in the runs that rarely fsync.
const SELDOM: u64 = 64;

/// How often the database is fsynced.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Sync {
    Seldom,
    Always,
}

/// The format of this replica's log, whose deposits have no receipts.
struct WithoutReceipts;

impl CommandCodec<Deposit> for WithoutReceipts {
    fn encode(&self, deposit: &Deposit) -> Result<Bytes, CodecError> {
        Postcard.encode(&(deposit.number, deposit.account, deposit.amount))
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Deposit, CodecError> {
        let (number, account, amount) = Postcard.decode(bytes)?;
        Ok(Deposit::new(number, account, amount))
    }
}

/// Starts the replica in `dir`, and returns it with the positions that it recovered.
async fn start(dir: &Path, sync: Sync) -> Outcome<(Node<Ledger>, Recovered)> {
    let replica = ReplicaId::new(1);
    let format = Format {
        cluster: ClusterId::new(0xacc0),
        group: GroupId::default(),
        replica,
        membership: Membership::voters_only([replica])?,
    };
    // There is no log before the first run.
    let surveyed = paxos::operations::backup::survey(dir.join("log"));
    let recorded = surveyed.map_or(0, |survey| survey.facts().committed.number());

    let log = Wal::open_or_format(dir.join("log"), &format, WalOptions::default())?;
    let mut ledger = Ledger::open(&StateDir::unmanaged(dir))?;
    ledger.sync_slots = if sync == Sync::Always { 1 } else { SELDOM };
    let included = ledger.applied().number();
    let transport = MemoryNetwork::new().transport(replica);
    let options = NodeOptions { snapshot_slots: 400, ..NodeOptions::default() };
    let parts = Node::builder().storage(log).transport(transport).options(options);
    let node = parts.codec(WithoutReceipts).start(ledger).await?;
    Ok((node, Recovered { included, recorded }))
}

/// Makes deposits one at a time, and prints each one that is acknowledged.
async fn deposit(client: Client<Ledger>, next: Arc<AtomicU64>, end: u64) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= end {
            return;
        }
        match client.execute(Deposit::new(number, number % 10, 3)).await {
            Ok(_) => println!("did {number}"),
            Err(error) => return println!("failed {number}: {error}"),
        }
    }
}

/// Runs the replica in `dir` and makes the deposits in `numbers`: from one client with
/// `Sync::Always`, otherwise from many.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn serve(dir: &Path, sync: Sync, numbers: Range<u64>) -> Outcome<()> {
    let (node, Recovered { included, recorded }) = start(dir, sync).await?;
    println!("started {included} {recorded}");
    let clients = if sync == Sync::Always { 1 } else { CLIENTS };
    let next = Arc::new(AtomicU64::new(numbers.start));
    let clients =
        (0..clients).map(|_| tokio::spawn(deposit(node.client(), Arc::clone(&next), numbers.end)));
    for client in clients.collect::<Vec<_>>() {
        client.await?;
    }
    Err(node.stopped().await.to_string().into())
}

/// The positions that a replica recovered at startup.
#[derive(Clone, Copy)]
struct Recovered {
    /// The last slot in the database.
    included: u64,
    /// The last slot that the log had recorded as committed.
    recorded: u64,
}

struct Run {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Run {
    fn begin(dir: &Path, sync: Sync, numbers: Range<u64>) -> Outcome<(Self, Recovered)> {
        let mut command = Command::new(env::current_exe()?);
        command.arg(dir).arg(word(sync)).stdout(Stdio::piped());
        command.args([numbers.start.to_string(), numbers.end.to_string()]);
        let mut child = command.spawn()?;
        let out = child.stdout.take().ok_or("the replica has no output")?;
        let mut lines = BufReader::new(out).lines();
        let line = lines.next().ok_or("the replica exited during startup")??;
        let mut numbers = line.split(' ').skip(1).map(str::parse);
        let mut number = || {
            numbers
                .next()
                .ok_or("missing slot in the startup line")?
                .map_err(Box::<dyn Error>::from)
        };
        let recovered = Recovered { included: number()?, recorded: number()? };
        Ok((Self { child, lines }, recovered))
    }

    /// Collects acknowledgements and kills the process after `count` of them. Any that it printed
    /// before dying are collected too.
    fn run(mut self, count: usize, acknowledged: &mut BTreeSet<u64>) -> Outcome<()> {
        let mut seen = 0;
        for line in self.lines.by_ref() {
            let line = line?;
            // Skip failures and incomplete lines.
            let Some(number) = line.strip_prefix("did ").and_then(|number| number.parse().ok())
            else {
                continue;
            };
            acknowledged.insert(number);
            seen += 1;
            if seen == count {
                self.child.kill()?;
            }
        }
        if seen < count { Err("the replica exited before it was killed".into()) } else { Ok(()) }
    }
}

/// Starts the replica in this process and checks every deposit.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn audit(dir: &Path, acknowledged: &BTreeSet<u64>, end: u64) -> Outcome<(u64, Recovered)> {
    let (node, recovered) = start(dir, Sync::Seldom).await?;
    let client = node.client();
    let mut applied = 0;
    for number in 0..end {
        let times = client.query(Query::Times(number)).await?;
        if times > 1 || (times == 0 && acknowledged.contains(&number)) {
            return Err(format!("deposit {number} was applied {times} times").into());
        }
        applied += times;
    }
    let sum = client.query(Query::Total).await?;
    let deposits = client.query(Query::Count).await?;
    if (sum, deposits) != (applied * 3, applied) {
        return Err(format!("{applied} deposits of 3 make {sum}, in {deposits} rows").into());
    }
    node.shutdown().await;
    Ok((applied, recovered))
}

fn word(sync: Sync) -> &'static str {
    if sync == Sync::Always { "always" } else { "seldom" }
}

/// Prints the state that a run left behind, as recovered by the next one.
fn report(run_number: usize, sync: Sync, acknowledged: usize, found: Recovered) {
    let Recovered { included, recorded } = found;
    let place = match included.cmp(&recorded) {
        Cmp::Less => format!("{} behind", recorded - included),
        Cmp::Equal => "level".to_owned(),
        Cmp::Greater => format!("{} ahead", included - recorded),
    };
    let durable = word(sync);
    println!(
        "{run_number:>4}  {durable:>7}  {acknowledged:>12}  {included:>5}  {recorded:>12}  {place}"
    );
}

pub(crate) fn trial(dir: &Path) -> Outcome<()> {
    let mut acknowledged = BTreeSet::new();
    let mut end = 0;
    let mut ahead = 0;
    let mut last: Option<(usize, Sync, usize)> = None;
    let mut found = |run_number: &mut Option<(usize, Sync, usize)>, recovered: Recovered| {
        if let Some((run_number, sync, count)) = run_number.take() {
            report(run_number, sync, count, recovered);
            ahead += usize::from(recovered.included > recovered.recorded);
        }
    };
    println!(" run    fsync  acknowledged  store  log's commit  store vs. log after SIGKILL");
    for (run_number, count) in DEPOSITS_PER_RUN.into_iter().enumerate() {
        let sync = if run_number % 2 == 0 { Sync::Seldom } else { Sync::Always };
        let first = end;
        end = if sync == Sync::Always { first + count as u64 } else { u64::MAX };
        let (process, recovered) = Run::begin(dir, sync, first..end)?;
        found(&mut last, recovered);
        process.run(count, &mut acknowledged)?;
        last = Some((run_number + 1, sync, count));
        // Skip the numbers that may have been in flight, so that none is reused.
        end = acknowledged.last().map_or(0, |last| last + CLIENTS + 1);
    }
    let (applied, recovered) = audit(dir, &acknowledged, end)?;
    found(&mut last, recovered);
    if ahead == 0 {
        return Err("the store was never ahead of the log's committed slot".into());
    }
    let count = acknowledged.len();
    let others = applied - count as u64;
    println!("{count} acknowledged and {others} in-flight deposits were applied exactly once");
    Ok(())
}

/// Runs only the replica. The options are how often it syncs, and its range of deposits.
pub(crate) fn run_replica(dir: &Path, options: &[&str]) -> Outcome<()> {
    let sync = if options.first() == Some(&"always") { Sync::Always } else { Sync::Seldom };
    let number =
        |index: usize, default| options.get(index).map_or(Ok(default), |text| text.parse());
    serve(dir, sync, number(1, 0)?..number(2, u64::MAX)?)
}
