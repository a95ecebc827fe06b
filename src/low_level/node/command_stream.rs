//! A stream of the commands that the state machine applied, read from the replica's log or from a
//! change feed. A node serves a feed from such a stream of its log.
//!
//! # Invariants
//!
//! - From its first slot on, a stream yields exactly the commands that the state machine got, in
//!   the same order.
//! - It ends rather than skip a slot, and stays ended.

use core::fmt;
use std::collections::VecDeque;
use std::sync::Arc;

#[cfg(feature = "service")]
use futures::future::BoxFuture;
use futures::stream::{self, Stream};
use paxos_core::ids::{LogClock, Slot};
use paxos_core::value::Value;

use crate::equal_states::migration_step;
use crate::equal_states::visibility::Use;
use crate::low_level::node::applied_stream::{AppliedSlot, AppliedStream};
use crate::low_level::node::{FeedPosition, Node, NodeIdentity};
use crate::runtime::pipeline::unapplied::SlotRecord;
use crate::runtime::shared::Shared;
use crate::types::error::StreamEnd;
use crate::types::machine::{Batch, StateMachine};

/// A command that the state machine applied. Its slot and index identify it on every replica.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct AppliedCommand<C> {
    /// The slot that holds the command.
    pub slot: Slot,
    /// The command's position among those applied in this slot, from zero: its index in
    /// [`Batch::commands`].
    pub index: usize,
    /// The log's clock in this slot, as in [`Batch::clock`].
    pub clock: LogClock,
    /// The command or, in a change feed, the event that the node has selected for it.
    pub command: C,
    /// Whether a `TableApp` returned an error for it or refused it, so that it changed nothing.
    /// `None` if the tables have it from before this node's start, and no longer know. A change feed
    /// has only commands that succeeded, so there it is always `Some(false)`.
    pub is_error: Option<bool>,
    /// The position after this command, from which a change feed resumes.
    pub position: FeedPosition,
}

/// The commands that a node applies, in order and each exactly once. Created by
/// [`Node::commands`] or [`Node::commands_from`], or for any group's change feed by `Group::feed`.
///
/// Duplicates from retries, and other commands that never reached the state machine, are left out.
/// The stream reads the log, so a slow reader does not delay the node.
///
/// # Example
///
/// A consumer that resumes after the last command that it handled:
///
/// ```
/// # use paxos::StateMachine;
/// # use paxos::low_level::node::Node;
/// # use paxos::types::cluster::Slot;
/// # use paxos::types::error::StreamEnd;
/// # async fn run<M: StateMachine>(node: Node<M>, mut handled: (Slot, usize))
/// # -> Result<(), StreamEnd> {
/// let mut commands = node.commands_from(handled.0);
/// loop {
///     let applied = commands.next().await?;
///     if (applied.slot, applied.index) > handled {
///         // Handle `applied.command`, and store the position with its effect.
///         handled = (applied.slot, applied.index);
///     }
/// }
/// # }
/// ```
pub struct CommandStream<C> {
    source: Source<C>,
    position: FeedPosition,
    ended: Option<StreamEnd>,
}

enum Source<C> {
    Log(Box<LogReader<C>>),
    #[cfg(feature = "service")]
    Feed(Box<dyn Feed<C>>),
}

/// The events of a change feed, a page at a time.
#[cfg(feature = "service")]
pub(crate) trait Feed<E>: Send + Sync {
    /// Waits for the next page, which may be empty. Cancel safe.
    fn load(&mut self) -> BoxFuture<'_, Result<(), StreamEnd>>;

    /// Takes the page's next event, and advances `position`.
    fn pop(&mut self, position: &mut FeedPosition) -> Result<Option<AppliedCommand<E>>, StreamEnd>;
}

