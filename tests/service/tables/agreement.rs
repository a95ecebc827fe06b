//! While builds differ, no answer comes from tables that a repair replaces.

use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use paxos::sim::simulate;
use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Tables, Transaction, View};
use paxos::{AppNode, Consistency, Context, ServiceError, Slot, TestCluster, open_tables};
use paxos_env::fs;
use scratch_space::Scratch;
use testkit::eventually;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::state_dir;
use super::map::FILE;
use super::replays::kill;

const NAMES: Table<u64, String> = Table::new("names");
const FOLDED: Index<String, u64, String> =
    Index::new("by_name", NAMES, |name: &String| name.to_lowercase()).unique();
const EXACT: Index<String, u64, String> = Index::new("by_name", NAMES, String::clone).unique();

/// Build 1 has the same code as build 0, and build 2 has edited the function of the index.
struct Register<const BUILD: u8>;

impl<const BUILD: u8> TableApp for Register<BUILD> {
    type Command = String;
    type Reply = bool;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&NAMES];
    const INDEXES: &[&dyn AnyIndex] = if BUILD == 2 { &[&EXACT] } else { &[&FOLDED] };

    fn apply(tx: &mut Transaction, _: &Context, name: String) -> Result<bool, ()> {
        Ok(tx.try_insert(NAMES, &tx.len(NAMES), &name).is_ok())
    }

    fn next_timer(view: &View) -> Option<(SystemTime, String)> {
        let is_due = view.len(NAMES) == 2 && view.get(NAMES, &1).is_some_and(|name| name == "ADA");
        is_due.then(|| (SystemTime::UNIX_EPOCH, "timer".to_owned()))
    }
}

/// **H28** While builds differ, tables give no reply or answer from a slot until most voters have had
/// their digest at that slot or a later one, and have synced their tables since.
#[test]
fn h28_write_that_only_an_edited_index_accepts_is_neither_answered_nor_read() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
        assert_eq!(nodes[0].execute("ada".to_owned()).await, Ok(Ok(true)));
        let edited = cluster.restart_tables::<Register<2>>(2).await.unwrap();
        assert_eq!(edited.execute("bob".to_owned()).await, Ok(Ok(true)));

        let reading = async {
            for _ in 0..20 {
                assert_ne!(edited.read(|view| view.len(NAMES)).await, Ok(3));
                sleep(Duration::from_millis(5)).await;
            }
        };
        let (reply, ()) = tokio::join!(edited.execute("Ada".to_owned()), reading);
        assert_ne!(reply, Ok(Ok(true)));
        let rows =
            eventually("the repair", async || edited.read(|view| view.len(NAMES)).await.ok());
        assert_eq!(rows.await, 2);
    });
}

/// Less than the time from a command to its audit.
const BEFORE_THE_AUDIT: Duration = Duration::from_millis(100);

/// Stops node 1, and has node 2 lead and alone accept a name. Neither running node has a majority then.
async fn with_disputed_name(cluster: &TestCluster) -> AppNode<Tables<Register<2>>> {
    let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
    assert_eq!(nodes[0].execute("ada".to_owned()).await, Ok(Ok(true)));
    let edited = cluster.restart_tables::<Register<2>>(2).await.unwrap();
    let id = edited.node().unwrap().status().replica.replica;
    cluster.stop(1).await;
    eventually("a transfer", async || edited.transfer(Some(id)).await.ok()).await;
    sleep(Duration::from_secs(5)).await;

    assert!(timeout(BEFORE_THE_AUDIT, edited.execute("ADA".to_owned())).await.is_err());
    edited
}

#[test]
fn timer_stream_and_backup_wait_for_the_agreement_too() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let edited = with_disputed_name(&cluster).await;
        let node = edited.node().unwrap();
        let scratch = Scratch::new();

        let mut commands = node.commands_from(node.status().replica.applied);
        assert!(timeout(BEFORE_THE_AUDIT, commands.next()).await.is_err());
        assert!(node.export(scratch.path().join("backup")).await.is_err());

        let third = cluster.restart_tables::<Register<0>>(1).await.unwrap();
        let rows =
            eventually("the verdict", async || third.read(|view| view.len(NAMES)).await.ok());
        assert_eq!(rows.await, 1, "only the replica that was repaired has had a timer");
    });
}

#[test]
fn stale_read_without_a_leader_waits_if_a_voter_has_differed() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let edited = with_disputed_name(&cluster).await;
        kill(&cluster, &[0]).await;
        sleep(Duration::from_secs(5)).await;

        let rows = edited.read_with(Consistency::AtLeast(Slot::ZERO), |view| view.len(NAMES));
        assert!(rows.await.is_err());
    });
}

