//! Tables in whole clusters: clients, groups, upgrades, repairs, backups and the move from an app.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::try_join_all;
use paxos::app::Query;
use paxos::operations::backup::Backup;
use paxos::sim::simulate;
use paxos::tables::{
    Amount, AnyTable, AppState, Table, TableApp, Tables, Transaction, View, open_tables,
};
use paxos::{
    AppNode, Change, ClientError, Context, GroupId, Kinds, Node, Opener, Rejection, RequestNumber,
    SessionRequest, StateDir, StateMachine, TestCluster,
};
use paxos_core::quorum::QuorumRule;
use paxos_env::fs::{self, File};
use rust_decimal::Decimal;
use scratch_space::Scratch;
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually, until_within};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::map::{FILE, apply};
use crate::support::counters::Counter;

pub(super) const COUNTS: Table<String, Count> = Table::new("counts");
/// Its keys are stored as text.
pub(super) const PRICES: Table<Decimal, ()> = Table::new("prices");
type OfferKey = (Amount, (i128, u128), Option<Amount>);
const OFFERS: Table<OfferKey, ()> = Table::new("offers");
const LOGINS: Table<Option<Login>, Option<Login>> = Table::new("logins");

#[derive(Deserialize, Serialize)]
pub(super) struct Count {
    times: u64,
}

/// It cannot read what it writes.
#[derive(Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct Login {
    #[serde(skip_serializing)]
    password: String,
}

/// Counts words, and refuses the empty one.
pub(super) struct Tally;

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Say(String),
    Price(Decimal),
    Offer(Amount),
    HideKey,
    HideValue,
}

impl TableApp for Tally {
    type Command = Command;
    type Reply = u64;
    type Error = String;
    const TABLES: &[&dyn AnyTable] = &[&COUNTS, &PRICES, &OFFERS, &LOGINS];
    const CACHE_BYTES: usize = 64 << 10;

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<u64, String> {
        let (key, value) = match command {
            Command::Say(word) => return count(tx, &word),
            Command::Price(price) => {
                tx.insert(PRICES, &price, &());
                return Ok(0);
            }
            Command::Offer(amount) => {
                tx.insert(OFFERS, &(amount, (10, 0), Some(10.into())), &());
                return Ok(0);
            }
            Command::HideKey => (Some(Login::default()), None),
            Command::HideValue => (None, Some(Login::default())),
        };

        let times = count(tx, "hidden");
        tx.insert(LOGINS, &key, &value);
        times
    }

    fn import(tx: &mut Transaction, state: AppState) -> io::Result<()> {
        let Counter(total) = state.decode()?;
        for word in 0..50 {
            tx.insert(COUNTS, &word.to_string(), &Count { times: total / 50 });
        }
        Ok(())
    }
}

fn count(tx: &mut Transaction, word: &str) -> Result<u64, String> {
    let times = Times(word.to_owned()).answer(tx) + 1;
    tx.insert(COUNTS, word, &Count { times });
    if word.is_empty() { Err("no word".into()) } else { Ok(times) }
}

#[derive(Deserialize, Serialize)]
struct Times(String);

impl Query<View> for Times {
    type Answer = u64;

    fn answer(self, view: &View) -> u64 {
        view.get(COUNTS, &self.0).map_or(0, |count| count.times)
    }
}

const NEXT_COUNTS: Table<String, NextCount> = Table::new("counts");
const BANNED: Table<String, ()> = Table::new("banned");

#[derive(Deserialize, Serialize)]
#[serde(default)]
struct NextCount {
    times: u64,
    weight: u8,
}

impl Default for NextCount {
    fn default() -> Self {
        Self { times: 0, weight: 10 }
    }
}

/// The next release has another field, table and command, and counts "bug" twice.
struct NextTally;

#[derive(Deserialize, Serialize)]
enum NextCommand {
    Ban(String),
    Say(String),
}

impl TableApp for NextTally {
    type Command = NextCommand;
    type Reply = u64;
    type Error = String;
    const TABLES: &[&dyn AnyTable] = &[&BANNED, &NEXT_COUNTS];

