//! Keeps a group from coming to depend on a host while that host is being removed.
//!
//! Group 0's leader announces a removal to every host, and then checks the catalog. A host finishes
//! the creations and moves that it has begun before it answers, so the check sees those. It screens
//! later ones itself.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::ReplicaId;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::Instant;

use crate::service::groups::error::numbers;
use crate::service::groups::removal::stays;
use crate::service::groups::{Catalog, Command, GroupError, Groups};

/// How many request timeouts an announcement lasts: one more than a membership change may take.
const ANNOUNCEMENT_TIMEOUTS: u32 = 4;

/// The time at which each host's removal was last announced.
type Announcements = BTreeMap<ReplicaId, Instant>;

#[derive(Default)]
pub(super) struct Departures(RwLock<Announcements>);

/// Returns whether the target that a command sets has no majority without the `departing` hosts.
/// A creation must already avoid them.
fn depends_on(catalog: &Catalog, command: &Command, departing: &[ReplicaId]) -> bool {
    let target: BTreeSet<_> = match command {
        Command::Create { group, replicas, avoid, .. } if catalog.entry(*group).is_err() => {
            catalog.first_target(*group, *replicas, avoid)
        }
        Command::Move { group, from, to } => {
            let current = catalog.entry(*group).into_iter().flat_map(|entry| &entry.target);
            current.copied().filter(|host| Some(*host) != *from).chain(*to).collect()
        }
        Command::Create { .. }
        | Command::Hosts { .. }
        | Command::Upgrade
        | Command::Restore(_)
        | Command::Roster(_)
        | Command::Retire(_)
        | Command::Report { .. } => return false,
    };

    let lost = target.iter().filter(|host| departing.contains(host)).count();
    lost > 0 && lost * 2 >= target.len()
}

impl Groups {
    /// Records that these hosts are about to be removed, once no creation or move is in flight.
    pub(super) async fn note_departures(&self, hosts: &[ReplicaId]) {
        if !hosts.is_empty() {
            let mut announcements = self.departures.0.write().await;
            announcements.extend(hosts.iter().map(|host| (*host, Instant::now())));
        }
    }

    /// Makes a creation avoid the departing hosts, and refuses a creation or a move that would
    /// depend on them. Hold the guard until the command has ended.
    pub(super) async fn screen(
        &self,
        command: &mut Command,
    ) -> Result<Option<RwLockReadGuard<'_, Announcements>>, GroupError> {
        if !matches!(command, Command::Create { .. } | Command::Move { .. }) {
            return Ok(None);
        }

        let announcements = self.departures.0.read().await;
        let lifetime = self.settings.node.request_timeout.saturating_mul(ANNOUNCEMENT_TIMEOUTS);
        let is_announced = |id| announcements.get(&id).is_some_and(|at| at.elapsed() < lifetime);
        let hosts = self.hosts.published(|published| published.membership.clone());
        let catalog = self.catalog();
        let departing: Vec<_> =
            catalog.listed_hosts().filter(|id| is_announced(*id) || !stays(&hosts, *id)).collect();

        if let Command::Create { avoid, .. } = command {
            avoid.extend(&departing);
        }
        if depends_on(&catalog, command, &departing) {
            return Err(GroupError::Unavailable(format!(
                "the group's quorum would need hosts that are being removed ({}); try again later",
                numbers(&departing)
            )));
        }
        Ok(Some(announcements))
    }
}
