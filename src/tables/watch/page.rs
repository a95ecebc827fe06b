//! Makes the page that takes a consumer's copy to a later state.
//!
//! A large range is read from a newer state for each page, because a state that waited for its consumer
//! would keep replaced pages on the disk. So a page first has the changes to the rows that the consumer
//! has loaded, and only then further rows. All its rows are then of one state again.

use core::ops::Bound;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::Slot;

use super::history::{History, digest_of};
use super::step::{Mark, Step, common_bytes, put_record, take_record};
use crate::runtime::switch::CALL_BYTES_MAX;
use crate::tables::api::schema::Declared;
use crate::tables::api::view::View;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::PREFIX_BYTES;
use crate::types::machine::watch::{Cursor, NoPage, Place, WatchScope};

/// The size at which a page is full. A consumer gets one in each round trip. With a row of 1 MiB and
/// the values that its slot has superseded, it still fits a call between hosts.
const FULL_BYTES: usize = 512 << 10;
/// Leaves room for the position, and for the headers of the frame and the call.
const PAGE_BYTES_MAX: usize = CALL_BYTES_MAX - 1024;

/// Returns the shortest bytes after `previous` that are not after `next`. A key may be too long for a request.
fn separator(previous: &[u8], next: &[u8]) -> Vec<u8> {
    next[..=common_bytes(previous, next)].to_vec()
}

/// Returns as many records as fill a page, and where the rest begins. The records of one key stay together.
fn split(records: &[u8]) -> (&[u8], Option<Vec<u8>>) {
    let mut rest = records;
    let mut previous: &[u8] = &[];
    while records.len() > FULL_BYTES {
        let taken = records.len() - rest.len();
        let Some((key, _)) = take_record(&mut rest) else { break };
        if taken >= FULL_BYTES && key != previous {
            return (&records[..taken], Some(separator(previous, key)));
        }
        previous = key;
    }
    (records, None)
}

/// Returns the page after `from`, with no slot after `through`. A consumer that lacks rows needs the
/// `view` of that slot, and the call then blocks on the disk.
pub(crate) fn read(
    history: &History,
    scope: &WatchScope,
    from: Option<Place>,
    through: Slot,
    view: Option<&View>,
) -> Result<(Slot, Bytes), NoPage> {
    if let Some(view) = view {
        check_readable(view, &view.schema.tables[history.position])?;
    }
    let digest = view.map(|view| digest_of(history.table, &view.state));

    let is_first = from.is_none();
    let place = from.unwrap_or_else(|| {
        let unloaded = Some(scope.start.clone());
        let cursor = Cursor { digest: digest.unwrap_or(0), unloaded, unchanged: None };
        Place { slot: through.next(), cursor }
    });
    let mut page = Page { history, scope, place, records: Vec::new() };
    if (is_first || page.add_last_changes(through)? || page.add_changes(through)?)
        && let Some(view) = view
    {
        // A copy from a peer may have replaced the state since the view was taken.
        if digest != Some(page.place.cursor.digest) {
            return Err(NoPage::Unavailable);
        }
        page.add_rows(view).map_err(|error| {
            if let Some(dir) = view.dir.as_ref().filter(|_| !view.state.is_closed()) {
                dir.report(&error);
            }
            NoPage::Unavailable
        })?;
    }
    page.encode()
}

/// A watch waits for a table that a migration has yet to fill, and fails on one that it has left.
fn check_readable(view: &View, table: &Declared) -> Result<(), NoPage> {
    let Err(error) = view.check_is_current(table) else { return Ok(()) };
    let mut moves = view.schema.migrations.iter().filter(|listed| listed.target.is_some());
    if moves.any(|listed| listed.source == table.position && view.has_migrated(listed.migration)) {
        return Err(NoPage::Unreadable(error.to_string()));
    }
    Err(NoPage::NotFilled)
}

fn next_steps(history: &History, from: Mark, through: Slot) -> Result<Vec<Arc<Step>>, NoPage> {
    let mut steps = history.since(from)?;
    steps.truncate(steps.partition_point(|step| step.slot() <= through));
    Ok(steps)
}

struct Page<'a> {
    history: &'a History,
    scope: &'a WatchScope,
    /// Where the consumer is once it has the records. Its keys came from the consumer, so they
    /// may only narrow the scope.
    place: Place,
    records: Vec<u8>,
}