    fn apply(tx: &mut Transaction, _: &Context, command: NextCommand) -> Result<u64, String> {
        match command {
            NextCommand::Ban(word) => {
                tx.insert(BANNED, &word, &());
                Ok(0)
            }
            NextCommand::Say(word) => {
                let mut count = tx.get(NEXT_COUNTS, &word).unwrap_or_default();
                count.times += 1 + u64::from(word == "bug");
                tx.insert(NEXT_COUNTS, &word, &count);
                Ok(count.times)
            }
        }
    }
}

pub(super) type TallyNode = AppNode<Tables<Tally>>;

pub(super) fn say(word: &str) -> Command {
    Command::Say(word.to_owned())
}

pub(super) fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(3).unwrap();
    cluster.settings_mut().node.digest_slots = 4;
    cluster.settings_mut().scrub_interval = Some(Duration::from_secs(2));
    cluster
}

/// Writes enough slots for several comparisons of digests.
async fn say_many(node: &TallyNode) {
    for number in 0..20 {
        node.execute(say(&number.to_string())).await.unwrap().unwrap();
    }
}

pub(super) async fn times(node: &TallyNode, word: &str) -> u64 {
    let read = async || {
        let query = Times(word.to_owned());
        node.read(|view| query.answer(view)).await.ok()
    };
    eventually("a read", read).await
}

pub(super) fn state_dir(cluster: &TestCluster, index: usize) -> PathBuf {
    let only_child = |dir| fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    only_child(only_child(cluster.dir(index).join("replica/state")))
}

pub(super) async fn wipe(cluster: &TestCluster, index: usize) {
    cluster.stop(index).await;
    fs::remove_dir_all(cluster.dir(index)).unwrap();
}

/// Exports `node`'s state, deletes the cluster, and restores the export on the first node.
pub(super) async fn restore(cluster: &TestCluster, node: &Node<impl StateMachine>) {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    node.export(&file).await.unwrap();
    for index in 0..3 {
        wipe(cluster, index).await;
    }

    let address = &cluster.settings(0).peers[0];
    paxos::service::restore(&Backup::open(&file).unwrap(), &cluster.dir(0), address).unwrap();
}

/// Returns the cause of a node's problem, if it has that.
pub(super) fn cause<A: TableApp>(node: &AppNode<Tables<A>>, name: &str) -> Option<String> {
    let mut problems = node.node().unwrap().problems().list().into_iter();
    problems.find(|problem| problem.name == name).map(|problem| problem.cause)
}

#[track_caller]
pub(super) fn assert_mentions(error: &impl ToString, expected: &str) {
    assert!(error.to_string().contains(expected), "{}", error.to_string());
}

#[test]
fn remote_client_has_errors_sessions_queries_and_waits() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        nodes.iter().for_each(TallyNode::serve_queries::<Times>);
        let client = paxos::connect::<Tables<Tally>>(cluster.settings(0)).await.unwrap();

        let replies = client.execute_all(vec![say("a"), say(""), say("a")]).await.unwrap();
        assert_eq!(replies, [Ok(1), Err("no word".into()), Ok(2)]);
        assert_eq!(client.query(Times(String::new())).await, Ok(0));

        let mut changes = nodes[2].changes(|view| view.len(COUNTS));
        assert_eq!(changes.next().await, Ok(1));
        let session = client.open_session(PATIENCE).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        for _ in 0..2 {
            assert_eq!(client.execute_in_session(request, say("b")).await.unwrap().reply, Ok(1));
        }
        assert_eq!(changes.next().await, Ok(2));

        assert_mentions(
            &nodes[1].read(|view| view.len(BANNED)).await.unwrap_err(),
            "lists no table",
        );
        assert_eq!(times(&nodes[1], "b").await, 1);
    });
}

