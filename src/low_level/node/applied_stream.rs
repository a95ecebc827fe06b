//! A stream of applied slots, read from the replica's log.
//!
//! # Invariants
//!
//! - A stream yields every slot from its first on, once and in order.
//! - It yields a slot only after this node's state machine has applied it.
//! - It buffers at most one page and has at most one page request outstanding.

use core::fmt;
use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::{self, Stream};
use paxos_core::ids::Slot;
use paxos_core::value::Value;
use tokio::sync::{oneshot, watch};

use crate::runtime::mailbox::{Control, Page, PageRequest};
use crate::runtime::shared::Shared;
use crate::runtime::status::NodeEventState;
use crate::runtime::wire::replay;
use crate::types::codec::CommandCodec;
use crate::types::error::StreamEnd;
use crate::types::machine::Batch;
use crate::types::machine::founding;

/// The contents of an applied slot.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum AppliedSlot<C> {
    /// The commands as the log holds them, before deduplication. A retried command may appear in
    /// several slots, and one whose session was unknown or full appears although it had no effect.
    /// [`crate::CommandStream`] leaves both out.
    Batch(Batch<C>),
    /// A slot without commands for the state machine.
    Skipped(Slot),
}

impl<C> AppliedSlot<C> {
    /// Returns the slot.
    pub const fn slot(&self) -> Slot {
        match self {
            Self::Batch(batch) => batch.slot,
            Self::Skipped(slot) => *slot,
        }
    }
}

/// The slots that a node applies, in order.
///
/// A slow reader does not delay the node, and misses nothing unless its next slot is trimmed.
pub struct AppliedStream<C> {
    shared: Arc<Shared>,
    codec: Arc<dyn CommandCodec<C>>,
    decode_command: replay::Decode<C>,
    events: watch::Receiver<NodeEventState>,
    next: Slot,
    page: VecDeque<Value>,
    page_rx: Option<oneshot::Receiver<Page>>,
}

impl<C> fmt::Debug for AppliedStream<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppliedStream").field("next", &self.next).finish_non_exhaustive()
    }
}

impl<C: 'static> AppliedStream<C> {
    pub(crate) fn new(shared: Arc<Shared>, codec: Arc<dyn CommandCodec<C>>, from: Slot) -> Self
    where
        C: Send,
    {
        let events = shared.watch_events();
        let next = from.max(Slot::FIRST);
        let decode_command = replay::decode;
        Self { shared, codec, decode_command, events, next, page: VecDeque::new(), page_rx: None }
    }

    /// Waits for the next applied slot.
    ///
    /// # Errors
    ///
    /// [`StreamEnd::Trimmed`] if the log no longer has the slot. Any error ends the stream.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no slot is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<AppliedSlot<C>, StreamEnd> {
        loop {
            if let Some((slot, value)) = self.pop_loaded() {
                return self.decode(slot, &value, &[]);
            }
            self.load_page().await?;
        }
    }

    /// Returns the slot that the stream yields next.
    pub(super) fn position(&self) -> Slot {
        self.next
    }

    /// Returns the next slot of the loaded page, undecoded.
    pub(super) fn pop_loaded(&mut self) -> Option<(Slot, Value)> {
        let value = self.page.pop_front()?;
        let slot = self.next;
        self.next = slot.next();
        Some((slot, value))
    }

    /// Converts this into a [`Stream`], which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<AppliedSlot<C>, StreamEnd>> {
        stream::unfold(Some(self), |state| async {
            let mut this = state?;
            let item = this.next().await;
            let rest = item.is_ok().then_some(this);
            Some((item, rest))
        })
    }

    /// Waits for the next page, which may be empty. Cancel safe.
    pub(super) async fn load_page(&mut self) -> Result<(), StreamEnd> {
        if self.page_rx.is_none() {
            let next = self.next;
            let mut stopped = self.shared.watch_stop();
            tokio::select! {
                biased;
                _ = self.events.wait_for(|state| state.applied >= next) => {}
                _ = stopped.wait_for(Option::is_some) => return Err(StreamEnd::Stopped),
            }
            let (answer, page) = oneshot::channel();
            self.shared.request(Control::Page(PageRequest { from: next, answer }));
            self.page_rx = Some(page);
        }

        let Some(page) = &mut self.page_rx else { unreachable!("the page was requested") };
        let mut stopped = self.shared.watch_stop();
        let page = tokio::select! {
            biased;
            page = page => page.unwrap_or(Err(StreamEnd::Stopped)),
            _ = stopped.wait_for(Option::is_some) => Err(StreamEnd::Stopped),
        };

        self.page_rx = None;
        self.page = page?.into();
        Ok(())
    }

    /// Decodes a slot's commands, except those at the ascending positions in `omitted`.
    pub(super) fn decode(
        &self,
        slot: Slot,
        value: &Value,
        omitted: &[usize],
    ) -> Result<AppliedSlot<C>, StreamEnd> {
        let Value::Batch(batch) = value else {
            return Ok(AppliedSlot::Skipped(slot));
        };

        let applied = batch.commands().iter().enumerate().filter(|(position, command)| {
            founding::is_for_machine(command.kind) && omitted.binary_search(position).is_err()
        });
        let mut commands = Vec::new();
        for (_, command) in applied {
            (self.decode_command)(&*self.codec, command, &mut commands)
                .map_err(|error| StreamEnd::Undecodable { slot, what: error.to_string() })?;
        }

        if commands.is_empty() {
            return Ok(AppliedSlot::Skipped(slot));
        }
        Ok(AppliedSlot::Batch(Batch { slot, clock: batch.clock(), commands }))
    }
}