struct LogReader<C> {
    shared: Arc<Shared>,
    slots: AppliedStream<C>,
    /// The rest of the current slot.
    ready: VecDeque<AppliedCommand<C>>,
    /// That slot, if its outcomes may not be shown yet.
    unconfirmed: Option<Slot>,
    /// Whether it makes a feed's page. It then ends at a step that has changed rows, and leaves the
    /// wait for a confirmation to its caller.
    is_for_page: bool,
    /// The level of the current slot, if that is known.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only hosts serve feeds"))]
    level: Option<u32>,
    /// Keeps the replica from skipping a backlog, which would end the stream. Rule N18.
    _token: Arc<()>,
}

impl<C> fmt::Debug for CommandStream<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandStream").field("position", &self.position).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Node<M> {
    /// Streams the commands that this node applies from now on, each exactly once.
    ///
    /// A node that has just started may still be replaying its log, so these can include commands
    /// from before the restart. To exclude them, run a linearizable query first.
    pub fn commands(&self) -> CommandStream<M::Command> {
        self.commands_from(self.shared.applied().next())
    }

    /// Streams the commands applied in `slot` and later, each exactly once: first past ones from
    /// the log, then new ones as they are applied.
    ///
    /// The stream ends with [`StreamEnd::Trimmed`] at a slot that was trimmed from the log, or that
    /// is in a snapshot from a peer. The consumer must then catch up from the state, and continue with
    /// the slot after it. The node's own snapshot hides, after a restart, only the slots up to the last
    /// duplicate that it includes, and a node that serves a change feed learns those from its peers.
    pub fn commands_from(&self, slot: Slot) -> CommandStream<M::Command> {
        self.read_commands(slot, false)
    }

    /// Like [`Node::commands_from`], for one page of a change feed. Call [`until_confirmed`] first.
    #[cfg(feature = "service")]
    pub(crate) fn commands_for_page(&self, slot: Slot) -> CommandStream<M::Command> {
        self.read_commands(slot, true)
    }

    fn read_commands(&self, slot: Slot, is_for_page: bool) -> CommandStream<M::Command> {
        let shared = self.shared();
        let slots = self.applied_from(slot);
        let NodeIdentity { cluster, group, .. } = self.identity;
        let position =
            FeedPosition { cluster, group, recoveries: 0, slot: slots.position(), index: 0 };
        let reader = LogReader {
            _token: shared.stream_token(),
            shared,
            slots,
            ready: VecDeque::new(),
            unconfirmed: None,
            is_for_page,
            level: None,
        };
        CommandStream { source: Source::Log(Box::new(reader)), position, ended: None }
    }
}

/// Waits until the outcomes of `slot` may be shown. Fails if the replica is rebuilt instead.
pub(crate) async fn until_confirmed(
    shared: &Shared,
    usage: Use,
    slot: Slot,
) -> Result<(), StreamEnd> {
    let mut stopped = shared.watch_stop();
    let is_shown = tokio::select! {
        biased;
        shown = shared.visibility.until_shown(usage, slot) => shown.is_ok(),
        _ = stopped.wait_for(Option::is_some) => false,
    };
    shared.unapplied.of(slot)?;
    if is_shown { Ok(()) } else { Err(StreamEnd::Stopped) }
}

