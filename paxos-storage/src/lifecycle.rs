//! The rules for creating and retiring groups, which all storages of this crate share.

use std::collections::BTreeSet;

use paxos_core::ids::GroupId;
use paxos_core::port::{Format, StorageError};

use crate::layout::Owner;
use crate::retired::Retired;
use crate::returns::{RETURNED_ID_MIN, Returns};

/// Checks that these replicas are the owner's or return to it, and never existed in its storage.
pub(crate) fn check_new(
    formats: &[Format],
    owner: Owner,
    retired: &Retired,
    returns: &Returns,
    exists: impl Fn(GroupId) -> bool,
) -> Result<(), StorageError> {
    let mut seen = BTreeSet::new();
    for Format { cluster, group, replica, .. } in formats {
        let is_return = *replica >= RETURNED_ID_MIN && *replica > owner.replica;
        let latest = returns.get(group).map_or(owner.replica, |latest| latest.replica);
        let why = if *cluster != owner.cluster || *replica != owner.replica && !is_return {
            format!(
                "it is for cluster {cluster}, {replica}, and the storage belongs to cluster {}, {}",
                owner.cluster, owner.replica
            )
        } else if retired.contains(*group) && *replica <= latest {
            "its id is retired, and an empty replica would have forgotten its promises; choose a \
             new id"
                .to_owned()
        } else if exists(*group) || !seen.insert(*group) {
            "it already exists".to_owned()
        } else {
            continue;
        };
        return Err(StorageError::Mismatch { what: format!("cannot create {group}: {why}") });
    }
    Ok(())
}

/// Checks that a storage with `count` groups keeps one when the `existing` ones are retired. It
/// names its owner through its groups.
pub(crate) fn check_one_left(existing: &[GroupId], count: usize) -> Result<(), StorageError> {
    match existing.last() {
        Some(group) if existing.len() >= count => Err(StorageError::Mismatch {
            what: format!(
                "cannot retire {group}, the last group of this storage: create another first, or \
                 remove the whole storage"
            ),
        }),
        Some(_) | None => Ok(()),
    }
}
