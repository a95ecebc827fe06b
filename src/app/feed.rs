//! The pages of a change feed: the events that a program selects from a stretch of its log. See
//! docs/formats/client.md.
//!
//! # Invariants
//!
//! - A page holds every event from the position that was asked for up to its `next`, in order.
//! - A page has no command that failed, and ends before a slot whose effect its events would not show.
//! - Records are self-contained, so pages can be cut and joined without decoding an event.

use core::any::Any;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures::future::BoxFuture;
use paxos_core::ids::{LogClock, Slot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::low_level::node::{AppliedCommand, CommandStream, FeedPosition, Node};
use crate::runtime::switch::CALL_BYTES_MAX;
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX, cbor};
use crate::types::error::{StreamEnd, catching};
use crate::types::machine::StateMachine;

/// The size at which a page is full.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// The largest event, with which a full page still fits a call between hosts.
const EVENT_BYTES_MAX: usize = CALL_BYTES_MAX - PAGE_BYTES - 1024;

/// Precedes the CBOR of an event.
#[derive(Deserialize, Serialize)]
struct Header {
    slot: u64,
    index: usize,
    /// Whether the command is the last of its slot.
    is_last: bool,
    clock: u64,
    /// Only release 0.1.9 sends anything but `Some(false)`.
    is_error: Option<bool>,
    event_bytes: usize,
}

/// Consecutive events, encoded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Page {
    pub(crate) records: Bytes,
    /// Where the next page begins.
    pub(crate) next: FeedPosition,
}

impl Page {
    pub(crate) fn empty(next: FeedPosition) -> Self {
        Self { records: Bytes::new(), next }
    }

    /// Returns the first record's header and event, and the records after it.
    fn split_first(&self) -> Option<(Header, &[u8], &[u8])> {
        let (header, rest) = postcard::take_from_bytes::<Header>(&self.records).ok()?;
        let (event, rest) = rest.split_at_checked(header.event_bytes)?;
        Some((header, event, rest))
    }

    /// Drops the events before `position`.
    pub(crate) fn skip_to(&mut self, position: FeedPosition) {
        while let Some((header, _, rest)) = self.split_first()
            && position.at(Slot::new(header.slot), header.index) < position
        {
            let record_bytes = self.records.len() - rest.len();
            self.records.advance(record_bytes);
        }
    }

    /// Removes and decodes the first event, if there is one.
    pub(crate) fn pop<E: DeserializeOwned>(
        &mut self,
    ) -> Result<Option<AppliedCommand<E>>, StreamEnd> {
        if self.records.is_empty() {
            return Ok(None);
        }
        let Some((header, event, rest)) = self.split_first() else {
            return Err(undecodable(self.next.slot, CodecError("the page is cut off".to_owned())));
        };

        let Header { index, is_last, is_error, .. } = header;
        let slot = Slot::new(header.slot);
        let clock = LogClock::from_millis(header.clock);
        let position = self.next.after(slot, index, is_last);
        let command =
            cbor::decode(event, DEFAULT_NESTING_MAX).map_err(|error| undecodable(slot, error))?;

        let record_bytes = self.records.len() - rest.len();
        self.records.advance(record_bytes);
        Ok(Some(AppliedCommand { slot, index, clock, command, is_error, position }))
    }
}

fn undecodable(slot: Slot, error: CodecError) -> StreamEnd {
    StreamEnd::Undecodable { slot, what: error.0 }
}

/// Returns whether a command has had its effect. A feed must end where nobody can tell.
pub(crate) fn has_succeeded<C>(applied: &AppliedCommand<C>) -> Result<bool, StreamEnd> {
    let unknown = StreamEnd::Trimmed { first: applied.slot.next() };
    applied.is_error.map(|is_error| !is_error).ok_or(unknown)
}

/// Appends the record of a command, unless `select` hides it.
fn append<C, E: Serialize + DeserializeOwned>(
    records: &mut Vec<u8>,
    applied: AppliedCommand<C>,
    select: impl FnOnce(C) -> Option<E>,
) -> Result<(), StreamEnd> {
    let AppliedCommand { slot, index, clock, command, is_error, position } = applied;
    let encoded = catching(|| select(command).as_ref().map(cbor::encode).transpose());
    let encoded = encoded.map_err(CodecError).flatten().map_err(|error| undecodable(slot, error));
    let Some(event) = encoded? else { return Ok(()) };

    let event_bytes = event.len();
    if event_bytes > EVENT_BYTES_MAX {
        let what = format!("its event has {event_bytes} bytes, and the limit is {EVENT_BYTES_MAX}");
        return Err(StreamEnd::Undecodable { slot, what });
    }

    let is_last = position.slot > slot;
    let clock = clock.millis();
    let header = Header { slot: slot.number(), index, is_last, clock, is_error, event_bytes };
    postcard::to_extend(&header, records).expect("numbers encode");
    records.extend_from_slice(&event);
    Ok(())
}

