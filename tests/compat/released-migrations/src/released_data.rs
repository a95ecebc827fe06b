//! Opens the directories and the backup that this program wrote when it was built with the release.
//! The node has no peers that could make up for data that it fails to read.
//!
//! In each, one migration has ended, another has moved half of its rows, one timer has fired, and
//! two are pending.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::restore_stored;
use paxos::tables::{AnyIndex, AnyTable, Migration, Tables, Transaction, View};
use paxos::{AppNode, Context, Secret, Settings, TableApp};
use testkit::{PATIENCE, free_address};
use tokio::time::{sleep, timeout};

use crate::stock::{
    ALARMS, Command, FIRED, Item, NAMED, NAMED_BY_SHELF, NUMBERED, NUMBERED_BY_SHELF, Stock,
    TO_NAMES, VISIT,
};

type Node<A = Stock<1>> = AppNode<Tables<A>>;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/3e67d573/stock.tar.gz");
const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";
const ITEMS: u64 = 200;
const SHELVES: u64 = 7;
/// The row that has the name of row 0, so that the move waits there.
const DUPLICATE: u64 = ITEMS / 2;

fn item(number: u64, visits: u64) -> Item {
    Item { name: format!("item-{number:03}"), shelf: number % SHELVES, visits }
}

async fn start<A: TableApp>(dir: &Path, address: &str) -> Node<A> {
    let mut settings = Settings::new(dir, [address], SECRET.parse::<Secret>().unwrap());
    settings.wal.segment_bytes = 256 << 10;
    settings.node.request_timeout = PATIENCE;

    let node = paxos::open_tables::<A>(settings.listen(address)).await.unwrap();
    timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node
}

async fn execute(node: &Node, command: Command) {
    node.execute(command).await.unwrap().unwrap();
}

async fn until(node: &Node, holds: fn(&View) -> bool) {
    let waiting = async {
        while !node.read(holds).await.unwrap() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, waiting).await.unwrap();
}

async fn until_blocked(node: &Node) {
    let problems = || node.probes().report().problems;
    let is_blocked = || problems().iter().any(|problem| problem.name == "migration_blocked");
    testkit::eventually("a blocked migration", async || is_blocked().then_some(())).await;
}

/// Covers the rows that have been moved, which a read cannot see yet.
async fn digest(node: &Node) -> String {
    node.read(|view| view.digest(&[&NUMBERED, &NAMED])).await.unwrap().to_string()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes a fixture, when run in a checkout of the release"]
async fn write_fixture() {
    let root = PathBuf::from(std::env::var_os("FIXTURE_DIR").expect("set FIXTURE_DIR"));
    let run = |program: &str, arguments: &[&str]| {
        let status = testkit::command(program).args(arguments).current_dir(&root).status();
        assert!(status.unwrap().success(), "{program} {arguments:?}");
    };
    let node = start::<Stock<0>>(&root.join("stopped"), "127.0.0.1:30781").await;

    let mut items: Vec<_> = (0..ITEMS).map(|number| (number, item(number, 0))).collect();
    items[DUPLICATE as usize].1.name = item(0, 0).name;
    node.execute(Command::Put(items)).await.unwrap().unwrap();
    node.shutdown().await.unwrap();
    drop(node);

    let node = start::<Stock<1>>(&root.join("stopped"), "127.0.0.1:30781").await;
    run("paxosctl", &["snapshot", "stopped"]);
    run("paxosctl", &["trim", "stopped"]);

    node.node().unwrap().raise_level(1).await.unwrap();
    until_blocked(&node).await;
    for (name, seconds) in [("past", 0), ("soon", 10), ("distant", 1000 * 365 * 86_400)] {
        execute(&node, Command::SetAlarm(name.into(), Duration::from_secs(seconds))).await;
    }
    until(&node, |view| view.len(FIRED) == 1).await;
    fs::write(root.join("digest"), digest(&node).await).unwrap();

    // A copy of an idle node's files is what a kill would leave.
    run("cp", &["-a", "stopped", "killed"]);
    run("paxosctl", &["backup", "stopped", root.join("backups").to_str().unwrap()]);
    assert_eq!(node.read(|view| view.len(ALARMS)).await.unwrap(), 2);
    node.shutdown().await.unwrap();
}

async fn restore(root: &Path, address: &str) {
    let url = format!("file://{}/backups", root.display());
    let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();
    backup.verify().await.unwrap();
    restore_stored(&backup, &root.join("restored"), address, &Progress::default()).await.unwrap();
}

/// The digest of the first state that includes the release's last command, which fired a timer.
static LOADED_DIGEST: Mutex<Option<u128>> = Mutex::new(None);

/// A [`Stock`] that sets [`LOADED_DIGEST`].
///
/// A node repeats a blocked move from its first row, which would replace rows that it had misread.
/// A read can come too late for that, but the node asks for the next timer before each step.
struct Observed;

impl TableApp for Observed {
    type Command = Command;
    type Reply = ();
    type Error = String;
    const LEVEL: u32 = 1;
    const TABLES: &[&dyn AnyTable] = Stock::<1>::TABLES;
    const INDEXES: &[&dyn AnyIndex] = Stock::<1>::INDEXES;
    const MIGRATIONS: &[&dyn Migration] = Stock::<1>::MIGRATIONS;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), String> {
        Stock::<1>::apply(tx, cx, command)
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        if view.len(FIRED) > 0 {
            LOADED_DIGEST.lock().unwrap().get_or_insert(view.digest(&[&NUMBERED, &NAMED]));
        }
        Stock::<1>::next_timer(view)
    }
}