#[test]
fn end_of_a_rollout_releases_no_reply_that_the_others_have_computed_otherwise() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
        assert_eq!(nodes[0].execute("ada".to_owned()).await, Ok(Ok(true)));
        let edited = cluster.restart_tables::<Register<2>>(2).await.unwrap();
        sleep(Duration::from_secs(5)).await;

        let finishing = async {
            sleep(BEFORE_THE_AUDIT).await;
            tokio::join!(cluster.stop(0), cluster.stop(1));
            try_join_all((0..2).map(|index| cluster.open_tables::<Register<2>>(index))).await
        };
        let (reply, others) = tokio::join!(edited.execute("Ada".to_owned()), finishing);
        let _others = others.unwrap();
        assert_ne!(reply, Ok(Ok(true)));
        let rows =
            eventually("the repair", async || edited.read(|view| view.len(NAMES)).await.ok());
        assert_eq!(rows.await, 1);
    });
}

#[test]
fn h28_answered_write_outlasts_kills_and_a_rollback() {
    simulate(async {
        for (is_third_down, first_rolled_back) in [(true, 1), (true, 0), (false, 0)] {
            let cluster = TestCluster::new(3).unwrap();
            let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
            assert_eq!(nodes[0].execute("ada".to_owned()).await, Ok(Ok(true)));
            let edited = cluster.restart_tables::<Register<2>>(0).await.unwrap();
            cluster.restart_tables::<Register<2>>(1).await.unwrap();
            if is_third_down {
                cluster.stop(2).await;
            }
            sleep(Duration::from_secs(5)).await;

            assert_eq!(edited.execute("Ada".to_owned()).await, Ok(Ok(true)));
            kill(&cluster, &[0, 1, 2]).await;
            for index in 0..3 {
                // Release 0.1.8 does not read the digest in it.
                fs::remove_file(cluster.dir(index).join("audit/0/applied")).unwrap();
            }

            if first_rolled_back > 0 {
                cluster.open_tables::<Register<2>>(0).await.unwrap();
            }
            let opening =
                (first_rolled_back..3).map(|index| cluster.open_tables::<Register<0>>(index));
            for node in try_join_all(opening).await.unwrap() {
                let read = async || node.read(|view| view.len(NAMES)).await.ok();
                assert_eq!(
                    eventually("a read", read).await,
                    2,
                    "{is_third_down} {first_rolled_back}"
                );
            }
        }
    });
}

/// **H30** Tables note their digest before each slot's replies. A replay under another build that reaches
/// the noted slot with another digest counts as changed.
#[test]
fn h30_rollback_of_equal_builds_after_a_kill_is_refused_if_it_would_undo_a_write() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Register<2>>().await.unwrap();
        for name in ["ada", "Ada"] {
            assert_eq!(nodes[0].execute(name.to_owned()).await, Ok(Ok(true)));
        }
        kill(&cluster, &[0, 1, 2]).await;

        let opening = (0..3).map(|index| cluster.open_tables::<Register<0>>(index));
        for node in try_join_all(opening).await.unwrap() {
            assert!(matches!(node.ready().await, Err(ServiceError::ChangedReplay(_))));
        }
        for node in cluster.start_tables::<Register<2>>().await.unwrap() {
            assert_eq!(node.read(|view| view.len(NAMES)).await, Ok(2));
        }
    });
}

#[test]
fn builds_that_agree_do_not_wait_for_an_audit_or_a_stopped_member() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        cluster.start_tables::<Register<0>>().await.unwrap();
        let other = cluster.restart_tables::<Register<1>>(2).await.unwrap();
        cluster.stop(1).await;
        eventually("a leader", async || other.execute("ada".to_owned()).await.ok()).await.unwrap();

        let began = Instant::now();
        for number in 2..22 {
            assert_eq!(other.execute(number.to_string()).await, Ok(Ok(true)));
            assert_eq!(other.read(|view| view.len(NAMES)).await, Ok(number));
        }
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    });
}

/// Under H28 the rows would be in the voters' files before the reply.
#[test]
fn observer_of_another_build_costs_no_sync_and_gets_its_answers() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Register<0>>().await.unwrap();
        let scratch = Scratch::new();
        let mut settings = cluster.settings(0).listen("127.0.0.1:9000");
        settings.dir = Some(scratch.path().join("observer"));
        settings.observer = true;
        let observer = open_tables::<Register<1>>(settings).await.unwrap();
        observer.ready().await.unwrap();
        assert_eq!(observer.execute("ada".to_owned()).await, Ok(Ok(true)));
        cluster.stop(2).await;
        sleep(Duration::from_secs(10)).await;

        let began = Instant::now();
        let file = state_dir(&cluster, 0).join(FILE);
        let mut syncs = 0;
        for number in 2..22 {
            let before = fs::read(&file).unwrap();
            assert_eq!(nodes[0].execute(number.to_string()).await, Ok(Ok(true)));
            assert_eq!(observer.read(|view| view.len(NAMES)).await, Ok(number));
            syncs += u32::from(fs::read(&file).unwrap() != before);
        }
        assert!(syncs < 5, "{syncs}");
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    });
}
