//! A shard's side of a split: freezing and exporting a span, or importing and adopting one.

use std::collections::VecDeque;
use std::mem;

use bytes::Bytes;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;

use super::image::{Record, chunks};
use super::row::{Entry, Row};
use super::{Header, Refusal, Rows, Shard, Step};
use crate::key::{self, Key};

/// The state of a frozen span at one instant.
#[derive(Debug)]
pub(crate) struct Export {
    rows: Rows,
    transactions: Vec<Record>,
    /// The clock at the same instant, so it is past the deadline of every decision that is gone.
    pub(crate) clock: Timestamp,
}

/// Returns a row's record, without older versions.
fn newest(entry: &Entry) -> Record {
    let row = entry.row();
    let bare = || Row { value: row.value.clone(), written: row.written, history: VecDeque::new() };
    Record::Row(Key::copy_from_slice(entry.key()), row.exists().then(bare))
}

fn deletion(entry: &Entry) -> Record {
    Record::Row(Key::copy_from_slice(entry.key()), None)
}

/// Returns the records that turn `copied` into `rows`.
fn changes(copied: &Rows, rows: &Rows) -> Vec<Record> {
    let mut records = Vec::new();
    let mut old = copied.iter().peekable();
    for entry in rows {
        while let Some(deleted) = old.next_if(|old| old.key() < entry.key()) {
            records.push(deletion(deleted));
        }
        if old.next_if(|old| old.key() == entry.key()).is_none_or(|old| !old.has_version_of(entry))
        {
            records.push(newest(entry));
        }
    }

    records.extend(old.map(deletion));
    records
}

impl Export {
    /// Encodes the rows that a target which has `copied` lacks, before the freeze.
    pub(crate) fn early_pass(copied: &Rows, rows: &Rows) -> impl Iterator<Item = Bytes> + use<> {
        chunks(changes(copied, rows).into_iter())
    }

    /// Encodes everything that a target which has `copied` still lacks.
    pub(crate) fn last_pass(&mut self, copied: &Rows) -> impl Iterator<Item = Bytes> + use<> {
        chunks(changes(copied, &self.rows).into_iter().chain(mem::take(&mut self.transactions)))
    }
}

impl Shard {
    /// Returns the boundary nearest to the middle, if the shard is larger than `bytes_max`.
    /// There is none if it would only cut a sliver off one large key or slot.
    pub(crate) fn split_key(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let span = self.header.span.as_ref().filter(|_| self.table.bytes > bytes_max)?;
        let mut before = 0;
        let mut last = None;
        let mut best = None;
        for entry in self.table.entries_from(&[]) {
            let key = entry.key();
            let at = key::boundary(key);
            if last.replace(at) != Some(at) && before > 0 && span.can_split_at(at) {
                let smaller = before.min(self.table.bytes - before);
                best = best.max((smaller > bytes_max / 8).then_some((smaller, at)));
                if smaller < before {
                    break;
                }
            }
            before += entry.row().bytes(key);
        }
        best.map(|(_, at)| at.to_vec())
    }

    /// Returns the rows from `start` on, which later commands do not affect.
    pub(crate) fn rows_from(&self, start: &[u8]) -> Rows {
        self.table.entries_from(start).cloned().collect()
    }

    /// Returns the span from `start` that this plan has frozen, if this replica has it.
    pub(crate) fn export(&self, plan: u64, start: &[u8]) -> Option<Export> {
        let is_frozen = self.extension.plan == plan && self.header.frozen.as_deref() == Some(start);
        is_frozen.then(|| Export {
            rows: self.rows_from(start),
            transactions: self.transaction_records(start),
            clock: self.header.clock.last(),
        })
    }

    pub(super) fn hand_over(&mut self, step: Step) -> Result<(), Refusal> {
        match step {
            Step::Begin(_) | Step::Import(..) | Step::Adopt(..) if self.header.span.is_some() => {
                return Err(Refusal::Adopted);
            }
            Step::Begin(copy) => {
                let header = Header { import: Some((copy, Vec::new())), ..Header::default() };
                // The clock is kept, because readers may rely on an `Advance`.
                let header = Header { clock: self.header.clock, ..header };
                *self = Self { header, ..Self::default() };
            }
            Step::Import(copy, bytes) => {
                let mut pending = self.take_import(copy)?;
                pending.extend_from_slice(&bytes);
                self.load(&mut pending).map_err(|_| Refusal::Interrupted)?;
                self.header.import = Some((copy, pending));
            }
            Step::Adopt(copy, span, clock) => {
                self.take_import(copy)?;
                self.header.span = Some(span);
                self.header.clock.observe(clock);
                // Older versions and deletions were not copied.
                self.header.horizon = self.header.horizon.max(clock);
                self.table.forgotten = clock;
            }
            Step::Freeze(at) => {
                self.check_not_held(&at)?;
                if let Some(span) = self.header.span.as_mut().filter(|span| span.can_split_at(&at))
                {
                    span.end = Some(at.clone());
                    self.header.frozen = Some(at);
                }
            }
            Step::BeginMerge(copy, start) => self.begin_merge(copy, &start)?,
            Step::Close => self.close()?,
            Step::Stage(copy, bytes) => self.stage(copy, &bytes)?,
            Step::Absorb(copy, span, clock) => self.absorb(copy, span, clock)?,
            Step::Release(at) => {
                if self.header.frozen.take_if(|frozen| *frozen == at).is_some() {
                    self.table.remove_span(&Span { start: at.clone(), end: None }, []);
                    self.locks.retain(|key, _| **key < *at);
                    self.decisions.retain(|_, decision| *decision.attempt.home < *at);
                    self.expiry.retain(|(_, id)| self.decisions.contains_key(id));
                }
            }
        }
        Ok(())
    }

    pub(super) fn take_import(&mut self, copy: u64) -> Result<Vec<u8>, Refusal> {
        let import = self.header.import.take_if(|(current, _)| *current == copy);
        import.map(|(_, pending)| pending).ok_or(Refusal::Interrupted)
    }
}
