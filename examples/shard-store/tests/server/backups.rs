//! Scheduled backups of a loaded cluster, each restored after every directory is deleted.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use paxos::Settings;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{Destination, StoredBackup};
use resp_client::{Client, Reply};
use tempfile::TempDir;
use testkit::{Minio, Process};
use tokio::runtime::Runtime;

use crate::cluster::retry;
use crate::process::{connect, free_base_port, host_command, turn, wait_for, wait_until_ready};

const ACCOUNTS: usize = 30;
const FIRST_SHARDS: usize = 16;
const OPENING: i64 = 100;
/// A time in 2100, in milliseconds.
const DEADLINE: u64 = 4_102_444_800_123;

fn start(dir: &Path, base: u16, variables: &[(&str, String)]) -> Vec<Process> {
    let start = |number| {
        let mut command = host_command(dir, base, number, 3);
        command.args(["--split-bytes", "8192"]).envs(variables.to_vec());
        Process::spawn(&mut command)
    };
    (1..=3).map(start).collect()
}

fn call(client: &mut Client, request: &str) -> Reply {
    wait_for("a reply", || client.say(request).ok().filter(|reply| !reply.is_transient()))
}

fn balances(client: &mut Client) -> Vec<i64> {
    let keys: Vec<_> = (0..ACCOUNTS).map(|account| format!("account{account}")).collect();
    let shown = retry(client, &format!("MGET {}", keys.join(" ")));
    shown.split(' ').map(|text| text.trim_matches(['[', ']', '\'']).parse().unwrap()).collect()
}

fn shard_count(client: &mut Client) -> usize {
    let info = retry(client, "INFO").replace("\\r\\n", "\n");
    info.lines().find_map(|line| line.strip_prefix("shards:")?.parse().ok()).unwrap()
}

/// Writes the accounts, a key with a deadline in database 1, and a list that exceeds one reply.
fn fill(client: &mut Client) {
    for account in 0..ACCOUNTS {
        assert_eq!(retry(client, &format!("SET account{account} {OPENING}")), "OK");
    }

    for letter in ["a", "b", "c"] {
        assert!(retry(client, &format!("RPUSH list {}", letter.repeat(400_000))).starts_with(':'));
    }
    assert_eq!(retry(client, &format!("PEXPIREAT list {DEADLINE}")), ":1");

    for request in ["SELECT 1", &format!("SET session x PXAT {DEADLINE}"), "SELECT 0"] {
        assert_eq!(retry(client, request), "OK");
    }
}

/// Reads what [`fill`] wrote, except for the accounts.
fn other_keys(client: &mut Client) -> Vec<Reply> {
    let requests = "LRANGE list 0 1,LRANGE list -1 -1,PEXPIRETIME list,\
                    SELECT 1,GET session,PEXPIRETIME session,SELECT 0";
    let replies: Vec<_> = requests.split(',').map(|request| call(client, request)).collect();
    assert_eq!(replies[5], Reply::Integer(DEADLINE.cast_signed()));
    replies
}

/// Ends the transfers, also after a failure.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Transfers until `is_over`. Each transfer also counts itself.
fn transfer(port: u16, is_over: &AtomicBool, commits: &AtomicUsize) {
    let mut client = connect(port);
    let give_up = Instant::now() + Duration::from_secs(600);
    let is_running = |_: &usize| !is_over.load(Ordering::Relaxed) && Instant::now() < give_up;
    for turn in (usize::from(port)..).take_while(is_running) {
        let debit = format!("DECRBY account{} {turn}", turn % ACCOUNTS);
        let credit = format!("INCRBY account{} {turn}", (turn * 7 + 1) % ACCOUNTS);
        let requests = ["MULTI", &debit, &credit, "INCR transfers", "EXEC"];
        let [.., reply] = requests.map(|request| client.say(request).unwrap());
        commits.fetch_add(matches!(reply, Reply::Array(_)).into(), Ordering::Relaxed);
    }
}