impl<C: 'static> CommandStream<C> {
    #[cfg(feature = "service")]
    pub(crate) fn of_feed(feed: Box<dyn Feed<C>>, position: FeedPosition) -> Self {
        Self { source: Source::Feed(feed), position, ended: None }
    }

    /// Waits for the next applied command.
    ///
    /// # Errors
    ///
    /// [`StreamEnd::Trimmed`] if the next slot is no longer available, with the first that is. Any
    /// error ends the stream, and later calls return it again.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no command is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<AppliedCommand<C>, StreamEnd> {
        while self.ended.is_none() {
            match self.next_loaded().await {
                Ok(Some(command)) => return Ok(command),
                Ok(None) => self.ended = self.load().await.err(),
                Err(end) => self.ended = Some(end),
            }
        }
        Err(self.ended.clone().expect("the stream has ended"))
    }

    /// Returns the position after all that the stream has yielded, from which a change feed resumes.
    /// While [`next`](Self::next) waits, it also moves past the commands that a feed hides.
    pub fn position(&self) -> FeedPosition {
        self.position
    }

    /// Returns the level at which the state machine got the last command, if the node knows it.
    #[cfg(feature = "service")]
    pub(crate) fn level(&self) -> Option<u32> {
        match &self.source {
            Source::Log(reader) => reader.level,
            Source::Feed(_) => None,
        }
    }

    /// Waits for the next page. Call it only when the last one is used up. Cancel safe.
    pub(crate) async fn load(&mut self) -> Result<(), StreamEnd> {
        match &mut self.source {
            Source::Log(reader) => reader.load().await,
            #[cfg(feature = "service")]
            Source::Feed(feed) => feed.load().await,
        }
    }

    /// Returns the next command of the loaded page, if it has another. Cancel safe.
    pub(crate) async fn next_loaded(&mut self) -> Result<Option<AppliedCommand<C>>, StreamEnd> {
        match &mut self.source {
            Source::Log(reader) => reader.pop(&mut self.position).await,
            #[cfg(feature = "service")]
            Source::Feed(feed) => feed.pop(&mut self.position),
        }
    }

    /// Converts this into a [`Stream`], which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<AppliedCommand<C>, StreamEnd>> {
        stream::unfold(Some(self), |state| async {
            let mut this = state?;
            let item = this.next().await;
            let rest = item.is_ok().then_some(this);
            Some((item, rest))
        })
    }
}

impl<C: 'static> LogReader<C> {
    async fn load(&mut self) -> Result<(), StreamEnd> {
        // A restored snapshot may be ahead of the log's first slot.
        let first = self.shared.unapplied.first();
        if self.slots.position() < first {
            return Err(StreamEnd::Trimmed { first });
        }
        self.slots.load_page().await
    }

    /// Takes the next command of the loaded slots, and advances `position`.
    async fn pop(
        &mut self,
        position: &mut FeedPosition,
    ) -> Result<Option<AppliedCommand<C>>, StreamEnd> {
        loop {
            if let Some(slot) = self.unconfirmed {
                if self.is_for_page {
                    return Ok(None);
                }
                until_confirmed(&self.shared, Use::Stream, slot).await?;
                self.unconfirmed = None;
            }
            if let Some(command) = self.ready.pop_front() {
                *position = command.position;
                return Ok(Some(command));
            }

            *position = position.at(self.slots.position(), 0);
            let Some((_, value)) = self.slots.pop_loaded() else { return Ok(None) };
            self.queue(*position, &value)?;
        }
    }

    /// Queues the applied commands of the slot that begins at `start`.
    fn queue(&mut self, start: FeedPosition, value: &Value) -> Result<(), StreamEnd> {
        let slot = start.slot;
        let usage = if self.is_for_page { Use::Page } else { Use::Stream };
        self.unconfirmed = (!self.shared.visibility.shows(usage, slot)).then_some(slot);
        let SlotRecord { omitted, errors, may_migrate, level } = self.shared.unapplied.of(slot)?;
        self.level = level;
        if self.is_for_page
            && may_migrate
            && matches!(value, Value::Batch(batch) if migration_step::decode(batch).is_some())
        {
            return Err(StreamEnd::Trimmed { first: slot.next() });
        }

        if let AppliedSlot::Batch(batch) = self.slots.decode(slot, value, &omitted)? {
            let Batch { clock, commands, .. } = batch;
            let count = commands.len();
            let applied = |(index, command)| {
                let is_error = errors.as_ref().map(|errors| errors.binary_search(&index).is_ok());
                let position = start.after(slot, index, index + 1 == count);
                AppliedCommand { slot, index, clock, command, is_error, position }
            };
            self.ready.extend(commands.into_iter().enumerate().map(applied));
        }
        Ok(())
    }
}
