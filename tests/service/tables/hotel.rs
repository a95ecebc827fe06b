//! A service with mistakes in its code, whose releases the tests of panics and migrations choose.

use std::cell::Cell;
use std::time::Duration;

use paxos::tables::{AnyIndex, AnyTable, Index, Migration, Table, TableApp, Tables, Transaction};
use paxos::{AppNode, Context, TestCluster};
use serde::{Deserialize, Serialize};
use testkit::eventually;
use tokio::time::sleep;

use super::cluster::cause;

/// The guest of each room.
pub(super) const ROOMS: Table<String, String> = Table::new("rooms");
pub(super) const MOVED: Table<String, String> = Table::new("moved");
pub(super) const INITIALS: Table<String, String> = Table::new("initials");
const UNLISTED: Table<String, String> = Table::new("unlisted");
pub(super) const BY_ASCII_NAME: Index<Ascii, String, String> =
    Index::new("by_ascii_name", ROOMS, |guest| Ascii(guest.clone()));

/// Only its `Deserialize` checks the text.
#[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String")]
pub(super) struct Ascii(String);

impl TryFrom<String> for Ascii {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.is_ascii() { Ok(Self(text)) } else { Err("not ASCII") }
    }
}

/// Its first letter has two bytes.
pub(super) const EMILE: &str = "\u{c9}mile";
/// Long enough for the replicas to compare and record their tables.
pub(super) const AUDIT_TIME: Duration = Duration::from_secs(2);

pub(super) const FAULTY: bool = false;
pub(super) const FIXED: bool = true;

#[derive(Clone, Copy)]
pub(super) struct Release {
    pub(super) level: u32,
    pub(super) migrations: &'static [&'static dyn Migration],
    pub(super) indexes: &'static [&'static dyn AnyIndex],
}

pub(super) const FIRST: Release = Release { level: 0, migrations: &[], indexes: &[] };

thread_local! {
    /// What the program of the next start has.
    pub(super) static RELEASE: Cell<Release> = const { Cell::new(FIRST) };
}

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    /// The corrected release also refuses an empty name.
    Book(String, String),
    /// Books the room, and then stores the guest's initial.
    CheckIn(String, String),
    /// Books the room, and then writes to a table that no release lists.
    Bill(String, String),
    ListGuests,
}

/// Each of the two types counts as a build.
pub(super) struct Hotel<const IS_FIXED: bool>;

pub(super) type HotelNode<const IS_FIXED: bool> = AppNode<Tables<Hotel<IS_FIXED>>>;

impl<const IS_FIXED: bool> TableApp for Hotel<IS_FIXED> {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&ROOMS, &MOVED, &INITIALS];
    const WATCHED: &[&dyn AnyTable] = Self::TABLES;
    /// Small, so that a test can make a command read the file.
    const CACHE_BYTES: usize = 512 << 10;

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), ()> {
        match command {
            Command::Book(_, guest) if IS_FIXED && guest.is_empty() => return Err(()),
            Command::Book(room, guest) => tx.insert(ROOMS, &room, &guest),
            Command::CheckIn(room, guest) => {
                tx.insert(ROOMS, &room, &guest);
                tx.insert(INITIALS, &room, &initial::<IS_FIXED>(&guest));
            }
            Command::ListGuests => tx.index(BY_ASCII_NAME).range(..).for_each(drop),
            Command::Bill(room, guest) => {
                tx.insert(ROOMS, &room, &guest);
                tx.insert(UNLISTED, &room, &guest);
            }
        }
        Ok(())
    }

    fn level() -> u32 {
        RELEASE.get().level
    }

    fn indexes() -> Vec<&'static dyn AnyIndex> {
        RELEASE.get().indexes.to_vec()
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        RELEASE.get().migrations.to_vec()
    }
}

pub(super) fn initial<const IS_FIXED: bool>(name: &str) -> String {
    if IS_FIXED { name.chars().take(1).collect() } else { name[..1].to_owned() }
}

pub(super) async fn book<const IS_FIXED: bool>(
    node: &HotelNode<IS_FIXED>,
    room: &str,
    guest: &str,
) {
    node.execute(Command::Book(room.into(), guest.into())).await.unwrap().unwrap();
}

/// Founds a cluster in which Ada has room 1.
pub(super) async fn found<const IS_FIXED: bool>(
    size: usize,
    release: Release,
) -> (TestCluster, Vec<HotelNode<IS_FIXED>>) {
    RELEASE.set(release);
    let cluster = TestCluster::new(size).unwrap();
    let nodes = cluster.start_tables::<Hotel<IS_FIXED>>().await.unwrap();
    book(&nodes[0], "1", "Ada").await;
    sleep(AUDIT_TIME).await;
    (cluster, nodes)
}

pub(super) async fn restart<const IS_FIXED: bool>(
    cluster: &TestCluster,
    index: usize,
    release: Release,
) -> HotelNode<IS_FIXED> {
    RELEASE.set(release);
    cluster.restart_tables(index).await.unwrap()
}

pub(super) async fn roll_out<const IS_FIXED: bool>(
    cluster: &TestCluster,
    release: Release,
) -> Vec<HotelNode<IS_FIXED>> {
    let mut nodes = Vec::new();
    for index in 0..cluster.settings(0).peers.len() {
        nodes.push(restart(cluster, index, release).await);
    }
    nodes
}

/// Returns why the first node does not start with this release, and leaves it stopped.
pub(super) async fn refusal(cluster: &TestCluster, release: Release) -> String {
    RELEASE.set(release);
    cluster.restart_tables::<Hotel<FAULTY>>(0).await.unwrap_err().to_string()
}

/// Returns a node's first answer, with each row as `key=value`.
pub(super) async fn rows<const IS_FIXED: bool>(
    node: &HotelNode<IS_FIXED>,
    table: Table<String, String>,
) -> Vec<String> {
    let show = |(key, value): (String, String)| format!("{key}={value}");
    let read = async || {
        node.read(move |view| view.range(table, ..).map(show).collect::<Vec<_>>()).await.ok()
    };
    eventually("a read", read).await
}

/// Waits until one of the nodes has this problem, and returns its cause.
pub(super) async fn warning<const IS_FIXED: bool>(
    nodes: &[HotelNode<IS_FIXED>],
    name: &str,
) -> String {
    eventually(name, async || nodes.iter().find_map(|node| cause(node, name))).await
}

pub(super) fn has_alarm<const IS_FIXED: bool>(node: &HotelNode<IS_FIXED>) -> bool {
    node.prometheus().contains("divergence_alarm")
}

/// Returns how many copies of all tables the node has taken since its start.
pub(super) fn copies<const IS_FIXED: bool>(node: &HotelNode<IS_FIXED>) -> u64 {
    node.node().unwrap().metrics().snapshots_received
}