#[tokio::test]
async fn each_node_loads_exactly_the_stored_rows() {
    let root = testkit::unpack(ARCHIVE);
    let stored: u128 = fs::read_to_string(root.path().join("digest")).unwrap().parse().unwrap();

    for dir in ["stopped", "killed", "restored"] {
        let address = free_address().to_string();
        if dir == "restored" {
            restore(root.path(), &address).await;
        }

        let node = start::<Observed>(&root.path().join(dir), &address).await;
        testkit::eventually("a loaded state", async || *LOADED_DIGEST.lock().unwrap()).await;
        node.shutdown().await.unwrap();
        assert_eq!(LOADED_DIGEST.lock().unwrap().take(), Some(stored), "{dir}");
    }
}

/// Checks the stored state, lets the timer and the move finish, and checks that after a restart.
async fn check_and_finish(root: &Path, dir: &str, address: &str) {
    let on_shelf = || (3..ITEMS).step_by(SHELVES as usize).map(|number| item(number, 1));
    let node = start::<Stock<1>>(&root.join(dir), address).await;
    until(&node, |view| view.has_migrated(VISIT) && !view.has_migrated(TO_NAMES)).await;
    until_blocked(&node).await;

    // The node may be repeating the move, up to the same row.
    let stored = fs::read_to_string(root.join("digest")).unwrap();
    let has_stored_digest = async || (digest(&node).await == stored).then_some(());
    testkit::eventually("the same digest at the blocked row", has_stored_digest).await;

    let found: Vec<_> =
        node.read(|view| view.index(NUMBERED_BY_SHELF).get(&3).collect()).await.unwrap();
    assert!(found.into_iter().map(|(_, item)| item).eq(on_shelf()));

    execute(&node, Command::Put(vec![(DUPLICATE, item(DUPLICATE, 1))])).await;
    until(&node, |view| view.has_migrated(TO_NAMES) && view.len(FIRED) > 1).await;
    node.shutdown().await.unwrap();
    drop(node);

    let node = start::<Stock<1>>(&root.join(dir), address).await;
    let all: Vec<_> = node.read(|view| view.range(NAMED, ..).collect()).await.unwrap();
    assert!(all.into_iter().map(|(_, item)| item).eq((0..ITEMS).map(|number| item(number, 1))));
    let found: Vec<_> =
        node.read(|view| view.index(NAMED_BY_SHELF).get(&3).collect()).await.unwrap();
    assert!(found.into_iter().map(|(_, item)| item).eq(on_shelf()));

    let fired: Vec<_> = node.read(|view| view.range(FIRED, ..).collect()).await.unwrap();
    assert_eq!(fired, [(0, "past".to_owned()), (1, "soon".to_owned())]);
    assert_eq!(node.read(|view| view.len(ALARMS)).await.unwrap(), 1);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_stopped_node_continues_its_migration_and_its_timers() {
    let root = testkit::unpack(ARCHIVE);
    check_and_finish(root.path(), "stopped", &free_address().to_string()).await;
}

#[tokio::test]
async fn a_killed_node_replays_the_steps_and_the_timer_in_its_log() {
    let root = testkit::unpack(ARCHIVE);
    check_and_finish(root.path(), "killed", &free_address().to_string()).await;
}

#[tokio::test]
async fn a_restored_node_continues_the_migration_and_the_timers() {
    let root = testkit::unpack(ARCHIVE);
    let address = free_address().to_string();
    restore(root.path(), &address).await;
    check_and_finish(root.path(), "restored", &address).await;
}
