//! What a node has read from its directory stays there, and what it deletes goes entirely.

use std::path::Path;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use paxos_env::fs;
use paxos_storage::WalOptions;
use paxos_storage::sim::SimFs;

use super::{DIR, interrupt_everywhere, lose_unsynced, on, path};
use crate::service::ServiceError;
use crate::service::directory::{Directory, Record};

const CLUSTER: ClusterId = ClusterId::new(7);

fn lock() -> Result<Directory, ServiceError> {
    Directory::lock(Path::new(DIR))
}

fn create_replica() -> Result<(), ServiceError> {
    let directory = lock()?;
    if directory.record()?.is_some() {
        return Ok(());
    }

    directory.pending_key()?;
    let replica = ReplicaId::new(1);
    let membership = Membership::voters_only([replica]).unwrap();
    let format = Format { cluster: CLUSTER, group: GroupId::default(), replica, membership };
    directory.create_replica(&format, &Record::default(), WalOptions::default(), |_| Ok(()))
}

fn disk_with_replica() -> SimFs {
    let disk = SimFs::for_machine(1);
    on(&disk, create_replica).unwrap();
    disk
}

#[test]
fn replica_of_a_second_attempt_is_durable() {
    let check = |disk: &SimFs, case: &str| {
        on(disk, create_replica).expect(case);
        lose_unsynced(disk);
        let (_, format) = on(disk, || lock()?.replica()).expect(case);
        assert_eq!(format.cluster, CLUSTER);
    };
    interrupt_everywhere(&SimFs::for_machine(1), || drop(create_replica()), check);
}

#[test]
fn record_that_a_start_has_read_is_durable() {
    let record = Record { is_unstarted: true, ..Record::default() };
    let update = || drop(lock().and_then(|directory| directory.update(&record)));

    interrupt_everywhere(&disk_with_replica(), update, |disk, case| {
        let read = || on(disk, || lock()?.record()).expect(case);
        let before = read();
        lose_unsynced(disk);
        assert_eq!(read(), before, "{case}");
    });
}

#[test]
fn repeat_completes_the_deletion_of_a_replaced_replica() {
    let disk = disk_with_replica();
    disk.replace(path("replica/state/file"), vec![1]);
    on(&disk, || lock()?.set_replica_aside()).unwrap();
    let delete = || drop(lock().inspect(|directory| directory.delete_replaced(CLUSTER)));

    interrupt_everywhere(&disk, delete, |disk, case| {
        on(disk, delete);
        assert_eq!(on(disk, || fs::read_dir(DIR)).unwrap().count(), 0, "{case}");
    });
}