/// Reads one page. It ends with the part of the log that was loaded for it, so its cost is limited
/// even if every command is hidden.
async fn read_page<C: 'static, E: Serialize + DeserializeOwned>(
    mut commands: CommandStream<C>,
    from: FeedPosition,
    uses_level: bool,
    select: &impl Fn(C, u32) -> Option<E>,
) -> Result<Page, StreamEnd> {
    let mut records = Vec::new();
    let mut next = from;
    let filled: Result<(), StreamEnd> = async {
        commands.load().await?;
        while records.len() < PAGE_BYTES {
            let applied = commands.next_loaded().await?;
            let is_done = applied.is_none();
            if let Some(applied) = applied.filter(|it| from.at(it.slot, it.index) >= from)
                && has_succeeded(&applied)?
            {
                let level = if uses_level { commands.level() } else { Some(0) };
                let level = level.ok_or(StreamEnd::Trimmed { first: applied.slot.next() })?;
                append(&mut records, applied, |command| select(command, level))?;
            }

            let reached = commands.position();
            next = next.max(from.at(reached.slot, reached.index));
            if is_done {
                break;
            }
        }
        Ok(())
    }
    .await;

    // The events before a failure are delivered first. The next request then meets it again.
    if next == from {
        filled?;
    }
    // Spare capacity would not count towards the limit of the kept pages.
    Ok(Page { records: records.into_boxed_slice().into(), next })
}

type Reading = BoxFuture<'static, Result<Page, StreamEnd>>;
type ReadPage = dyn Fn(&dyn Any, FeedPosition) -> Reading + Send + Sync;

/// What a program shows of the commands of one type of state machine.
#[derive(Clone)]
pub(crate) struct Selection(Arc<ReadPage>);

impl Selection {
    pub(crate) fn new<M: StateMachine, E: Serialize + DeserializeOwned + 'static>(
        select: impl Fn(M::Command) -> Option<E> + Send + Sync + 'static,
    ) -> Self {
        Self::of::<M, E>(false, move |command, _| select(command))
    }

    /// Also gives `select` the level at which the command was applied.
    pub(crate) fn with_level<M: StateMachine, E: Serialize + DeserializeOwned + 'static>(
        select: impl Fn(M::Command, u32) -> Option<E> + Send + Sync + 'static,
    ) -> Self {
        Self::of::<M, E>(true, select)
    }

    fn of<M: StateMachine, E: Serialize + DeserializeOwned + 'static>(
        uses_level: bool,
        select: impl Fn(M::Command, u32) -> Option<E> + Send + Sync + 'static,
    ) -> Self {
        let select = Arc::new(select);
        Self(Arc::new(move |node, from| {
            let node: &Node<M> = node.downcast_ref().expect("a feed is found by its node's type");
            let commands = node.commands_for_page(from.slot);
            let select = Arc::clone(&select);
            Box::pin(async move { read_page(commands, from, uses_level, &*select).await })
        }))
    }

    /// Reads the page that begins at `from`, once `node` has applied that slot. It ends before a slot that
    /// is not confirmed.
    pub(crate) fn read(&self, node: &dyn Any, from: FeedPosition) -> Reading {
        (self.0)(node, from)
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::{ClusterId, GroupId};
    use paxos_core::sim::Rng;

    use super::*;

    const START: FeedPosition = FeedPosition {
        cluster: ClusterId::new(0xc1),
        group: GroupId::new(0),
        recoveries: 0,
        slot: Slot::FIRST,
        index: 0,
    };

    fn applied(at: FeedPosition, command: u64, is_last: bool) -> AppliedCommand<u64> {
        let FeedPosition { slot, index, .. } = at;
        let position = at.after(slot, index, is_last);
        let clock = LogClock::from_millis(command);
        AppliedCommand { slot, index, clock, command, is_error: Some(false), position }
    }

    #[test]
    fn golden_record_decodes_only_when_complete() {
        let mut records = Vec::new();
        append(&mut records, applied(START, 9, true), Some).expect("a number encodes");
        assert_eq!(records, b"\x01\x00\x01\x09\x01\x00\x01\x09");

        for end in 1..records.len() {
            let mut page = Page { records: records[..end].to_vec().into(), next: START };
            assert!(page.pop::<u64>().is_err());
        }
    }

    #[test]
    fn page_that_is_cut_at_any_position_yields_the_selected_commands_after_it() {
        let select = |command: u64| (!command.is_multiple_of(3)).then_some(command);
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let mut next = START;
            let mut commands = Vec::new();
            let mut records = Vec::new();
            for _ in 0..40 {
                let command = applied(next, rng.bits() >> (rng.bits() % 64), rng.chance(300));
                next = command.position;
                commands.push(command.clone());
                append(&mut records, command, select).expect("a number encodes");
            }

            for (count, before) in commands.iter().enumerate() {
                let mut page = Page { records: records.clone().into(), next };
                page.skip_to(before.position);
                let events = core::iter::from_fn(|| page.pop().expect("the page is intact"));
                let later = commands[count + 1..].iter().cloned();
                assert!(events.eq(later.filter(|it| select(it.command).is_some())), "seed {seed}");
            }
        }
    }
}
