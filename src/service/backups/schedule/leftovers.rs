//! Deletes the files and uploads of interrupted backups.
//!
//! # Invariants
//!
//! - Nothing is deleted that a host says it is writing.
//! - A silent host may still complete its backup. So a finished file is deleted only if all hosts
//!   have answered, or a backup that began later is complete.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use tokio::time::Instant;

use super::Schedule;
use crate::operations::backup_store::{ArchiveError, Inventory, Leftover};
use crate::service::backups::calls::{Call, ask};
use crate::service::backups::{Backups, down_hosts};

/// The leftovers of the last listing, by prefix, each with the time since which it has not changed.
#[derive(Default)]
pub(super) struct Leftovers(BTreeMap<String, (Leftover, Instant)>);

/// What the hosts say about the backups in progress.
#[derive(Default)]
struct Writers {
    prefixes: BTreeSet<String>,
    is_any_down: bool,
    /// Whether a host is up and does not say.
    is_any_unknown: bool,
}

impl Leftovers {
    pub(super) async fn delete_abandoned(
        &mut self,
        schedule: &Schedule<'_>,
        inventory: &Inventory,
    ) -> Result<(), ArchiveError> {
        let mut found = inventory.leftovers();
        let listed = schedule.destination.add_uploads(schedule.cluster, &mut found).await;
        self.0.retain(|prefix, (leftover, _)| found.get(prefix) == Some(&*leftover));
        for (prefix, leftover) in found {
            self.0.entry(prefix).or_insert((leftover, Instant::now()));
        }

        // The wait spares a backup that another program is copying into the destination.
        let mut settled = self.0.clone();
        settled.retain(|_, (_, since)| since.elapsed() >= schedule.longest_pause());
        if settled.is_empty() {
            return listed;
        }

        let writers = ask_writers(schedule.backups).await;
        settled.retain(|prefix, _| !writers.prefixes.contains(prefix));
        let last_success_began = schedule.backups.writing().last_success_began;

        let mut abandoned = Vec::new();
        for (prefix, (leftover, since)) in settled {
            let may_be_needed = writers.is_any_down && last_success_began <= Some(since);
            if inventory.has_outlived(&leftover) || !(writers.is_any_unknown || may_be_needed) {
                abandoned.push((prefix, leftover));
            } else if !writers.is_any_unknown {
                abandoned.push((prefix, leftover.unfinished_part()));
            }
        }
        schedule.destination.delete_leftovers(abandoned).await.and(listed)
    }
}

async fn ask_writers(backups: &Backups) -> Writers {
    let groups = backups.state.groups.get().expect("the schedule runs on a started host");
    let is_any_down = !down_hosts(&backups.state, groups).is_empty();
    let mut writers = Writers { is_any_down, ..Writers::default() };

    let calls = backups.state.up_members().into_iter().map(|host| ask(groups, host, Call::Writing));
    for reply in join_all(calls).await {
        match reply.ok().and_then(|reply| postcard::from_bytes::<Vec<String>>(&reply).ok()) {
            Some(prefixes) => writers.prefixes.extend(prefixes),
            None => writers.is_any_unknown = true,
        }
    }
    writers
}