#[tokio::test]
async fn slow_read_keeps_its_view_and_holds_up_nothing_until_its_timeout() {
    let mut cluster = TestCluster::new(1).unwrap();
    cluster.settings_mut().node.request_timeout = PATIENCE;
    let node = cluster.start_tables::<Tally>().await.unwrap().remove(0);
    node.execute(say("a")).await.unwrap().unwrap();

    let (began_tx, began_rx) = oneshot::channel();
    let (resume_tx, resume_rx) = mpsc::channel();
    let slow = node.read(move |view| {
        began_tx.send(()).unwrap();
        resume_rx.recv().unwrap();
        view.range(COUNTS, ..).count()
    });
    let others = async {
        began_rx.await.unwrap();
        say_many(&node).await;
        assert_eq!(times(&node, "19").await, 1);
        resume_tx.send(()).unwrap();
    };
    assert_eq!(tokio::join!(slow, others).0, Ok(1));

    let (finished_tx, finished_rx) = oneshot::channel();
    let (resume_tx, resume_rx) = mpsc::channel::<()>();
    let impatient = node.group().with_timeout(Duration::from_millis(300));
    let late = impatient.read(move |view| {
        resume_rx.recv_timeout(PATIENCE).unwrap_err();
        finished_tx.send(view.len(COUNTS)).unwrap();
    });
    assert!(late.await.unwrap_err().is_retryable());
    drop(resume_tx);
    assert!(finished_rx.await.is_err(), "the read went on");
    cluster.stop(0).await;
}

#[test]
fn dump_shows_the_amounts_of_a_key_as_decimals() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Tally>().await.unwrap().remove(0);
        node.execute(Command::Offer("-9.25".parse().unwrap())).await.unwrap().unwrap();
        cluster.stop(0).await;

        let mut text = Vec::new();
        paxos::dump::Dump::of_tables::<Tally>().unwrap().write(cluster.dir(0), &mut text).unwrap();
        assert_mentions(&String::from_utf8(text).unwrap(), r#"["-9.25",[10,0],"10"]"#);
    });
}

#[test]
#[ignore = "slow"]
fn each_group_has_its_own_tables() {
    simulate(async {
        let cluster = cluster();
        let open = |index| {
            let kinds = Kinds::new().tables::<Tally>("tally").queries::<Tables<Tally>, Times>();
            Opener::new(cluster.settings(index)).kinds(kinds).tables::<Tally>()
        };
        let nodes = try_join_all((0..3).map(open)).await.unwrap();
        try_join_all(nodes.iter().map(|node| node.ready())).await.unwrap();

        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        for id in [1, 2].map(GroupId::new) {
            eventually("a group", async || nodes[0].host().create(id, "tally").await.ok()).await;
            let group = client.group::<Tables<Tally>>(id).await.unwrap();
            assert_eq!(group.execute(say("a")).await, Ok(Ok(1)));
            assert_eq!(group.query(Times("a".into())).await, Ok(1));
        }
        assert_eq!(times(&nodes[1], "a").await, 0);
    });
}

#[test]
#[ignore = "slow"]
fn mixed_releases_agree_and_check_commands_but_a_bug_is_caught() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        say_many(&nodes[0]).await;

        let next = cluster.restart_tables::<NextTally>(2).await.unwrap();
        say_many(&nodes[0]).await;
        let refusal = next.execute(NextCommand::Ban("a".into())).await.unwrap_err();
        assert!(matches!(refusal, ClientError::Rejected(Rejection::Unsupported(_))), "{refusal}");
        assert_eq!(next.execute(NextCommand::Say("7".into())).await, Ok(Ok(3)));

        nodes[0].execute(say("bug")).await.unwrap().unwrap();
        say_many(&nodes[0]).await;
        until_within(PATIENCE, "the alarm", || next.prometheus().contains("divergence_alarm"))
            .await;
        assert_eq!(times(&cluster.restart_tables(2).await.unwrap(), "bug").await, 1);
    });
}

#[tokio::test]
async fn rollback_is_refused_once_a_new_table_has_rows() {
    let scratch = Scratch::new();
    let dir = StateDir::unmanaged(scratch.path());
    apply(&mut Tables::<NextTally>::open(&dir).unwrap(), vec![NextCommand::Say("a".into())]).await;
    apply(&mut Tables::<Tally>::open(&dir).unwrap(), vec![say("a")]).await;

    apply(&mut Tables::<NextTally>::open(&dir).unwrap(), vec![NextCommand::Ban("a".into())]).await;
    assert_mentions(&Tables::<Tally>::open(&dir).unwrap_err(), "the table \"banned\" has rows");
}

