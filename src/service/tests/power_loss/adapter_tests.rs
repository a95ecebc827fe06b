//! Like `procedure_tests`, for a node whose log is in a storage adapter.

use std::path::Path;
use std::sync::LazyLock;

use futures::FutureExt as _;
use paxos_core::ids::{ClusterId, GroupId, Slot};
use paxos_core::port::{Format, Storage as _};
use paxos_env::fs;
use paxos_storage::sim::SimFs;
use paxos_storage::{MemoryStorage, Wal};
use scratch_space::copy_files;
use testkit::PATIENCE;
use tokio::time::timeout;

use super::procedure_tests::{
    self, ADDRESS, BACKUPS, Outcome, TWO_GROUPS, assert_has_both_groups, run_node_with,
    without_node,
};
use super::{interrupt_everywhere, lose_unsynced, on, path};
use crate::operations::backup::Progress;
use crate::operations::backup::stopped::StoppedLog as _;
use crate::operations::backup_store::BackupOptions;
use crate::service::directory::adapter_log::AdapterLog;
use crate::service::directory::opened::{GroupSupport, open_directory};
use crate::service::tests::support::groups::{add, create};
use crate::service::{RestoreOrder, Survivors};
use crate::settings::Settings;
use crate::sim::cluster::world::World;

/// A stopped node with two groups in its adapter.
static SURVIVOR: LazyLock<SimFs> = LazyLock::new(|| {
    let disk = without_node(&TWO_GROUPS);
    in_process(|| on(&disk, restore)).unwrap();
    run_node_with(settings(), &disk, assert_has_both_groups)
});

fn in_process<T>(action: impl FnOnce() -> T) -> T {
    let world = World::new(2);
    world.main_process().enter(action)
}

fn settings() -> Settings {
    let settings = procedure_tests::settings();
    let options = settings.wal.clone();
    settings.storage_adapter(move |dir, format| Wal::open_or_format(dir, format, options.clone()))
}

fn restore() -> Outcome<()> {
    restore_with(&settings())
}

fn restore_with(settings: &Settings) -> Outcome<()> {
    let options = BackupOptions::default();
    let progress = Progress::default();
    let order = RestoreOrder::record_with(settings, ADDRESS)?;
    let restoring = Box::pin(order.restore_url(BACKUPS, &options, None, &progress));

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    // A dead process would keep retrying.
    runtime.block_on(async { timeout(PATIENCE, restoring).await })??;
    Ok(())
}

fn recover_with(settings: &Settings) -> Outcome<()> {
    let progress = Progress::default();
    let survivors = Survivors::inspect_with(settings, &[], &progress).now_or_never().unwrap()?;
    survivors.recover(settings.wal.clone(), false, &progress)?;
    Ok(())
}

/// What a node would start with, apart from its random ids.
#[derive(Debug, Eq, PartialEq)]
enum Start {
    Empty,
    OldCluster(Vec<Slot>),
    NewCluster { committed: Vec<Slot>, storages: usize },
}

fn read_start(old: ClusterId) -> Outcome<Start> {
    let (opened, _) = open_directory(&settings(), GroupSupport::MainAndCreated)?;
    let Some(format) = &opened.format else { return Ok(Start::Empty) };
    let mut log = AdapterLog::open(&opened.directory, &settings().adapters)?.unwrap();
    let mut committed = Vec::new();
    for group in [0, 7].map(GroupId::new) {
        assert!(log.turn_to(group));
        committed.push(log.recovered()?.committed);
    }

    let entries = fs::read_dir(path("replica"))?.flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("storage"));
    let storages = named.filter(|entry| fs::is_dir(entry.path())).count();
    assert_eq!(opened.interrupted_recovery.is_some(), format.cluster == old && storages > 1);
    if format.cluster == old {
        return Ok(Start::OldCluster(committed));
    }

    assert!(opened.lineage.order_for(old).is_some());
    Ok(Start::NewCluster { committed, storages })
}

fn cluster_of(disk: &SimFs, log: &str) -> ClusterId {
    on(&disk.fork(), || Wal::format_of(path(log))).unwrap().cluster
}

fn check_interruptions(disk: &SimFs, old: ClusterId, command: fn() -> Outcome<()>) {
    let start = |disk: &SimFs| on(&disk.snapshot(), || read_start(old));
    let completed = disk.fork();

    in_process(|| {
        on(&completed, command).unwrap();
        lose_unsynced(&completed);
        let before = start(disk).unwrap();
        let after = start(&completed).unwrap();
        assert!(matches!(after, Start::NewCluster { .. }), "{after:?}");

        let check = |disk: &SimFs, case: &str| {
            match start(disk) {
                Ok(found) if found == after => return,
                Ok(found) => assert_eq!(found, before, "{case}"),
                Err(error) => {
                    assert!(error.to_string().contains("repeat the restore"), "{case}: {error}");
                }
            }

            on(disk, command).expect(case);
            lose_unsynced(disk);
            assert_eq!(start(disk).expect(case), after, "{case}");
        };
        interrupt_everywhere(disk, || drop(command()), check);
    });
    run_node_with(settings(), &completed, assert_has_both_groups);
}

