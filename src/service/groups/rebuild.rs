//! Replaces a created group's replica whose on-disk state is unusable.
//!
//! Its host asks the group's leader to remove it. The catalog still wants a replica on that host, so
//! an ordinary move adds an empty one under a new id.
//!
//! # Invariants
//!
//! - The files are deleted only by a retirement, which follows a removal that a quorum has chosen.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures::future::join_all;
use parking_lot::Mutex;
use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Change;
use paxos_core::pacing::Backoff;
use tokio::time::{sleep, timeout};

use crate::base::problem::Problem;
use crate::runtime::switch::Incoming;
use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::service::groups::catalog::Entry;
use crate::service::groups::moves::{leads, settled};
use crate::types::cluster::replica_ids::host_of;

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);
const DELAY_MAX: Duration = Duration::from_secs(3600);

/// The delay before each group's next rebuild. It grows, so that a disk that damages every copy
/// uses up neither the peers' bandwidth nor the replica ids.
#[derive(Default)]
pub(super) struct RebuildDelays(Mutex<BTreeMap<GroupId, Duration>>);

impl RebuildDelays {
    pub(super) fn next(&self, group: GroupId) -> Duration {
        let mut delays = self.0.lock();
        let delay = delays.entry(group).or_default();
        core::mem::replace(delay, (*delay * 4).clamp(RETRY_PAUSE_MIN, DELAY_MAX))
    }
}

pub(super) fn damage_problem(cause: &str) -> Problem {
    let remedy = "it is rebuilt while the other replicas have a quorum; otherwise repair its files, \
                  delete paxos-damaged among them and restart, or see `paxosctl recover-groups`";
    Problem::unready("state_damaged", cause, remedy).quoting_data()
}

impl Groups {
    /// Asks the group's other hosts to remove this host's replica, until it is cancelled.
    pub(super) async fn request_rebuild(&self, group: GroupId, replica: ReplicaId) -> ! {
        sleep(self.rebuild_delays.next(group)).await;
        tracing::warn!("asking the other hosts of {group} to rebuild this host's replica");

        let switch = &self.host.resources().switch;
        let limit = self.hosts.request_timeout();
        let request = [&group.number().to_le_bytes()[..], &replica.number().to_le_bytes()].concat();
        let request = Bytes::from(request);
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        loop {
            let hosts = self.catalog().entry(group).map_or_default(Entry::voters);
            let ask = |host| calls::call(switch, host, calls::REBUILD, request.clone(), limit);
            // The outcome shows in the catalog.
            join_all(hosts.into_iter().map(ask)).await;

            sleep(backoff.next_pause()).await;
        }
    }

    pub(crate) async fn answer_rebuild(self: Arc<Self>, call: Incoming) {
        let removing = self.remove_replica_of(call.from, call.request.body.clone());
        // The caller asks again if nothing happens.
        let _removed = timeout(self.hosts.request_timeout(), removing).await;
        self.host.resources().switch.answer(&call, Ok(Bytes::new()));
    }

    /// Removes the caller's replica, if this host leads the group and the catalog lists its members.
    async fn remove_replica_of(&self, caller: ReplicaId, mut request: Bytes) -> Option<()> {
        let group = GroupId::new(request.try_get_u64_le().ok()?);
        let replica = ReplicaId::new(request.try_get_u16_le().ok()?);
        let node = self.running(group)?.access();
        let membership = settled(&node).filter(|_| leads(&node))?;
        membership.members().find(|member| member.id == replica && host_of(member) == caller)?;

        let listed = self.catalog().entry(group).ok()?.membership.epoch();
        let _permit = self.moves.acquire().await;
        let next = membership.changed(Change::Remove(replica)).ok()?;
        if node.drops_needed_member(&next) {
            return None;
        }
        node.reconfigure_from(Change::Remove(replica), Some(listed)).await.ok().map(drop)
    }
}
