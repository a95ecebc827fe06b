//! The calls between a damaged replica and its peers (docs/formats/host.md).

use core::time::Duration;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use paxos_core::ids::{Epoch, GroupId, ReplicaId, Slot};

use super::LocalReplica;
use crate::runtime::switch::{CallError, Incoming};
use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::types::cluster::replica_ids::host_of;

/// The kinds of request.
const PART: u8 = 0;
const VERIFY: u8 = 1;
/// The reply to [`VERIFY`] of a replica that can be a source. Any refusal is empty.
const INTACT: &[u8] = &[1];
/// The peer reads its whole state. The call ends earlier if its host goes down.
const VERIFY_TIMEOUT: Duration = Duration::from_hours(6);

impl LocalReplica<'_> {
    /// Returns the hosts of the other members.
    pub(super) fn peers(&self) -> Vec<ReplicaId> {
        let own = self.groups.host.id();
        self.node.membership().members().map(host_of).filter(|host| *host != own).collect()
    }

    pub(super) async fn ask_for_part(
        &self,
        host: ReplicaId,
        request: &[u8],
    ) -> Result<Bytes, CallError> {
        self.ask(host, PART, request, self.groups.hosts.request_timeout()).await
    }

    /// Returns whether a peer has read back a whole state that is newer than this replica's.
    pub(super) async fn ask_to_verify(&self, host: ReplicaId) -> Result<bool, CallError> {
        let mut body = self.node.state_slot().number().to_le_bytes().to_vec();
        if !self.peers().contains(&host) {
            body.extend(self.node.membership().epoch().number().to_le_bytes());
        }
        Ok(self.ask(host, VERIFY, &body, VERIFY_TIMEOUT).await? == INTACT)
    }

    async fn ask(
        &self,
        host: ReplicaId,
        kind: u8,
        body: &[u8],
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let request = [&[kind][..], &self.group.number().to_le_bytes(), body].concat();
        let switch = &self.groups.host.resources().switch;
        calls::call(switch, host, calls::REPAIR, request.into(), limit).await
    }
}

impl Groups {
    pub(crate) async fn answer_repair(self: Arc<Self>, call: Incoming) {
        let reply = self.reply_for_repair(call.request.body.clone()).await;
        self.host.resources().switch.answer(&call, Ok(reply.unwrap_or_default()));
    }

    async fn reply_for_repair(&self, mut request: Bytes) -> Option<Bytes> {
        let kind = request.try_get_u8().ok()?;
        let group = GroupId::new(request.try_get_u64_le().ok()?);
        match kind {
            PART => {
                let dir = self.state_dir(group)?;
                dir.with_files(move |files| Ok(files.serve(&request))).await.ok()?
            }
            VERIFY => {
                let above = Slot::new(request.try_get_u64_le().ok()?);
                let access = self.running(group)?.access();
                if has_left(request, access.published(|own| own.membership.epoch())) {
                    return None;
                }
                self.verify_state(group, above).await
            }
            _ => None,
        }
    }

    async fn verify_state(&self, group: GroupId, above: Slot) -> Option<Bytes> {
        let node = self.running(group)?;
        let access = node.access();
        // A copy must be of a later slot, which an idle group would never reach.
        if access.applied() <= above {
            node.use_up_slot().await.ok()?;
        }

        // Opening an image reads all of it, to compute its digest.
        let slot = access.open_image().await.ok()?.meta.slot;
        (slot > above && !access.is_incomplete()).then_some(Bytes::from_static(INTACT))
    }
}

/// Returns whether the rest of a request names a membership that lacks this replica, and is not
/// older than its own. This replica is then about to be deleted, so it is no source.
fn has_left(mut rest: Bytes, own: Epoch) -> bool {
    rest.try_get_u32_le().is_ok_and(|epoch| Epoch::new(epoch) >= own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_outside_the_callers_membership_is_a_source_only_with_a_later_one() {
        let named = |epoch| Bytes::copy_from_slice(&Epoch::new(epoch).number().to_le_bytes());
        let own = Epoch::new(5);

        assert!(!has_left(Bytes::new(), own), "the caller knows it as a member");
        assert!(!has_left(named(4), own));
        assert!(has_left(named(6), own));
    }
}
