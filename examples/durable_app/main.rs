//! A state machine with its own durable state, killed repeatedly to show that every acknowledged
//! command is applied exactly once.
//!
//!     cargo run --release --example durable_app            run the trial in a temporary directory
//!     cargo run --release --example durable_app -- DIR     run only the replica, as the trial does
//!
//! The trial starts a replica as a child process, lets it make deposits, kills it with SIGKILL and
//! restarts it. In some runs the database is rarely fsynced, so it ends up behind the log. In the
//! others it is fsynced after every batch and ends up ahead of the log's committed slot, which is
//! only recorded with the next write.

#![allow(clippy::print_stdout, reason = "an example prints")]

mod ledger;

use std::cmp::Ordering as Cmp;
use std::collections::BTreeSet;
use std::error::Error;
use std::io::{BufRead, BufReader, Lines};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, process};

use paxos::storage::{Wal, WalOptions};
use paxos::{
    Client, ClusterId, Format, GroupId, Membership, MemoryNetwork, Node, NodeOptions, ReplicaId,
    StateMachine,
};

use ledger::{Deposit, Ledger, Query, Sync};

/// Number of concurrent clients. Each has one command in flight.
const CLIENTS: u64 = 16;
/// Number of acknowledged deposits after which each run is killed.
const DEPOSITS_PER_RUN: [usize; 4] = [700, 300, 1100, 500];
/// Slots between fsyncs of the database in the runs that rarely fsync.
const SELDOM: u64 = 64;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Starts the replica in `dir`, and returns it with the positions that it recovered.
async fn start(dir: &Path, sync: Sync) -> Outcome<(Node<Ledger>, Recovered)> {
    let replica = ReplicaId::new(1);
    let format = Format {
        cluster: ClusterId::new(0xacc0),
        group: GroupId::default(),
        replica,
        membership: Membership::voters_only([replica])?,
    };
    let log = Wal::open_or_format(dir.join("log"), &format, WalOptions::default())?;
    let ledger = Ledger::open(&dir.join("ledger.redb"), sync)?;
    let included = ledger.applied().number();
    let transport = MemoryNetwork::new().transport(replica);
    let options = NodeOptions { snapshot_slots: 400, ..NodeOptions::default() };
    let parts = Node::builder().storage(log).transport(transport).options(options);
    let node = parts.start(ledger).await?;
    // This is still the recovered value: nothing new is committed before the first election.
    let recorded = node.status().replica.committed.number();
    Ok((node, Recovered { included, recorded }))
}

/// Makes deposits one at a time, and prints each one that is acknowledged.
async fn deposit(client: Client<Ledger>, next: Arc<AtomicU64>, end: u64) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= end {
            return;
        }
        match client.execute(Deposit { number, account: number % 10, amount: 3 }).await {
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
    let (node, recovered) = start(dir, Sync::Slots(SELDOM)).await?;
    let client = node.client();
    let mut applied = 0;
    for number in 0..end {
        let (times, _) = client.query(Query::Times(number)).await?;
        if times > 1 || (times == 0 && acknowledged.contains(&number)) {
            return Err(format!("deposit {number} was applied {times} times").into());
        }
        applied += times;
    }
    let (sum, deposits) = client.query(Query::Total).await?;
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

fn trial(dir: &Path) -> Outcome<()> {
    let mut acknowledged = BTreeSet::new();
    let (mut end, mut ahead) = (0, 0);
    let mut last: Option<(usize, Sync, usize)> = None;
    let mut found = |run_number: &mut Option<(usize, Sync, usize)>, recovered: Recovered| {
        if let Some((run_number, sync, count)) = run_number.take() {
            report(run_number, sync, count, recovered);
            ahead += usize::from(recovered.included > recovered.recorded);
        }
    };
    println!(" run    fsync  acknowledged  store  log's commit  store vs. log after SIGKILL");
    for (run_number, count) in DEPOSITS_PER_RUN.into_iter().enumerate() {
        let sync = if run_number % 2 == 0 { Sync::Slots(SELDOM) } else { Sync::Always };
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

fn run() -> Outcome<()> {
    let mut arguments = env::args().skip(1);
    if let Some(dir) = arguments.next() {
        let sync = match arguments.next().as_deref() {
            Some("always") => Sync::Always,
            _ => Sync::Slots(SELDOM),
        };
        let mut number = |usual| arguments.next().map_or(Ok(usual), |number| number.parse());
        let numbers = number(0)?..number(u64::MAX)?;
        return serve(&PathBuf::from(dir), sync, numbers);
    }
    let dir = tempfile::Builder::new().prefix("paxos-durable-app-").tempdir()?.keep();
    let outcome = trial(&dir);
    if outcome.is_ok() {
        fs::remove_dir_all(&dir)?;
    } else {
        println!("the trial's files are kept in {}", dir.display());
    }
    outcome
}

fn main() {
    if let Err(error) = run() {
        println!("durable_app: {error}");
        process::exit(1);
    }
}
