//! [`Scan`]: merges a state's layers and its database, in the order of their keys.

use core::cmp::Ordering;
use core::ops::{Bound, Range, RangeBounds as _};
use std::io;

use bytes::Bytes;

use super::database::{Cursor, End, Entry, Reader};
use super::gaps::{STEPS_MIN, successor};
use super::rows::{Bounds, Row};
use super::state::State;

impl State {
    pub(crate) fn scan(&self, bounds: Bounds) -> Scan<'_> {
        Scan { state: self, bounds, stored: [None, None], leaves_gaps: true }
    }
}

/// The rows of a range, from either end.
pub(crate) struct Scan<'a> {
    state: &'a State,
    /// The keys that neither end has passed.
    bounds: Bounds,
    /// The database's rows from each [`End`], once that is used.
    stored: [Option<Stored>; 2],
    leaves_gaps: bool,
}

struct Stored {
    cursor: Cursor,
    next: Option<(Bytes, Entry)>,
}

/// Where a key's row is.
enum Source<'a> {
    Layer(&'a Row),
    Database(&'a Reader, Entry),
}

/// The newest content of a key.
enum Content<'a> {
    Row(Source<'a>),
    /// The layer at this position has removed it.
    Removed(usize),
}

/// Successive keys without a row, as one layer and what it covers have them.
struct Run {
    keys: Range<Bytes>,
    steps: usize,
    /// Whether this layer has contributed. Otherwise an older one has the same run.
    is_own: bool,
}

impl<'a> Scan<'a> {
    /// For a state whose database may lack rows that its layers have not removed.
    pub(super) fn without_new_gaps(self) -> Self {
        Self { leaves_gaps: false, ..self }
    }

    pub(crate) fn next(&mut self, end: End) -> io::Result<Option<(Bytes, Row)>> {
        let Some((key, source)) = self.advance(end)? else { return Ok(None) };
        let row = match source {
            Source::Layer(row) => row.clone(),
            Source::Database(reader, entry) => reader.row(&key, &entry)?,
        };
        Ok(Some((key, row)))
    }

    /// Like [`Scan::next`], without reading the value.
    pub(crate) fn next_key(&mut self, end: End) -> io::Result<Option<Bytes>> {
        Ok(self.advance(end)?.map(|(key, _)| key))
    }

    /// Leaves out the keys from one end through `key`.
    pub(crate) fn skip_through(&mut self, end: End, key: Bytes) {
        let (bound, inward) = match end {
            End::Front => (&mut self.bounds.0, Ordering::Greater),
            End::Back => (&mut self.bounds.1, Ordering::Less),
        };
        if !matches!(bound, Bound::Included(old) | Bound::Excluded(old) if Bytes::cmp(old, &key) == inward)
        {
            *bound = Bound::Excluded(key);
            self.stored = [None, None];
        }
    }

    fn advance(&mut self, end: End) -> io::Result<Option<(Bytes, Source<'a>)>> {
        // One for each layer, once a removed key is found.
        let mut runs = Vec::new();
        let mut found = None;
        while found.is_none() && !self.is_empty() {
            let Some((key, content)) = self.next_change(end)? else { break };
            *self.bound(end) = Bound::Excluded(key.clone());

            match content {
                Content::Row(source) => found = Some((key, source)),
                Content::Removed(layer) => {
                    let (keys, layer) = self.skip_gap(end, key, layer);
                    self.extend_runs(&mut runs, &keys, layer);
                }
            }
        }

        self.end_runs(&mut runs);
        Ok(found)
    }

    fn bound(&mut self, end: End) -> &mut Bound<Bytes> {
        match end {
            End::Front => &mut self.bounds.0,
            End::Back => &mut self.bounds.1,
        }
    }

    /// Passes the gap around a key that `layer` has removed, as far as no newer layer has a key in it.
    /// Returns the passed keys, and the oldest layer that shows them all to have no row.
    fn skip_gap(&mut self, end: End, key: Bytes, layer: usize) -> (Range<Bytes>, usize) {
        #[cfg(test)]
        tests::REMOVED_KEYS.set(tests::REMOVED_KEYS.get() + 1);

        let layers = &self.state.layers;
        let mut newest_first = layers.iter().enumerate().rev();
        let gap = newest_first.find_map(|(at, layer)| Some((at, layer.gaps.around(&key)?)));
        let mut passed = key.clone()..successor(&key);
        let Some((owner, gap)) = gap else { return (passed, layer) };

        let mut rest = match end {
            End::Front => passed.end.clone()..gap.end,
            End::Back => gap.start..key,
        };
        for newer in &layers[owner + 1..] {
            match (end, end.next(newer.changes().range(rest.clone()))) {
                (End::Front, Some((next, _))) => rest.end = next.clone(),
                (End::Back, Some((next, _))) => rest.start = successor(next),
                (_, None) => {}
            }
        }
        if rest.is_empty() {
            return (passed, layer);
        }

        self.stored[end as usize] = None;
        match end {
            End::Front => {
                self.bounds.0 = Bound::Included(rest.end.clone());
                passed.end = rest.end;
            }
            End::Back => {
                self.bounds.1 = Bound::Excluded(rest.start.clone());
                passed.start = rest.start;
            }
        }
        (passed, layer.max(owner))
    }

    /// Adds keys to the runs of `layer` and the newer ones. The older layers may still have rows there.
    fn extend_runs(&self, runs: &mut Vec<Option<Run>>, keys: &Range<Bytes>, layer: usize) {
        runs.resize_with(self.state.layers.len(), || None);
        self.end_runs(&mut runs[..layer]);

        for (at, run) in runs.iter_mut().enumerate().skip(layer) {
            let run =
                run.get_or_insert_with(|| Run { keys: keys.clone(), steps: 0, is_own: false });
            if keys.start < run.keys.start {
                run.keys.start = keys.start.clone();
            } else {
                run.keys.end = keys.end.clone();
            }
            run.steps += 1;
            run.is_own |= at == layer;
        }
    }

    /// Leaves a gap in the layer of each run that is long enough.
    fn end_runs(&self, runs: &mut [Option<Run>]) {
        for (run, layer) in runs.iter_mut().zip(&self.state.layers) {
            if let Some(run) = run.take()
                && self.leaves_gaps
                && run.is_own
                && run.steps >= STEPS_MIN
            {
                layer.gaps.insert(run.keys);
            }
        }
    }

    fn is_empty(&self) -> bool {
        match &self.bounds {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => start >= end,
            _ => false,
        }
    }

    /// Returns the outermost key that a layer or the database has, with its newest content.
    fn next_change(&mut self, end: End) -> io::Result<Option<(Bytes, Content<'a>)>> {
        let order = |a: &Bytes, b: &Bytes| if end == End::Front { a.cmp(b) } else { b.cmp(a) };
        let bounds = (self.bounds.0.as_ref(), self.bounds.1.as_ref());
        let layers = self.state.layers.iter().enumerate().rev();
        let changed = layers
            .filter_map(|(at, layer)| {
                let (key, change) = end.next(layer.changes().range::<Bytes, _>(bounds))?;
                Some((key, (at, change)))
            })
            .min_by(|a, b| order(a.0, b.0));

        if let Some(reader) = &self.state.reader {
            let stored = match &mut self.stored[end as usize] {
                Some(stored) => stored,
                unused => {
                    unused.insert(Stored { cursor: reader.cursor(&self.bounds)?, next: None })
                }
            };
            if stored.next.is_none() {
                stored.next = reader.advance(&mut stored.cursor, end)?;
            }

            let is_due = |key: &Bytes| {
                self.bounds.contains(key)
                    && changed.is_none_or(|(other, _)| order(key, other).is_le())
            };
            if let Some((key, entry)) = stored.next.take_if(|(key, _)| is_due(key))
                && changed.is_none_or(|(other, _)| *other != key)
            {
                return Ok(Some((key, Content::Row(Source::Database(reader, entry)))));
            }
        }
        Ok(changed.map(|(key, (at, change))| {
            let row = change.as_ref().map(Source::Layer);
            (key.clone(), row.map_or(Content::Removed(at), Content::Row))
        }))
    }
}

#[cfg(test)]
mod tests;
