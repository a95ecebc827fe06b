//! Finds damage on this host's disk, and repairs it while the replicas keep voting. See "Repair in
//! place" in docs/protocol.md.
//!
//! `scrub` looks for damage. `storage` replaces files of the log and its snapshots, `parts` repairs
//! parts of a state machine's files, and `whole` replaces all of them. `peers` has their calls.

mod meters;
mod parts;
mod peers;
mod scrub;
mod storage;
mod whole;

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::GroupId;
use paxos_core::pacing::Backoff;
use paxos_storage::scrub::Scrubber;

pub(super) use self::meters::DamageMeters;
pub(super) use self::parts::{STATE_REPAIR, is_beyond_repair};
use crate::low_level::node::access::NodeAccess;
use crate::service::directory::state_dir::StateDir;
use crate::service::groups::Groups;

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);

/// One of this host's replicas, with the directory of its state machine.
struct LocalReplica<'a> {
    groups: &'a Groups,
    group: GroupId,
    dir: &'a StateDir,
    node: &'a NodeAccess,
}

fn retry_pauses() -> Backoff {
    Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)
}

impl Groups {
    /// Scrubs the disk and repairs the main group, until it is cancelled. A storage adapter has no
    /// scrubber.
    pub(crate) async fn keep_disk_intact(self: Arc<Self>, scrubber: Option<Scrubber>) {
        let main = self.keep_state_intact(GroupId::default(), &self.main_dir, Some(&self.hosts));
        tokio::select! {
            never = main => match never {},
            never = scrub::run(&self, scrubber) => match never {},
        }
    }

    /// Repairs a replica's state whenever it is damaged. It has no timer until then.
    pub(super) async fn keep_state_intact(
        &self,
        group: GroupId,
        dir: &StateDir,
        node: Option<&NodeAccess>,
    ) -> ! {
        if let Some(node) = node.filter(|_| dir.is_in_use()) {
            Box::pin(LocalReplica { groups: self, group, dir, node }.repair_until_stopped()).await;
        }
        core::future::pending().await
    }
}

impl LocalReplica<'_> {
    async fn repair_until_stopped(&self) {
        let mut stopped = self.node.watch_stop();
        tokio::select! {
            _ = stopped.wait_for(Option::is_some) => {}
            never = self.keep_repairing_parts() => match never {},
            never = self.keep_replacing_state() => match never {},
        }
    }
}
