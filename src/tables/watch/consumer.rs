//! [`Watch`], which gathers pages into [`Update`]s.
//!
//! # Invariants
//!
//! - An update leaves only when the cursor says that the copy is whole, so no user sees a part of one.
//! - A page is taken entirely or not at all, so a call that fails or is cancelled loses nothing.

use core::fmt;
use core::ops::{Bound, RangeBounds};
use std::collections::BTreeMap;

use super::scope::sorts_as_bytes;
use super::step::take_record;
use crate::app::feed::Page;
use crate::low_level::node::FeedPosition;
use crate::service::WatchPages;
use crate::tables::api::key::{self, Key};
use crate::tables::api::schema::Value;
use crate::types::codec::CodecError;
use crate::types::codec::cbor::stored;
use crate::types::error::{Rejection, StreamEnd};
use crate::types::machine::watch::{Cursor, WatchRequest, WatchScope};

type Changes<K, V> = Vec<(K, Option<V>)>;

/// Takes a copy of the watched rows to a later state of the tables.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Update<K, V> {
    /// All rows, which replace the copy. A watch begins with this, and repeats it where the changes
    /// since the last update are not known.
    Reset(BTreeMap<K, V>),
    /// The rows that have been written, with `None` for a removal. Apply all of them in this order
    /// before you read the copy.
    Changes(Vec<(K, Option<V>)>),
}

impl<K: Ord, V> Update<K, V> {
    /// Brings a copy up to date that has had all earlier updates of the watch.
    pub fn apply_to(self, copy: &mut BTreeMap<K, V>) {
        match self {
            Self::Reset(rows) => *copy = rows,
            Self::Changes(changes) => {
                for (key, value) in changes {
                    match value {
                        Some(value) => copy.insert(key, value),
                        None => copy.remove(&key),
                    };
                }
            }
        }
    }
}

/// Follows some rows of a table, through failures, moves and restores. [`crate::Group::watch`] makes one.
#[must_use = "it asks for nothing until `next` is called"]
pub struct Watch<K, V> {
    pages: WatchPages,
    request: Result<WatchRequest, Rejection>,
    /// The keys to keep, of those that the request selects.
    kept: (Bound<K>, Bound<K>),
    /// What the pages since the last update have brought.
    gathered: Update<K, V>,
    position: Option<FeedPosition>,
}

impl<K, V> fmt::Debug for Watch<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("position", &self.position).finish_non_exhaustive()
    }
}

impl<K: Key, V: Value> Watch<K, V> {
    pub(crate) fn new(pages: WatchPages, scope: Result<WatchScope, Rejection>) -> Self {
        Self {
            pages,
            request: scope.map(WatchRequest::first),
            kept: (Bound::Unbounded, Bound::Unbounded),
            gathered: Update::Reset(BTreeMap::new()),
            position: None,
        }
    }

    pub(crate) fn of_range(pages: WatchPages, table: &str, range: &impl RangeBounds<K>) -> Self
    where
        K: Clone,
    {
        if sorts_as_bytes::<K>() {
            return Self::new(pages, WatchScope::of_range(table, range));
        }

        // A node selects by bytes, and any later key may show that `Ord` has another order.
        let kept = (range.start_bound().cloned(), range.end_bound().cloned());
        Self { kept, ..Self::new(pages, Ok(WatchScope::starting_with(table, Vec::new()))) }
    }

    /// Waits for the next update. The first has all rows, and includes every command that was
    /// acknowledged before this call. It waits for as long as the cluster is unavailable.
    ///
    /// # Errors
    ///
    /// [`StreamEnd::Rejected`] if the nodes do not serve these rows to this caller,
    /// [`StreamEnd::Undecodable`] if a row does not fit the table's types, and [`StreamEnd::Stopped`]
    /// if the handle's own node has stopped. The copy stays valid, and another call tries again.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Update<K, V>, StreamEnd> {
        loop {
            match self.gather().await {
                Err(StreamEnd::Trimmed { .. } | StreamEnd::OtherLog) => self.start_again(),
                // The history keeps a row that cannot be read even after a command has mended it.
                Err(
                    end @ (StreamEnd::Undecodable { .. }
                    | StreamEnd::Rejected(Rejection::Answer(_))),
                ) => {
                    self.start_again();
                    self.pages.pause();
                    return Err(end);
                }
                update => return update,
            }
        }
    }

    fn start_again(&mut self) {
        if let Ok(request) = &mut self.request {
            *request = WatchRequest::first(request.scope.clone());
        }
        self.gathered = Update::Reset(BTreeMap::new());
    }

    async fn gather(&mut self) -> Result<Update<K, V>, StreamEnd> {
        loop {
            let request = self.request.as_mut().map_err(|why| StreamEnd::Rejected(why.clone()))?;
            let page = self.pages.fetch(request).await?;
            let (cursor, mut changes) = decode(&page).map_err(|what| StreamEnd::Undecodable {
                slot: page.next.slot().previous(),
                what: format!("a row of {:?} does not fit its type: {what}", request.scope.table),
            })?;
            changes.retain(|(key, _)| self.kept.contains(key));
            match &mut self.gathered {
                Update::Reset(rows) => Update::Changes(changes).apply_to(rows),
                Update::Changes(earlier) if earlier.is_empty() => *earlier = changes,
                Update::Changes(earlier) => earlier.extend(changes),
            }
            request.position = page.next.to_string();
            request.cursor = cursor;

            if request.cursor.is_whole() {
                self.position = Some(page.next);
                if !matches!(&self.gathered, Update::Changes(changes) if changes.is_empty()) {
                    return Ok(core::mem::replace(&mut self.gathered, Update::Changes(Vec::new())));
                }
            }
        }
    }

    /// Returns the position of the state that the updates so far lead to, or `None` before the first.
    /// While [`next`](Self::next) waits, it also moves past the commands that change other rows.
    pub fn position(&self) -> Option<FeedPosition> {
        self.position
    }
}

fn decode<K: Key, V: Value>(page: &Page) -> Result<(Cursor, Changes<K, V>), CodecError> {
    let malformed = || CodecError("the page is malformed".to_owned());
    let (cursor, mut records) =
        postcard::take_from_bytes(&page.records).map_err(|_| malformed())?;

    let mut changes = Vec::new();
    while !records.is_empty() {
        let (key, value) = take_record(&mut records).ok_or_else(malformed)?;
        let key = key::decode(key).map_err(|error| CodecError(error.to_string()))?;
        let value = value.map(stored::decode).transpose()?;
        changes.push((key, value.map(|(value, _)| value)));
    }
    Ok((cursor, changes))
}