#[test]
#[ignore = "slow"]
fn tables_come_back_after_an_absence_a_wipe_damage_and_a_restore() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        say_many(&nodes[0]).await;
        cluster.stop(2).await;
        say_many(&nodes[0]).await;
        for node in nodes[..2].iter().filter_map(|node| node.node()) {
            node.snapshot().await.unwrap();
            node.trim(None).await.unwrap();
        }
        assert_eq!(times(&cluster.restart_tables(2).await.unwrap(), "19").await, 2);

        wipe(&cluster, 2).await;
        assert_eq!(times(&cluster.restart_tables(2).await.unwrap(), "19").await, 2);

        let file = File::options().write(true).open(state_dir(&cluster, 1).join(FILE)).unwrap();
        file.write_all_at(&[7; 4096], 4096).unwrap();
        let is_repaired = || {
            nodes[1].prometheus().lines().any(|line| {
                line.starts_with("paxos_damage_repaired_total") && line.ends_with("\"state\"} 1")
            })
        };
        until_within(PATIENCE, "a repair", is_repaired).await;
        assert_eq!(times(&nodes[1], "19").await, 2);

        restore(&cluster, nodes[0].node().unwrap()).await;
        for node in cluster.start_tables().await.unwrap() {
            assert_eq!(times(&node, "19").await, 2);
        }
    });
}

#[test]
#[ignore = "slow"]
fn damaged_voter_gets_a_copy_from_members_that_it_never_knew() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        say_many(&nodes[0]).await;
        cluster.stop(2).await;
        let file = File::options().write(true).open(state_dir(&cluster, 2).join(FILE)).unwrap();
        file.write_all_at(&[7; 8192], 0).unwrap();

        // The voters grow to five, and the two that the damaged one knows then stop.
        let scratch = Scratch::new();
        let mut new = Vec::new();
        for port in [9000, 9001] {
            let mut settings = cluster.settings(0).listen(format!("127.0.0.1:{port}"));
            settings.dir = Some(scratch.path().join(port.to_string()));
            settings.observer = true;
            let node = open_tables::<Tally>(settings).await.unwrap();
            node.ready().await.unwrap();
            new.push(node);
        }
        let voters: Vec<_> = new[1].membership().unwrap().members().cloned().collect();
        let change = Change::Set { voters, observers: Vec::new(), rule: QuorumRule::Majority };
        eventually("five voters", async || new[1].reconfigure(change.clone()).await.ok()).await;
        say_many(&new[0]).await;
        for node in new.iter().filter_map(|node| node.node()) {
            node.snapshot().await.unwrap();
            node.trim(None).await.unwrap();
        }
        cluster.stop(0).await;
        cluster.stop(1).await;

        let returned = cluster.open_tables::<Tally>(2).await.unwrap();
        assert_eq!(times(&returned, "19").await, 2);
        assert_eq!(returned.membership().unwrap().voters().len(), 5);
    });
}

#[test]
fn app_moves_to_tables_through_a_backup() {
    simulate(async {
        let cluster = cluster();
        let apps = cluster.start(Counter::default).await.unwrap();
        apps[0].execute(100).await.unwrap();
        restore(&cluster, apps[0].node().unwrap()).await;
        assert_mentions(
            &cluster.start_tables::<NextTally>().await.unwrap_err(),
            "`TableApp::import`",
        );

        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        say_many(&nodes[0]).await;
        for node in &nodes {
            assert_eq!([times(node, "19").await, times(node, "49").await], [3, 2]);
        }
        assert_mentions(
            &cluster.restart(2, Counter::default()).await.unwrap_err(),
            "of a `TableApp`",
        );
    });
}

#[test]
fn app_does_not_move_in_place_or_node_by_node() {
    simulate(async {
        let cluster = cluster();
        let apps = cluster.start(Counter::default).await.unwrap();
        apps[2].execute(1).await.unwrap();
        assert_mentions(
            &cluster.restart_tables::<Tally>(2).await.unwrap_err(),
            "Moving from an App",
        );
        let app = cluster.restart(2, Counter::default()).await.unwrap();
        assert_eq!(app.execute(1).await, Ok(2));

        wipe(&cluster, 2).await;
        for node in apps[..2].iter().filter_map(|app| app.node()) {
            node.snapshot().await.unwrap();
            node.trim(None).await.unwrap();
        }
        let joined = cluster.open_tables::<Tally>(2).await.unwrap();
        assert_mentions(&timeout(PATIENCE, joined.stopped()).await.unwrap(), "Moving from an App");
    });
}