impl Page<'_> {
    /// Adds only the last change of each row, if the consumer is loading and all of those fit. It
    /// shows nothing yet, and a few rows that change faster than its link would keep it from ever ending.
    fn add_last_changes(&mut self, through: Slot) -> Result<bool, NoPage> {
        let Place { slot, cursor } = &mut self.place;
        let (Some(unloaded), None) = (&cursor.unloaded, &cursor.unchanged) else {
            return Ok(false);
        };

        let mut mark = Mark { slot: *slot, digest: cursor.digest };
        let mut steps = Vec::new();
        while let next = next_steps(self.history, mark, through)?
            && let Some(last) = next.last()
        {
            mark = last.after;
            steps.extend(next);
        }

        let mut last = BTreeMap::new();
        let mut bytes = 0;
        for step in &steps {
            let mut rest = step.between(&self.scope.start, unloaded.min(&self.scope.end));
            while let before = rest
                && let Some((key, _)) = take_record(&mut rest)
            {
                let record = &before[..before.len() - rest.len()];
                bytes += record.len();
                bytes -= last.insert(key, record).map_or(0, <[u8]>::len);
            }
            if bytes > FULL_BYTES {
                return Ok(false);
            }
        }

        self.records.extend(last.into_values().flatten());
        *slot = through.next().max(*slot);
        cursor.digest = mark.digest;
        Ok(true)
    }

    /// Adds the changes to the rows that the consumer has. Returns whether all have fitted.
    fn add_changes(&mut self, through: Slot) -> Result<bool, NoPage> {
        let Place { slot, cursor } = &mut self.place;
        let WatchScope { start, end, .. } = self.scope;
        let end = cursor.unloaded.as_ref().map_or(end, |unloaded| unloaded.min(end));

        loop {
            let from = Mark { slot: *slot, digest: cursor.digest };
            let steps = next_steps(self.history, from, through)?;
            // The slot's first changes may be from a replica that has applied it differently.
            if let Some((_, after)) = &cursor.unchanged
                && steps.first().is_none_or(|it| it.slot() != *slot || it.after.digest != *after)
            {
                return Err(NoPage::Trimmed { first: slot.next() });
            }
            if steps.is_empty() {
                *slot = through.next().max(*slot);
                return Ok(true);
            }

            for step in steps {
                *slot = step.slot();
                let resumed = cursor.unchanged.take();
                let start = resumed.as_ref().map_or(start, |(key, _)| key.max(start));
                let found = step.between(start, end);
                // A consumer can use only whole slots. If full pages ended anywhere, then under
                // steady writes it might never get one that ends with a slot.
                if !self.records.is_empty() && self.records.len() + found.len() > FULL_BYTES {
                    return Ok(false);
                }

                let (taken, rest) = split(found);
                self.records.extend_from_slice(taken);
                if let Some(key) = rest {
                    cursor.unchanged = Some((key, step.after.digest));
                    return Ok(false);
                }
                *slot = step.after.slot;
                cursor.digest = step.after.digest;
            }
        }
    }

    /// Fills the page with rows that the consumer lacks.
    fn add_rows(&mut self, view: &View) -> io::Result<()> {
        let Some(unloaded) = self.place.cursor.unloaded.take() else { return Ok(()) };
        let prefix = &view.schema.tables[self.history.position].prefix;
        let stored = |key: &Vec<u8>| Bytes::from([&prefix[..], key].concat());
        let start = Bound::Included(stored((&unloaded).max(&self.scope.start)));
        let mut scan = view.state.scan((start, Bound::Excluded(stored(&self.scope.end))));

        let mut previous: Option<Vec<u8>> = None;
        while let Some((found, source)) = scan.advance(End::Front)? {
            let key = &found.bytes()[PREFIX_BYTES..];
            if self.records.len() >= FULL_BYTES {
                let rest = previous.map_or(unloaded, |previous| separator(&previous, key));
                self.place.cursor.unloaded = Some(rest);
                break;
            }
            put_record(&mut self.records, (key, Some(&source.value(found.bytes())?)));
            key.clone_into(previous.get_or_insert_default());
        }
        Ok(())
    }

    fn encode(self) -> Result<(Slot, Bytes), NoPage> {
        let cursor = postcard::to_vec(&self.place.cursor).expect("bytes and numbers encode");
        if cursor.len() + self.records.len() > PAGE_BYTES_MAX {
            return Err(NoPage::Unreadable(format!(
                "a row of {:?} is too large for a watch; keep its rows below 1 MiB",
                self.history.table
            )));
        }
        Ok((self.place.slot, [cursor, self.records].concat().into()))
    }
}
