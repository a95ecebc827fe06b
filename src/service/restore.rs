//! Creates the first node of a new cluster from a backup.

use std::path::Path;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::Format;

use crate::backup::Backup;
use crate::service::directory::{Directory, Record};
use crate::service::error::ServiceError;
use crate::service::plan::canonical;
use crate::service::profile::Source;
use crate::settings::Settings;

/// Fills an empty directory from a backup, as the only member of a new cluster, which peers reach
/// at `address`. Blocks on the disk.
///
/// Start that node as usual, with the codec of the old cluster. The other nodes join it when they
/// start, with empty directories or restored from the same backup. It waits while a peer still runs
/// the old cluster.
///
/// # Errors
///
/// Fails if the address is invalid, the directory is in use or holds a replica, or the backup cannot
/// be read. The call can then be repeated.
pub fn restore(backup: &Backup, dir: &Path, address: &str) -> Result<ClusterId, ServiceError> {
    let settings = Settings::default().advertise(address);
    settings.check()?;
    let directory = Directory::lock(dir)?;
    if directory.record()?.is_some() {
        return Err(directory.failed(&"it holds a replica; restore into an empty directory"));
    }
    let key = directory.pending_key()?.pin();
    let replica = ReplicaId::new(1);
    let member = Member { id: replica, addresses: vec![canonical(address)], keys: vec![key] };
    let membership =
        Membership::majority(vec![member]).map_err(|error| directory.failed(&error))?;
    // The key is random and belongs to this directory, so no other cluster has this id.
    let (first, _) = key.split_first_chunk().expect("a pin has 32 bytes");
    let cluster = ClusterId::new(u128::from_le_bytes(*first));
    let format = Format { cluster, group: GroupId::default(), replica, membership };

    let info = backup.info();
    let source = Source::Backup { cluster: info.origin.cluster, last: info.last };
    let record = Record::default().unstarted(cluster, source);
    directory.create_replica(&format, &record, settings.wal, |log| {
        backup.found(log).map(drop).map_err(|error| directory.failed(&error))
    })?;
    Ok(cluster)
}
