//! Moves the first replica of a restored or recovered group to its floor, before it leads. Rule B13.
//!
//! The replica applies its initial slots, makes a snapshot that counts as one of the floor's slot, and
//! installs it. To its later peers, of any release, the slots in between are trimmed.
//!
//! # Invariants
//!
//! - The replica does not campaign meanwhile, so no slot is chosen, and a restart begins again.
//! - Once the apply task is at the floor, only the install lets the replica campaign.

use core::time::Duration;

use paxos_core::ids::{Slot, Time};
use paxos_core::snapshot::SnapshotMeta;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::equal_states::visibility::Refusal;
use crate::runtime::driver::{Driver, Snapshots};
use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::snapshot::retry::Retry;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::MakeSnapshotError;

/// The apply task does not wake the driver for every slot, so the driver polls.
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(10);
const RETRY_AFTER: Duration = Duration::from_secs(1);

type SnapshotReply = oneshot::Receiver<Result<SnapshotInfo, MakeSnapshotError>>;

/// How far a replica is on the way to its floor.
pub(super) enum Ascent {
    Replaying,
    /// The apply task has yet to answer [`ApplyMsg::Floor`].
    Asked,
    Saving {
        floor: Slot,
        request: Option<SnapshotReply>,
        retry: Retry,
    },
}

impl Driver {
    #[cold]
    pub(super) fn tend_ascent(&mut self, now: Time) {
        match self.ascent.as_deref_mut() {
            None | Some(Ascent::Asked) => {}
            Some(Ascent::Replaying) => self.await_replay(),
            Some(Ascent::Saving { floor, request, retry }) => {
                if let Some(meta) = self.snapshots.snapshot_of(*floor) {
                    return self.install_floor(&meta, now);
                }

                if let Some(reply) = request.as_mut().map(oneshot::Receiver::try_recv)
                    && reply != Err(TryRecvError::Empty)
                {
                    if let Ok(Err(error)) = &reply {
                        Snapshots::report_floor_unsaved(&self.env, error);
                    }
                    *request = None;
                    retry.failed(now);
                }
                if request.is_none() && retry.is_due(now) {
                    let (reply_tx, reply) = oneshot::channel();
                    *request = Some(reply);
                    self.snapshots.on_snapshot_request(deps!(self, snapshots), reply_tx, now);
                }
            }
        }
    }

    fn await_replay(&mut self) {
        self.comparisons.replay_alone(deps!(self, comparisons));

        let shared = &self.env.shared;
        if shared.is_incomplete() {
            // No peer can repair it, so the group takes no command until it is replaced.
            self.on_floor(Err(Refusal::Damaged));
        } else if shared.applied() >= self.replica.committed() {
            self.env.apply_tx.send(ApplyMsg::Floor);
            self.ascent = Some(Box::new(Ascent::Asked));
        }
    }

    /// Takes the slot that the apply task has moved to, or the reason why it cannot.
    pub(super) fn on_floor(&mut self, reached: Result<Slot, Refusal>) {
        let saving = |floor| {
            Box::new(Ascent::Saving { floor, request: None, retry: Retry::new(RETRY_AFTER) })
        };
        self.ascent = reached.ok().map(saving);
        // The rate limit protects commands, and a node is not ready before its main group leads.
        self.snapshots.set_paced(self.env.is_hosted || reached.is_err());

        if let Err(cause) = reached {
            tracing::warn!(
                replica = self.env.id.number(),
                "the group continues after {}, and may repeat the numbers of lost writes: {cause}",
                self.replica.committed()
            );
        }
    }

    fn install_floor(&mut self, meta: &SnapshotMeta, now: Time) {
        if self.snapshots.install(deps!(self, snapshots), meta, now) {
            self.log.on_installed(meta.slot);
            self.log.on_applied(&self.env, &mut self.replica, now);
            self.env.mark_status_changed();
            self.snapshots.set_paced(true);
            self.ascent = None;
        }
    }
}
