//! Admin requests that a handle sends to the driver and awaits.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, ReplicaId, Slot};
use paxos_core::membership::Change;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::equal_states::visibility::Use;
use crate::runtime::mailbox::{Control, OpenSnapshot};
use crate::runtime::shared::{Closing, Shared};
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::status::Changed;
use crate::types::cluster::replica_ids::replica_in;
use crate::types::error::{
    MakeSnapshotError, ReconfigureError, Rejection, TransferError, TrimLogError,
};

/// Requests a membership change and waits for the outcome.
pub(crate) async fn reconfigure(
    shared: &Shared,
    change: Change,
) -> Result<Changed, ReconfigureError> {
    reconfigure_from(shared, change, None).await
}

/// Like [`reconfigure`], but fails as superseded unless the newest epoch is `based_on`.
pub(crate) async fn reconfigure_from(
    shared: &Shared,
    change: Change,
    based_on: Option<Epoch>,
) -> Result<Changed, ReconfigureError> {
    if shared.closing() != Closing::No {
        return Err(ReconfigureError::Stopped);
    }
    let outcome = shared.request_reconfigure(change, based_on);
    shared.unless_stopped(outcome).await.unwrap_or(Err(ReconfigureError::Stopped))
}

/// Requests a leadership transfer, to the best voter if `to` is `None`, and waits for the outcome.
/// The id of a host stands for the replica there.
pub(crate) async fn transfer(
    shared: &Shared,
    to: Option<ReplicaId>,
) -> Result<Ballot, TransferError> {
    if shared.closing() != Closing::No {
        return Err(TransferError::Stopped);
    }

    let to = to.map(|id| shared.published(|published| replica_in(&published.membership, id)));
    let outcome = shared.request_transfer(to);
    shared.unless_stopped(outcome).await.unwrap_or(Err(TransferError::Stopped))
}

/// Requests a snapshot and waits until it is durable.
pub(crate) async fn make_snapshot(shared: &Shared) -> Result<SnapshotInfo, MakeSnapshotError> {
    let (reply_tx, reply_rx) = oneshot::channel();
    shared.request(Control::Snapshot(reply_tx));
    shared.unless_stopped(reply_rx).await.unwrap_or(Err(MakeSnapshotError::Stopped))
}

/// Requests a log trim and returns the last trimmed slot.
pub(crate) async fn trim(shared: &Shared, through: Option<Slot>) -> Result<Slot, TrimLogError> {
    let (reply_tx, reply_rx) = oneshot::channel();
    shared.request(Control::Trim(through, reply_tx));
    shared.unless_stopped(reply_rx).await.unwrap_or(Err(TrimLogError::Stopped))
}

/// Opens a full image of everything that this node knows to be committed.
pub(crate) async fn open_image(shared: &Shared) -> Result<OpenSnapshot, MakeSnapshotError> {
    make_snapshot(shared).await?;

    let (reply_tx, reply_rx) = oneshot::channel();
    shared.request(Control::Lend(reply_tx));
    let opened = shared.unless_stopped(reply_rx).await.ok_or(MakeSnapshotError::Stopped)?;
    opened.map_err(MakeSnapshotError::Failed)
}

/// Waits until a backup may have the image of a slot. A barrier is not enough: it shows that the replica has all
/// acknowledged writes, but not that the others have computed its later slots alike.
pub(crate) async fn confirm_image(shared: &Shared, slot: Slot) -> Result<(), Rejection> {
    let shown = shared.visibility.until_shown(Use::Backup, slot);
    let shown = timeout(shared.request_timeout(), shown).await.map_err(|_| Rejection::TimedOut)?;
    shown.map_err(|_| Rejection::Diverged)
}
