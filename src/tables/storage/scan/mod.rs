//! [`Scan`]: merges a state's layers and its database, in the order of their keys.

use core::cmp::Ordering;
use core::ops::{Bound, Range};
use std::collections::btree_map;
use std::io;

use bytes::Bytes;

use super::database::{Cursor, End, Entry, StoredKey};
use super::gaps::{STEPS_MIN, successor};
use super::rows::{Bounds, Change, Row};
use super::state::{Source, State};

impl State {
    pub(crate) fn scan(&self, (start, end): Bounds) -> Scan<'_> {
        let bounds = [start, end].map(|bound| bound.map(Vec::from));
        Scan { state: self, bounds, sides: [None, None], leaves_gaps: true }
    }
}

/// The rows of a range, from either end.
pub(crate) struct Scan<'a> {
    state: &'a State,
    /// The keys that neither [`End`] has passed.
    bounds: [Bound<Vec<u8>>; 2],
    /// Absent until its [`End`] is used, and after that has jumped.
    sides: [Option<Side<'a>>; 2],
    leaves_gaps: bool,
}

/// The position of one end in each layer and in the database. It may run past the other end.
struct Side<'a> {
    layers: Vec<Changes<'a>>,
    /// `None` after the database's last row.
    cursor: Option<Cursor>,
    stored: Option<(StoredKey, Entry)>,
}

/// A layer's changes from one end. A `Peekable` would make the lifetime of `Rows` invariant.
struct Changes<'a> {
    next: Option<(&'a Bytes, &'a Change)>,
    rest: btree_map::Range<'a, Bytes, Change>,
}

/// A key, where the scan has found it.
pub(crate) enum FoundKey<'a> {
    Layer(&'a Bytes),
    Database(StoredKey),
}

impl FoundKey<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Layer(key) => &key[..],
            Self::Database(key) => key.bytes(),
        }
    }

    pub(crate) fn to_shared(&self) -> Bytes {
        match self {
            Self::Layer(key) => Bytes::clone(key),
            Self::Database(key) => Bytes::copy_from_slice(key.bytes()),
        }
    }
}

/// The newest content of a key.
enum Content<'a> {
    Row(Source<'a>),
    /// The layer at this position has removed it.
    Removed(usize),
}

/// Compares two keys in the order in which `end` meets them.
fn order(end: End, a: &[u8], b: &[u8]) -> Ordering {
    if end == End::Front { a.cmp(b) } else { b.cmp(a) }
}

impl<'a> Side<'a> {
    /// Returns `None` if no key lies within the bounds.
    fn new(state: &'a State, bounds: &[Bound<Vec<u8>>; 2], end: End) -> io::Result<Option<Self>> {
        let [first, last] = bounds.each_ref().map(|bound| bound.as_ref().map(Vec::as_slice));
        let bounds = (first, last);
        let is_empty = match bounds {
            (Bound::Included(first), Bound::Included(last)) => first > last,
            (
                Bound::Included(first) | Bound::Excluded(first),
                Bound::Included(last) | Bound::Excluded(last),
            ) => first >= last,
            _ => false,
        };
        if is_empty {
            return Ok(None);
        }

        let ranges = state.layers.iter().map(|layer| layer.changes().range::<[u8], _>(bounds));
        let layers = ranges.map(|mut rest| Changes { next: end.next(&mut rest), rest }).collect();
        let cursor = state.reader.as_ref().map(|reader| reader.cursor(bounds)).transpose()?;
        Ok(Some(Self { layers, cursor, stored: None }))
    }