/// Grows the data during transfers, until shards have split and there are `count` new backups.
/// Returns those, each with a number of transfers that were answered before it began.
fn collect(base: u16, destination: &Destination, count: usize) -> Vec<(StoredBackup, usize)> {
    let is_over = &AtomicBool::new(false);
    let commits = &AtomicUsize::new(0);
    let runtime = Runtime::new().unwrap();
    let list = || runtime.block_on(destination.list()).unwrap();
    let mut client = connect(base + 1);

    thread::scope(|scope| {
        let _stop = SetOnDrop(is_over);
        for host in 1..=3 {
            scope.spawn(move || transfer(base + host, is_over, commits));
        }
        wait_for("a transfer", || (commits.load(Ordering::Relaxed) > 0).then_some(()));

        let next_backup = |round| {
            let answered = commits.load(Ordering::Relaxed);
            let now = humantime::format_rfc3339_millis(std::time::SystemTime::now());
            let now = now.to_string().replace(['-', ':'], "") + "~";
            for key in 0..4 {
                retry(&mut client, &format!("SET filler{round}-{key} {}", "x".repeat(5000)));
            }

            let is_new = |url: String| url.rsplit('/').next().is_some_and(|name| *name > *now);
            let newest = || list().pop().filter(|last| is_new(destination.url_of_listed(last)));
            let listed = wait_for("a new backup", newest);
            (runtime.block_on(StoredBackup::open(destination, &listed)).unwrap(), answered)
        };
        let backups = (0..count).map(next_backup).collect();

        wait_for("a split", || (shard_count(&mut client) > FIRST_SHARDS).then_some(()));
        backups
    })
}

/// `BACKUPS` sets the number of backups.
#[test]
#[ignore = "external: needs minio"]
#[expect(clippy::print_stdout, reason = "the summary of a long run")]
fn backups_during_transfers_and_splits_restore_the_exact_total_from_a_bucket() {
    let _turn = turn();
    let count = env::var("BACKUPS").map_or(2, |text| text.parse().unwrap());
    let scratch = TempDir::new().unwrap();
    let dir = scratch.path().join("hosts");
    let base = free_base_port();

    let minio = Minio::start();
    let mut variables = minio.variables();
    variables.push(("PAXOS_BACKUP_INTERVAL", "500ms".to_owned()));
    variables.push(("PAXOS_BACKUP_KEEP", "10000".to_owned()));
    let options = Settings::default().with_vars(variables.clone()).unwrap().backup;
    let destination = Destination::open(Minio::URL, &options).unwrap();

    let mut hosts = start(&dir, base, &variables);
    hosts.iter_mut().for_each(wait_until_ready);
    fill(&mut connect(base + 1));
    let expected = other_keys(&mut connect(base + 1));

    let runtime = Runtime::new().unwrap();
    for (backup, answered) in collect(base, &destination, count) {
        hosts.clear();
        fs::remove_dir_all(&dir).unwrap();
        let address = format!("127.0.0.1:{}", base + 21);
        let first = dir.join("1");
        let progress = Progress::default();
        runtime
            .block_on(paxos::service::restore_stored(&backup, &first, &address, &progress))
            .unwrap();

        // A client that comes early must be refused, rather than see a part of the data.
        hosts = start(&dir, base, &[]);
        let connect = || Client::connect(("127.0.0.1", base + 2), testkit::PATIENCE).ok();
        let mut client = wait_for("the client port", connect);
        assert_eq!(balances(&mut client).iter().map(|balance| balance - OPENING).sum::<i64>(), 0);
        hosts.iter_mut().for_each(wait_until_ready);

        let transfers: usize = retry(&mut client, "INCRBY transfers 0")[1..].parse().unwrap();
        assert!(transfers >= answered, "{transfers} of {answered} transfers");
        assert!(other_keys(&mut client).eq(&expected));
        println!("restored {transfers} transfers on {} shards", shard_count(&mut client));
    }
}
