//! Scheduled backups of a loaded cluster, each restored after every directory is deleted.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use paxos::Settings;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{Destination, StoredBackup};
use resp_client::{Client, Reply};
use testkit::Minio;
use tokio::runtime::Runtime;

use crate::cluster::retry;
use crate::process::{Cluster, READY, connect, wait_for};

const ACCOUNTS: usize = 30;
const FIRST_SHARDS: usize = 16;
const OPENING: i64 = 100;
/// A time in 2100, in milliseconds.
const DEADLINE: u64 = 4_102_444_800_123;

fn start(cluster: &mut Cluster, variables: &[(&str, String)]) {
    for host in 1..=3 {
        let mut command = cluster.command(host);
        command.args(["--split-bytes", "8192"]).envs(variables.to_vec());
        cluster.hosts.start(host, &mut command);
    }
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
fn collect(
    cluster: &Cluster,
    destination: &Destination,
    count: usize,
) -> Vec<(StoredBackup, usize)> {
    let is_over = &AtomicBool::new(false);
    let commits = &AtomicUsize::new(0);
    let runtime = Runtime::new().unwrap();
    let list = || runtime.block_on(destination.list()).unwrap();
    let mut client = cluster.client(1);

    thread::scope(|scope| {
        let _stop = SetOnDrop(is_over);
        for host in 1..=3 {
            let port = cluster.hosts.client_address(host).port();
            scope.spawn(move || transfer(port, is_over, commits));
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
    let mut cluster = Cluster::new(3);
    let count = env::var("BACKUPS").map_or(2, |text| text.parse().unwrap());

    let minio = Minio::start();
    let mut variables = minio.variables();
    variables.push(("PAXOS_BACKUP_INTERVAL", "500ms".to_owned()));
    variables.push(("PAXOS_BACKUP_KEEP", "10000".to_owned()));
    let options = Settings::default().with_vars(variables.clone()).unwrap().backup;
    let destination = Destination::open(Minio::URL, &options).unwrap();

    start(&mut cluster, &variables);
    cluster.hosts.wait_until_ready(READY);
    fill(&mut cluster.client(1));
    let expected = other_keys(&mut cluster.client(1));

    let runtime = Runtime::new().unwrap();
    for (backup, answered) in collect(&cluster, &destination, count) {
        cluster.hosts.kill_all();
        (1..=3).for_each(|host| cluster.hosts.wipe(host));
        let address = cluster.hosts.peer_address(1).to_string();
        let first = cluster.hosts.dir(1);
        let progress = Progress::default();
        runtime
            .block_on(paxos::service::restore_stored(&backup, &first, &address, &progress))
            .unwrap();

        // A client that comes early must be refused, rather than see a part of the data.
        start(&mut cluster, &[]);
        let connect = || Client::connect(cluster.hosts.client_address(2), testkit::PATIENCE).ok();
        let mut client = wait_for("the client port", connect);
        assert_eq!(balances(&mut client).iter().map(|balance| balance - OPENING).sum::<i64>(), 0);
        cluster.hosts.wait_until_ready(READY);

        let transfers: usize = retry(&mut client, "INCRBY transfers 0")[1..].parse().unwrap();
        assert!(transfers >= answered, "{transfers} of {answered} transfers");
        assert!(other_keys(&mut client).eq(&expected));
        println!("restored {transfers} transfers on {} shards", shard_count(&mut client));
    }
}