    /// Passes the outermost key that a layer or the database has, and returns its newest content.
    fn next(
        &mut self,
        state: &'a State,
        end: End,
    ) -> io::Result<Option<(FoundKey<'a>, Content<'a>)>> {
        let newest_first = self.layers.iter().enumerate().rev();
        let changed = newest_first
            .filter_map(|(at, changes)| changes.next.map(|(key, change)| (key, change, at)))
            .min_by(|a, b| order(end, a.0, b.0));

        if let (Some(reader), Some(cursor)) = (state.reader.as_deref(), &mut self.cursor) {
            let stored = match self.stored.take() {
                None => reader.advance(cursor, end)?,
                stored => stored,
            };
            if let Some((key, entry)) = stored {
                match changed.map_or(Ordering::Less, |(other, ..)| order(end, key.bytes(), other)) {
                    Ordering::Less => {
                        let content = Content::Row(Source::Database(reader, entry));
                        return Ok(Some((FoundKey::Database(key), content)));
                    }
                    Ordering::Equal => {}
                    Ordering::Greater => self.stored = Some((key, entry)),
                }
            } else {
                self.cursor = None;
            }
        }

        let Some((key, change, at)) = changed else { return Ok(None) };
        for Changes { next, rest } in &mut self.layers[..=at] {
            if next.is_some_and(|(other, _)| other == key) {
                *next = end.next(rest);
            }
        }
        let row = change.as_ref().map(Source::Layer);
        Ok(Some((FoundKey::Layer(key), row.map_or(Content::Removed(at), Content::Row))))
    }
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

    /// Returns another scan of the keys that this one has not passed.
    pub(crate) fn rest(&self) -> Self {
        Self { bounds: self.bounds.clone(), sides: [None, None], ..*self }
    }

    pub(crate) fn next(&mut self, end: End) -> io::Result<Option<(Bytes, Row)>> {
        let Some((key, source)) = self.advance(end)? else { return Ok(None) };
        Ok(Some((key.to_shared(), source.row(key.bytes())?)))
    }

    /// Like [`Scan::next`], without reading the value.
    pub(crate) fn next_key(&mut self, end: End) -> io::Result<Option<Bytes>> {
        Ok(self.advance(end)?.map(|(key, _)| key.to_shared()))
    }

    /// Leaves out the keys from one end through `key`.
    pub(crate) fn skip_through(&mut self, end: End, key: &[u8]) {
        if !matches!(&self.bounds[end as usize], Bound::Included(old) | Bound::Excluded(old) if order(end, old, key).is_gt())
        {
            self.pass(end, key);
            self.sides[end as usize] = None;
        }
    }

    /// Like [`Scan::next`], without copying the key or the value.
    pub(crate) fn advance(&mut self, end: End) -> io::Result<Option<(FoundKey<'a>, Source<'a>)>> {
        // One for each layer, once a removed key is found.
        let mut runs = Vec::new();
        let found = loop {
            match self.next_change(end)? {
                None => break None,
                Some((key, Content::Row(source))) => break Some((key, source)),
                Some((key, Content::Removed(layer))) => {
                    let (keys, layer) = self.skip_gap(end, key.to_shared(), layer);
                    self.extend_runs(&mut runs, &keys, layer);
                }
            }
        };

        self.end_runs(&mut runs);
        Ok(found)
    }

    /// Moves the bound of `end` past a key.
    fn pass(&mut self, end: End, key: &[u8]) {
        match &mut self.bounds[end as usize] {
            Bound::Excluded(passed) => key.clone_into(passed),
            bound @ (Bound::Included(_) | Bound::Unbounded) => {
                *bound = Bound::Excluded(key.to_vec());
            }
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

        self.sides[end as usize] = None;
        match end {
            End::Front => {
                self.bounds[0] = Bound::Included(rest.end.to_vec());
                passed.end = rest.end;
            }
            End::Back => {
                self.bounds[1] = Bound::Excluded(rest.start.to_vec());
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

    /// Like [`Side::next`], among the keys that the other end has not passed.
    fn next_change(&mut self, end: End) -> io::Result<Option<(FoundKey<'a>, Content<'a>)>> {
        let side = &mut self.sides[end as usize];
        if side.is_none() {
            *side = Side::new(self.state, &self.bounds, end)?;
        }
        let Some(side) = side else { return Ok(None) };
        let Some((key, content)) = side.next(self.state, end)? else { return Ok(None) };

        let is_within = match &self.bounds[1 - end as usize] {
            Bound::Included(last) => order(end, key.bytes(), last).is_le(),
            Bound::Excluded(last) => order(end, key.bytes(), last).is_lt(),
            Bound::Unbounded => true,
        };
        if !is_within {
            return Ok(None);
        }
        self.pass(end, key.bytes());
        Ok(Some((key, content)))
    }
}

#[cfg(test)]
mod tests;
