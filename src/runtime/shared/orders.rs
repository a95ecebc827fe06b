//! What the handles and the service ask of a node.

use core::sync::atomic::{AtomicU8, Ordering};
use std::sync::OnceLock;

use parking_lot::Mutex;
use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, ReplicaId};
use paxos_core::membership::Change;
use tokio::sync::oneshot;

use super::Shared;
use crate::runtime::mailbox::{Control, ReconfigureRequest, TransferRequest};
use crate::runtime::status::Changed;
use crate::types::error::{ReconfigureError, StopReason, TransferError};

/// The node's shutdown mode.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Closing {
    /// Running.
    No,
    /// Finishing pending requests.
    Graceful,
    /// Stopping immediately.
    AtOnce,
}

/// A hosted replica's part in a move of its group.
#[cfg(feature = "service")]
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Transition {
    None,
    /// It is catching up, and does not vote yet.
    Joining,
    /// It will be removed.
    Leaving,
}

#[derive(Debug, Default)]
pub(super) struct Orders {
    /// The driver takes them.
    controls: Mutex<Vec<Control>>,
    /// A [`Closing`], which only rises.
    closing: AtomicU8,
    /// The failure that the state machine reported, which becomes the reason of the stop.
    failure: OnceLock<StopReason>,
    #[cfg(feature = "service")]
    transition: AtomicU8,
    /// Whether no peer had a damaged part of the state when it was last asked for.
    #[cfg(feature = "service")]
    lacks_source: core::sync::atomic::AtomicBool,
}

impl Shared {
    /// Queues a request for the driver.
    pub(crate) fn request(&self, control: Control) {
        self.orders.controls.lock().push(control);
        self.wake();
    }

    /// Moves the queued requests to `into`.
    pub(in crate::runtime) fn take_controls(&self, into: &mut Vec<Control>) {
        into.append(&mut self.orders.controls.lock());
    }

    pub(crate) fn request_transfer(
        &self,
        to: Option<ReplicaId>,
    ) -> oneshot::Receiver<Result<Ballot, TransferError>> {
        let (answer, outcome) = oneshot::channel();
        self.request(Control::Transfer(TransferRequest { to, answer }));
        outcome
    }

    pub(crate) fn request_reconfigure(
        &self,
        change: Change,
        based_on: Option<Epoch>,
    ) -> oneshot::Receiver<Result<Changed, ReconfigureError>> {
        let (answer, outcome) = oneshot::channel();
        let request = ReconfigureRequest { change, based_on, answer };
        self.request(Control::Reconfigure(Box::new(request)));
        outcome
    }

    pub(crate) fn closing(&self) -> Closing {
        match self.orders.closing.load(Ordering::Acquire) {
            0 => Closing::No,
            1 => Closing::Graceful,
            _ => Closing::AtOnce,
        }
    }

    pub(crate) fn close(&self, closing: Closing) {
        self.orders.closing.fetch_max(closing as u8, Ordering::AcqRel);
        self.wake();
    }

    /// Stops the node at once, with this reason.
    #[cfg(feature = "service")]
    pub(crate) fn fail(&self, reason: StopReason) {
        self.orders.failure.get_or_init(|| reason);
        self.close(Closing::AtOnce);
    }

    #[cfg(feature = "service")]
    pub(crate) fn transition(&self) -> Transition {
        match self.orders.transition.load(Ordering::Relaxed) {
            0 => Transition::None,
            1 => Transition::Joining,
            _ => Transition::Leaving,
        }
    }

    #[cfg(feature = "service")]
    pub(crate) fn set_transition(&self, transition: Transition) {
        self.orders.transition.store(transition as u8, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn failure(&self) -> Option<&StopReason> {
        self.orders.failure.get()
    }

    #[cfg(feature = "service")]
    pub(crate) fn lacks_source(&self) -> bool {
        self.orders.lacks_source.load(Ordering::Relaxed)
    }

    #[cfg(feature = "service")]
    pub(crate) fn set_lacks_source(&self, lacks_source: bool) {
        self.orders.lacks_source.store(lacks_source, Ordering::Relaxed);
    }
}
