//! Runs the user's `send` for one conversation, and turns whatever it does into an outcome.

use core::any::Any;
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;
use std::panic::catch_unwind;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use paxos_env::time;

use super::conversation::{self, Conversation, HOLD};
use super::format::Party;
use super::hub::Hub;

pub(super) type Sending = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>> + Send>>;

/// Sends a message to an address.
pub(crate) type SendFn = Arc<dyn Fn(Arc<str>, Vec<u8>) -> Sending + Send + Sync>;

/// The running calls of `send`. They begin in the order of their messages, so a layer that keeps
/// the order loses none of it here.
pub(super) struct Sends {
    hub: Weak<Hub>,
    other: Party,
    conversation: Arc<Mutex<Conversation>>,
    running: Vec<(Instant, Sending)>,
}

impl Sends {
    pub(super) fn new(
        hub: Weak<Hub>,
        other: Party,
        conversation: Arc<Mutex<Conversation>>,
    ) -> Self {
        Self { hub, other, conversation, running: Vec::new() }
    }

    /// Advances the running calls, and begins those that are due. It holds no lock during a call.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let Some(hub) = self.hub.upgrade() else { return };
        for (began, sending) in core::mem::take(&mut self.running) {
            self.advance(&hub, began, sending, cx);
        }

        loop {
            let now = time::now();
            let next = self.conversation.lock().next_send(self.running.len(), now);
            let Some(sending) = next.and_then(|(to, message)| hub.send(to, message)) else {
                return;
            };
            self.advance(&hub, now, sending, cx);
        }
    }

    fn advance(&mut self, hub: &Hub, began: Instant, mut sending: Sending, cx: &mut Context<'_>) {
        let polled = catch_unwind(AssertUnwindSafe(|| sending.as_mut().poll(cx)));
        let now = time::now();
        let waited = now.saturating_duration_since(began);
        let outcome = match polled {
            Ok(Poll::Ready(Ok(response))) => hub.take_response(self.other, response),
            Ok(Poll::Ready(Err(error))) => Err(format!("the carrier's `send` failed: {error}")),
            // QUIC has long sent its packets again, and the call only takes the place of another.
            Ok(Poll::Pending) if waited > HOLD + hub.limits.idle_timeout => {
                Err(conversation::blocked_for(waited))
            }
            Ok(Poll::Pending) => return self.running.push((began, sending)),
            Err(panic) => Err(format!("the carrier's `send` panicked: {}", text_of(&*panic))),
        };

        let failure = outcome.as_ref().err().cloned();
        self.conversation.lock().note_outcome(outcome, now);
        if let Some(failure) = failure {
            tracing::debug!(failure, "a message was not sent");
            hub.errors.report(self.other.address(), failure);
        }
    }
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref().copied()).unwrap_or("it gave no text")
}
