//! What a watch asks of a replica's tables (docs/formats/client.md, "Watches").

#![cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only tables are watched"))]

use core::fmt;
use core::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use crate::types::codec::CodecError;

/// Begins a watch's request. No position of a feed does, so a node that has no watches refuses it.
const TAG: u8 = b'w';

/// The table and the keys that a watch asks for. A node sends it no other rows.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct WatchScope {
    pub(crate) table: String,
    /// The encoded keys from `start` on and before `end`, without the prefix of their table.
    pub(crate) start: Vec<u8>,
    pub(crate) end: Vec<u8>,
}

impl WatchScope {
    /// Returns the table's name.
    pub fn table(&self) -> &str {
        &self.table
    }
}

/// With a slot, this says exactly what a consumer has: the rows as they were before that slot.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Cursor {
    /// Identifies the table's content before the slot. The slot alone would not, because a replica
    /// may have differed from its peers until it was repaired.
    pub(crate) digest: u64,
    /// The consumer has no rows from this key on, because it is still loading.
    pub(crate) unloaded: Option<Vec<u8>>,
    /// The consumer has the slot's own changes before this key, which have led to this digest.
    pub(crate) unchanged: Option<(Vec<u8>, u64)>,
}

impl Cursor {
    /// Returns whether the consumer has all rows of one state.
    pub(crate) fn is_whole(&self) -> bool {
        self.unloaded.is_none() && self.unchanged.is_none()
    }
}

/// Asks for the next page of a watch.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct WatchRequest {
    pub(crate) scope: WatchScope,
    /// As in a feed's request. If it is empty, the consumer has nothing, and the cursor is ignored.
    pub(crate) position: String,
    pub(crate) cursor: Cursor,
}

impl WatchRequest {
    pub(crate) fn first(scope: WatchScope) -> Self {
        Self { scope, position: String::new(), cursor: Cursor::default() }
    }

    pub(crate) fn encode(&self) -> Bytes {
        postcard::to_vec(&(TAG, self)).expect("texts and numbers encode").into()
    }

    /// Returns `None` for the request of a feed.
    pub(crate) fn decode(payload: &[u8]) -> Result<Option<Self>, CodecError> {
        let Some((&TAG, request)) = payload.split_first() else { return Ok(None) };
        match postcard::take_from_bytes(request) {
            Ok((request, [])) => Ok(Some(request)),
            _ => Err(CodecError("the watch's request is malformed".to_owned())),
        }
    }
}

/// Where a consumer is in one log.
#[derive(Clone, Debug)]
pub struct Place {
    pub(crate) slot: Slot,
    pub(crate) cursor: Cursor,
}

/// A page that has yet to be read, so that it takes no memory while it may not be shown.
#[allow(missing_debug_implementations, reason = "it holds a future")]
pub struct Unread {
    /// The last slot whose effects it may show.
    pub(crate) through: Slot,
    pub(crate) reads_disk: bool,
    /// Yields the slot of the consumer's next place, and that place's cursor followed by the rows.
    pub(crate) page: BoxFuture<'static, Result<(Slot, Bytes), NoPage>>,
}

/// The tables of one replica that may be watched. Both calls need a replica that has all slots before
/// `from`.
pub trait WatchedTables: fmt::Debug + Send + Sync {
    /// Returns the next slot that changes a row of `scope`, or `None` after `limit`. Moves `from`
    /// past the slots that change none.
    fn wait<'a>(
        &'a self,
        scope: &'a WatchScope,
        from: &'a mut Place,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<Slot>, NoPage>>;

    /// Fixes the state from which the next page is taken: that of `applied`, or a later one.
    fn prepare(
        &self,
        scope: &WatchScope,
        from: Option<Place>,
        applied: Slot,
    ) -> Result<Unread, NoPage>;
}

/// Why a replica's tables have no page for a watch.
#[derive(Debug)]
pub enum NoPage {
    /// They know only the changes from this slot on.
    Trimmed { first: Slot },
    /// The program does not list the table of this name.
    NotWatched(String),
    /// They cannot serve now. The consumer asks another replica, or again.
    Unavailable,
    /// A migration has yet to fill the table.
    NotFilled,
    /// No replica could send the rows. Holds the reason.
    Unreadable(String),
}
