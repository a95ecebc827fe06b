//! Where a user's carrier hands over the messages that arrive.

use core::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::hub::Hub;

/// Takes the messages that arrive for one endpoint of a [`crate::MessageCarrier`]. Cheap to clone.
///
/// It never blocks, and works on any thread. It ignores bytes that are no message, and everything
/// once its node or client has stopped.
#[derive(Clone)]
pub struct MessageInbox(Weak<Hub>);

impl MessageInbox {
    /// The reference is weak because the hub owns the user's endpoint, which owns the inbox.
    pub(super) fn new(hub: &Arc<Hub>) -> Self {
        Self(Arc::downgrade(hub))
    }

    /// Takes the request of a call, and returns its response. Cancel safe.
    ///
    /// If the node has nothing to say yet, this waits for about a second. So the RPC layer must
    /// run at least 16 calls to one address at once, and allow each of them two seconds.
    pub async fn answer(&self, message: impl Into<Bytes>) -> Vec<u8> {
        let response = self.0.upgrade().and_then(|hub| hub.hold(message.into()));
        match response {
            Some(response) => response.await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// Takes a message of a one-way layer. The answers are passed to
    /// [`crate::MessageCarrier::send`], with `from` as their address.
    pub fn deliver(&self, from: &str, message: impl Into<Bytes>) {
        if let Some(hub) = self.0.upgrade() {
            hub.deliver(from, message.into());
        }
    }
}

impl fmt::Debug for MessageInbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageInbox").finish_non_exhaustive()
    }
}
