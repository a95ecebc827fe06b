//! An interrupted restore or recovery leaves the old state, the new one, or one that no node starts
//! in. A repeat then gives what an uninterrupted run does.

use std::error::Error;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use paxos_core::ids::{ClusterId, GroupId, Slot};
use paxos_env::fs;
use paxos_storage::inspect::Inspection;
use paxos_storage::sim::{SimFs, SimOp};
use paxos_storage::{SEGMENT_BYTES_MIN, Wal};
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

use super::{DIR, interrupt_everywhere, lose_unsynced, on, path};
use crate::operations::admin::{Answer, Request, Target as _};
use crate::operations::backup::{Backup, Progress, Recovery, survey};
use crate::operations::backup_store::{BackupOptions, StoredBackup};
use crate::service::directory::opened::{GroupSupport, Opened, open_directory};
use crate::service::tests::support::groups::{add, create, kinds, total};
use crate::service::tests::support::nodes::{Words, count, ready, say};
use crate::service::{AppNode, Opener, Survivors, restore, restore_stored};
use crate::settings::{Secret, Settings};
use crate::sim::cluster::world::World;

pub(super) const ADDRESS: &str = "127.0.0.1:7000";
const EXPORT: &str = "/var/export";
pub(super) const BACKUPS: &str = "/var/backups";
const LOG: &str = "replica/data";
const PLAN: &str = "replica/restore/plan.json";
/// On a disk of this size, a restore makes segments of 1 MiB.
const DISK_BYTES: u64 = 32 << 20;

pub(super) type Outcome<T> = Result<T, Box<dyn Error>>;

/// A stopped node with a snapshot and a later write, and its export.
static ONE_GROUP: LazyLock<SimFs> = LazyLock::new(|| {
    let disk = SimFs::for_machine(1);
    disk.make_dirs("/var");
    run_node(&disk, async |node| {
        say(node, "first").await;
        node.node().unwrap().export(EXPORT).await.unwrap();
        say(node, "second").await;
    })
});

/// That node with a second group, and the backup of both.
pub(super) static TWO_GROUPS: LazyLock<SimFs> = LazyLock::new(|| {
    run_node(&ONE_GROUP, async |node| {
        create(&node.host(), [7], "sum").await;
        add(&node.host(), 7, 1).await;

        let request = Request::Backup { url: Some(BACKUPS.to_owned()) };
        let answer = Arc::clone(&node.parts).run_long(request, Progress::default()).await;
        assert!(matches!(answer, Answer::BackedUp(_)), "{answer:?}");
    })
});

pub(super) fn settings() -> Settings {
    let secret: Secret = "the secret of a cluster that is only simulated".parse().unwrap();
    let mut settings = Settings::new(DIR, [ADDRESS], secret);
    settings.wal.segment_bytes = SEGMENT_BYTES_MIN;
    settings.listen(ADDRESS)
}

/// Runs a node on a copy of `disk` until `script` ends, and returns that copy.
fn run_node(disk: &SimFs, script: impl AsyncFnOnce(&AppNode<Words>)) -> SimFs {
    run_node_with(settings(), disk, script)
}

pub(super) fn run_node_with(
    settings: Settings,
    disk: &SimFs,
    script: impl AsyncFnOnce(&AppNode<Words>),
) -> SimFs {
    let world = World::new(1);
    let copy = world.main_process().machine().disk();
    disk.copy_tree("/var", &copy, "/var").unwrap();

    let run = async {
        let node = Opener::new(settings).kinds(kinds()).app(Words::default()).await.unwrap();
        ready(&node).await;
        script(&node).await;
        node.shutdown().await.unwrap();
    };
    world.block_on(run).unwrap();

    let copy = copy.snapshot();
    copy.sync_all();
    copy.set_total_bytes(DISK_BYTES);
    copy
}

