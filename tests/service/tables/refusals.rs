//! A release that is refused does not keep the right one from starting.

use std::cell::Cell;

use paxos::sim::simulate;
use paxos::tables::{AnyTable, Migration, MoveRows, Table, TableApp, Tables, Transaction};
use paxos::{Context, StateDir, StateMachine as _};
use paxos_env::fs;
use tempfile::tempdir;
use testkit::eventually;

use super::cluster::{assert_mentions, cluster, restore, state_dir};
use super::map::apply;
use crate::support::counters::Counter;

const OLD: Table<u8, ()> = Table::new("old");
const NEW: Table<u16, ()> = Table::new("new");
const WIDEN: &dyn Migration = &MoveRows::new("widen", 1, OLD, NEW, |key, ()| (key.into(), ()));

thread_local! {
    static RELEASE: Cell<u32> = Cell::default();
}

/// Release 1 moves the rows. Release 2 drops the old table, and release 3 only has a higher level.
/// Release 4 has that table again.
struct Rooms;

impl TableApp for Rooms {
    type Command = u8;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&OLD, &NEW];
    /// Small, so that deleting a hundred rows takes several commits.
    const CACHE_BYTES: usize = 64 << 10;

    fn apply(tx: &mut Transaction, _: &Context, key: u8) -> Result<(), ()> {
        tx.insert(OLD, &key, &());
        Ok(())
    }

    fn level() -> u32 {
        RELEASE.get()
    }

    fn tables() -> Vec<&'static dyn AnyTable> {
        if matches!(RELEASE.get(), 2 | 3) { vec![&NEW] } else { Self::TABLES.to_vec() }
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        if RELEASE.get() == 1 { vec![WIDEN] } else { Vec::new() }
    }
}

#[test]
#[ignore = "slow"]
fn backup_that_a_later_release_has_refused_opens_with_the_right_one() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Rooms>().await.unwrap();
        nodes[0].execute(7).await.unwrap().unwrap();
        restore(&cluster, nodes[0].node().unwrap()).await;

        RELEASE.set(2);
        assert_mentions(&cluster.start_tables::<Rooms>().await.unwrap_err(), "\"old\" has rows");
        let record = fs::read(state_dir(&cluster, 0).join("migration-names")).unwrap_or_default();
        assert_eq!(record, b"", "the refused start has recorded its level");

        RELEASE.set(1);
        for node in cluster.start_tables::<Rooms>().await.unwrap() {
            assert_eq!(node.read(|view| view.contains(OLD, &7)).await, Ok(true));
        }
    });
}

#[test]
fn table_that_is_dropped_from_a_backup_needs_the_setting_only_once() {
    simulate(async {
        let mut cluster = cluster();
        let nodes = cluster.start_tables::<Rooms>().await.unwrap();
        nodes[0].execute_all((0..100).collect()).await.unwrap();
        restore(&cluster, nodes[0].node().unwrap()).await;

        RELEASE.set(2);
        for names in [vec!["old".to_owned()], Vec::new()] {
            cluster.settings_mut().drop_fields = names;
            cluster.start_tables::<Rooms>().await.unwrap();
        }

        RELEASE.set(0);
        for node in cluster.start_tables::<Rooms>().await.unwrap() {
            assert_eq!(node.read(|view| view.range(OLD, ..).count()).await, Ok(0));
        }
    });
}

#[test]
#[ignore = "slow"]
fn backup_of_an_app_that_tables_have_refused_opens_with_the_app() {
    simulate(async {
        let cluster = cluster();
        let apps = cluster.start(Counter::default).await.unwrap();
        apps[0].execute(1).await.unwrap();
        restore(&cluster, apps[0].node().unwrap()).await;

        assert_mentions(&cluster.start_tables::<Rooms>().await.unwrap_err(), "`TableApp::import`");
        let apps = cluster.start(Counter::default).await.unwrap();
        assert_eq!(apps[0].execute(1).await, Ok(2));
    });
}

#[test]
fn refused_rollback_keeps_the_record_of_the_release_that_ran() {
    simulate(async {
        RELEASE.set(3);
        let cluster = cluster();
        let nodes = cluster.start_tables::<Rooms>().await.unwrap();
        eventually("the raise", async || nodes[0].node()?.raise_level(3).await.ok()).await;
        nodes[0].node().unwrap().snapshot().await.unwrap();
        nodes[0].node().unwrap().trim(None).await.unwrap();

        RELEASE.set(2);
        assert_mentions(&cluster.restart_tables::<Rooms>(0).await.unwrap_err(), "level");
        let record = fs::read_to_string(state_dir(&cluster, 0).join("migration-names")).unwrap();
        let facts = r#"facts {"build":null,"previous_build":null,"stored_level":3}"#;
        assert_eq!(record.lines().collect::<Vec<_>>(), ["3", facts]);
    });
}

#[test]
fn rollback_below_the_level_is_refused_before_it_deletes_data() {
    simulate(async {
        RELEASE.set(4);
        let mut cluster = cluster();
        let nodes = cluster.start_tables::<Rooms>().await.unwrap();
        eventually("the raise", async || nodes[0].node()?.raise_level(4).await.ok()).await;
        nodes[0].execute(7).await.unwrap().unwrap();
        for node in &nodes {
            node.read(|_| ()).await.unwrap();
        }
        for index in 0..nodes.len() {
            cluster.stop(index).await;
        }

        RELEASE.set(2);
        cluster.settings_mut().drop_fields = vec!["old".to_owned()];
        assert_mentions(&cluster.start_tables::<Rooms>().await.unwrap_err(), "deleted nothing");

        RELEASE.set(4);
        cluster.settings_mut().drop_fields.clear();
        for node in cluster.start_tables::<Rooms>().await.unwrap() {
            assert_eq!(node.read(|view| view.contains(OLD, &7)).await, Ok(true));
        }
    });
}

#[tokio::test]
async fn new_replica_that_has_refused_its_first_copy_opens_with_the_right_release() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let open = |index: usize, release| {
        RELEASE.set(release);
        Tables::<Rooms>::open(&StateDir::unmanaged(dirs[index].path())).unwrap()
    };
    let mut peer = open(0, 1);
    apply(&mut peer, vec![7]).await;

    open(1, 2).restore(peer.applied(), peer.snapshot().await.unwrap()).await.unwrap_err();
    open(1, 1).restore(peer.applied(), peer.snapshot().await.unwrap()).await.unwrap();

    // A replica that has run before keeps its record.
    let other = tempdir().unwrap();
    RELEASE.set(2);
    let reopen = || Tables::<Rooms>::open(&StateDir::unmanaged(other.path())).unwrap();
    drop(reopen());
    reopen().restore_in_place(peer.applied(), peer.snapshot().await.unwrap()).await.unwrap_err();
    assert_eq!(fs::read(other.path().join("migration-names")).unwrap(), b"2");
}