#[test]
#[ignore = "slow"]
fn repeat_completes_a_restore_into_an_adapter() {
    let old = cluster_of(&TWO_GROUPS, "replica/data");
    check_interruptions(&without_node(&TWO_GROUPS), old, restore);
}

#[test]
#[ignore = "slow"]
fn repeat_completes_the_recovery_of_an_adapter() {
    let old = cluster_of(&SURVIVOR, "replica/storage");
    check_interruptions(&SURVIVOR, old, || recover_with(&settings()));
}

#[test]
fn order_of_a_recovery_outlasts_a_start_that_could_not_store_it() {
    let old = cluster_of(&SURVIVOR, "replica/storage");
    let disk = SURVIVOR.fork();
    let start = || open_directory(&settings(), GroupSupport::MainAndCreated).unwrap().0;
    in_process(|| {
        on(&disk, || {
            let before = start().lineage;
            assert!(before.order_for(old).is_none());
            recover_with(&settings()).unwrap();

            let first = start();
            first.directory.store_lineage(&before).unwrap();
            first.directory.update(&first.record).unwrap();
            drop(first);
            assert!(start().lineage.order_for(old).is_some());
        });
    });
}

#[test]
fn storage_that_is_emptied_after_its_restore_is_refused() {
    let disk = without_node(&TWO_GROUPS);
    in_process(|| {
        on(&disk, restore).unwrap();
        disk.remove_tree(path("replica/storage"));
        let error = on(&disk, || recover_with(&settings())).unwrap_err();
        assert!(error.to_string().contains("may have forgotten votes"), "{error}");
    });
}

#[test]
fn recovery_keeps_the_data_of_an_adapter_that_opens_the_old_storage_again() {
    let fixed = settings().storage_adapter(|_: &Path, _| {
        let log = path("replica/storage");
        Wal::open(&log, &Wal::format_of(&log)?, settings().wal)
    });

    let disk = SURVIVOR.fork();
    let error = in_process(|| on(&disk, || recover_with(&fixed))).unwrap_err();
    assert!(error.to_string().contains("needs an empty place"), "{error}");
    run_node_with(fixed, &disk, assert_has_both_groups);
}

#[test]
fn storage_that_is_put_back_within_its_last_run_is_refused_until_the_newest_returns() {
    let storage = path("replica/storage");
    let disk = run_node_with(settings(), &SURVIVOR, async |node| {
        create(&node.host(), [8], "sum").await;
        // The group's replica is stored only after `create` has returned.
        add(&node.host(), 8, 1).await;
        copy_files(&storage, Path::new("/var/earlier"));
        add(&node.host(), 8, 1).await;
    });

    in_process(|| {
        on(&disk, || {
            fs::rename(&storage, "/var/newest").unwrap();
            fs::rename("/var/earlier", &storage).unwrap();
            for _ in 0..3 {
                let error = recover_with(&settings()).unwrap_err().to_string();
                assert!(error.contains("lacks writes that it had acknowledged"), "{error}");
                assert_eq!(error.matches("cannot use directory").count(), 1, "{error}");
            }

            fs::remove_dir_all(&storage).unwrap();
            fs::rename("/var/newest", &storage).unwrap();
        });
    });
    run_node_with(settings(), &disk, assert_has_both_groups);
}

#[test]
fn only_an_adapter_with_its_own_thread_writes_marks() {
    let in_memory =
        settings().storage_adapter(|_, format| Ok(MemoryStorage::formatted(format.clone())));
    for (settings, has_marks) in [(in_memory, false), (settings(), true)] {
        let disk = run_node_with(settings, &without_node(&TWO_GROUPS), async |node| {
            create(&node.host(), [8], "sum").await;
            add(&node.host(), 8, 1).await;
        });
        assert_eq!(on(&disk, || fs::is_present(path("replica/storage.marks"))), has_marks);
    }
}

#[test]
fn restore_and_recovery_refuse_a_used_place_before_they_write_to_it() {
    const PLACE: &str = "/var/place";
    let old = on(&TWO_GROUPS.fork(), || Wal::format_of(path("replica/data"))).unwrap();
    let foreign = Format { cluster: ClusterId::new(1), ..old };
    let open_place = move || Wal::open_or_format(PLACE, &foreign, settings().wal);
    let open_new = open_place.clone();
    let outside = settings().storage_adapter(move |dir, format| {
        if Wal::format_of(dir).is_ok() {
            Wal::open(dir, format, settings().wal)
        } else {
            open_new()
        }
    });

    let check = |disk: SimFs, command: fn(&Settings) -> Outcome<()>| {
        in_process(|| {
            on(&disk, || {
                let mut before = open_place().unwrap().recover(1).unwrap();
                let error = command(&outside).unwrap_err();
                assert!(error.to_string().contains("needs an empty place"), "{error}");

                let after = open_place().unwrap().recover(1).unwrap();
                before[0].start = after[0].start;
                before[0].incarnation = after[0].incarnation;
                assert_eq!(after, before);
                command(&settings()).unwrap();
            });
        });
    };
    check(without_node(&TWO_GROUPS), restore_with);
    check(SURVIVOR.fork(), recover_with);
}