/// What a node would start with, apart from its random ids.
#[derive(Debug, Eq, PartialEq)]
enum Start {
    Empty,
    OldCluster(Vec<StoredGroup>),
    NewCluster { groups: Vec<StoredGroup>, has_plan: bool, kept: Vec<StoredGroup> },
}

#[derive(Debug, Eq, PartialEq)]
struct StoredGroup {
    group: GroupId,
    snapshot: Option<Slot>,
    committed: Slot,
}

fn stored_groups(log: PathBuf) -> Vec<StoredGroup> {
    let mut inspection = Inspection::open(log).unwrap();
    let groups = inspection.groups().into_iter().map(|group| {
        inspection.turn_to(group);
        let recovered = inspection.recovered().unwrap();
        assert!(recovered.lost.is_empty());
        let snapshot = recovered.snapshot.map(|meta| meta.slot);
        StoredGroup { group, snapshot, committed: recovered.committed }
    });
    groups.collect()
}

fn read_start(old: ClusterId) -> Outcome<Start> {
    let (Opened { format, lineage, interrupted_recovery, .. }, _) =
        open_directory(&settings(), GroupSupport::MainAndCreated)?;
    let Some(format) = format else { return Ok(Start::Empty) };
    let groups = stored_groups(path(LOG));
    if format.cluster == old {
        return Ok(Start::OldCluster(groups));
    }

    lineage.order_for(old).ok_or("the order to replace the old cluster is lost")?;
    if interrupted_recovery.is_some() {
        return Err("health says that the node is still in its old cluster".into());
    }

    let kept = ['.', '/'].map(|separator| path(&format!("{LOG}{separator}of-cluster-{old}")));
    let kept = kept.into_iter().filter(|log| fs::is_dir(log)).flat_map(stored_groups).collect();
    Ok(Start::NewCluster { groups, has_plan: fs::is_present(path(PLAN)), kept })
}

/// Interrupts `command` everywhere, and returns the disk of an uninterrupted run. A node that
/// refuses to start must name `remedy`.
fn check_interruptions(disk: &SimFs, command: fn() -> Outcome<()>, remedy: &str) -> SimFs {
    let old = on(&ONE_GROUP.fork(), || Wal::format_of(path(LOG))).unwrap().cluster;
    let start = |disk: &SimFs| on(&disk.snapshot(), || read_start(old));

    let world = World::new(2);
    world.main_process().enter(|| {
        let completed = disk.fork();
        on(&completed, command).unwrap();
        lose_unsynced(&completed);
        let before = start(disk).unwrap();
        let after = start(&completed).unwrap();
        assert!(matches!(after, Start::NewCluster { .. }), "{after:?}");

        let check = |disk: &SimFs, case: &str| {
            match start(disk) {
                Ok(found) if found == after => return,
                Ok(found) => assert_eq!(found, before, "{case}"),
                Err(error) => assert!(error.to_string().contains(remedy), "{case}: {error}"),
            }

            on(disk, command).expect(case);
            lose_unsynced(disk);
            assert_eq!(start(disk).expect(case), after, "{case}");
        };
        interrupt_everywhere(disk, || drop(command()), check);
        completed
    })
}

pub(super) fn without_node(disk: &SimFs) -> SimFs {
    let disk = disk.fork();
    disk.remove_tree(DIR);
    disk
}

fn restore_export() -> Outcome<()> {
    restore(&Backup::open(EXPORT)?, Path::new(DIR), ADDRESS)?;
    Ok(())
}

fn restore_backup() -> Outcome<()> {
    async fn find_and_restore() -> Outcome<()> {
        let backup = StoredBackup::find(BACKUPS, &BackupOptions::default()).await?;
        restore_stored(&backup, Path::new(DIR), ADDRESS, &Progress::default()).await?;
        Ok(())
    }

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    // A dead process would keep retrying.
    runtime.block_on(async { timeout(PATIENCE, Box::pin(find_and_restore())).await })?
}

fn recover_log() -> Outcome<()> {
    if Recovery::resume(path(LOG))?.is_none() {
        survey(path(LOG))?.recover(settings().wal)?;
    }
    Ok(())
}

fn recover_groups() -> Outcome<()> {
    if Recovery::resume(path(LOG))?.is_none() {
        let progress = Progress::default();
        let survivors = Survivors::inspect(Path::new(DIR), &[], &progress)?;
        survivors.recover(settings().wal, false, &progress)?;
    }
    Ok(())
}

pub(super) async fn assert_has_both_groups(node: &AppNode<Words>) {
    assert_eq!(count(node, "second").await, 1);
    assert_eq!(total(&node.host(), 7).await, 8);
}

#[test]
#[ignore = "slow"]
fn repeat_completes_the_restore_of_an_export() {
    let disk = check_interruptions(&without_node(&ONE_GROUP), restore_export, "paxosctl restore");
    run_node(&disk, async |node| assert_eq!(count(node, "first").await, 1));
}

#[test]
#[ignore = "slow"]
fn repeat_completes_the_restore_of_many_groups() {
    let disk = check_interruptions(&without_node(&TWO_GROUPS), restore_backup, "paxosctl restore");
    run_node(&disk, assert_has_both_groups);
}

#[test]
#[ignore = "slow"]
fn repeat_completes_a_recovery_inside_a_mount_point() {
    let disk = ONE_GROUP.fork();
    disk.fail(SimOp::Rename, 0, ErrorKind::CrossesDevices);

    let disk = check_interruptions(&disk, recover_log, "paxosctl recover");
    assert!(disk.files().iter().any(|file| file.to_string_lossy().contains("data/of-cluster-")));
    run_node(&disk, async |node| assert_eq!(count(node, "second").await, 1));
}

#[test]
fn restores_and_recoveries_obey_the_rules_of_windows() {
    let old = on(&ONE_GROUP.fork(), || Wal::format_of(path(LOG))).unwrap().cluster;
    let check = |disk: &SimFs, command: fn() -> Outcome<()>| {
        disk.enforce_windows_rules();
        on(disk, command).unwrap();
        assert_eq!(disk.take_violation(), None);
        assert!(matches!(on(disk, || read_start(old)).unwrap(), Start::NewCluster { .. }));
    };

    let two_groups = TWO_GROUPS.fork();
    let world = World::new(2);
    world.main_process().enter(|| {
        check(&without_node(&ONE_GROUP), restore_export);
        check(&without_node(&two_groups), restore_backup);
        check(&two_groups, recover_groups);

        let mount_point = ONE_GROUP.fork();
        mount_point.fail(SimOp::Rename, 0, ErrorKind::CrossesDevices);
        check(&mount_point, recover_log);

        let interrupted = ONE_GROUP.fork();
        check(&interrupted, recover_log);
        on(&interrupted, || fs::rename(path(LOG), path(LOG).with_extension("recovering"))).unwrap();
        check(&interrupted, recover_log);
    });
}

#[test]
#[ignore = "slow"]
fn repeat_completes_the_recovery_of_many_groups() {
    let disk = check_interruptions(&TWO_GROUPS, recover_groups, "paxosctl recover");
    run_node(&disk, assert_has_both_groups);
}

#[test]
fn plan_that_outlives_its_restore_does_not_prevent_a_recovery() {
    let disk = TWO_GROUPS.fork();
    on(&disk, recover_groups).unwrap();
    let plan = disk.contents(path(PLAN)).unwrap();
    let mut plan: serde_json::Value = serde_json::from_slice(&plan).unwrap();
    plan["has_begun"] = true.into();

    let disk = run_node(&disk, async |_| {
        eventually("the end of the restore", async || fs::metadata(path(PLAN)).err()).await;
    });
    // A power loss undoes the deletion.
    disk.replace(path(PLAN), plan.to_string().into_bytes());

    on(&disk, recover_groups).unwrap();
    run_node(&disk, assert_has_both_groups);
}
