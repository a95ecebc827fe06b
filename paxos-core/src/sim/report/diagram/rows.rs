//! Selects the events to draw, assigns their vertical positions and matches sends with arrivals.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::ids::{ReplicaId, Time};
use crate::message::{Body, Message};
use crate::sim::report::trace::{Record, Trace};
use crate::trace::{Event, Packet};

/// Vertical position of the first event.
pub(super) const TOP: i64 = 190;
/// Distance between events.
const STEP: i64 = 17;
/// Distance between heartbeats or timers.
const QUIET_STEP: i64 = 3;
/// Idle time beyond which a gap is drawn.
const GAP: Duration = Duration::from_millis(20);
/// Height of a gap.
const GAP_STEP: i64 = 26;

/// An event with its position.
#[derive(Debug)]
pub(super) struct Placed<'a> {
    pub(super) record: &'a Record,
    pub(super) message: Option<&'a Message>,
    pub(super) number: u64,
    pub(super) y: i64,
    /// Whether it is a heartbeat or a timer.
    pub(super) is_quiet: bool,
    /// The indices of a send's arrivals, or of an arrival's send.
    pub(super) others: Vec<usize>,
    /// Whether it is a send of a broadcast other than the first.
    pub(super) is_copy: bool,
}

/// Every event of the window, in order.
#[derive(Debug)]
pub(super) struct Rows<'a> {
    pub(super) events: Vec<Placed<'a>>,
    /// Position and duration of each idle gap.
    pub(super) gaps: Vec<(i64, Duration)>,
    /// Number of retained events before the window.
    pub(super) before: usize,
    pub(super) bottom: i64,
    /// Number of events in the whole run.
    pub(super) total: u64,
}

fn is_quiet(record: &Record, message: Option<&Message>) -> bool {
    matches!(record.event, Event::Timeout)
        || message.is_some_and(|message| matches!(message.body, Body::Heartbeat(_)))
}

fn open(record: &Record) -> Option<&Message> {
    record.event.packet().and_then(Packet::message)
}

impl<'a> Rows<'a> {
    pub(super) fn new(trace: &'a Trace, last: usize) -> Self {
        let count = trace.records().len();
        let mut before = count;
        let mut told = 0;
        for record in trace.records().rev() {
            told += usize::from(!is_quiet(record, open(record)));
            if told > last {
                break;
            }
            before -= 1;
        }

        let first = trace.events() - count as u64 + before as u64;
        let mut rows = Self {
            events: Vec::with_capacity(count - before),
            gaps: Vec::new(),
            before,
            bottom: TOP,
            total: trace.events(),
        };

        for (index, record) in trace.records().skip(before).enumerate() {
            rows.push(first + index as u64, record);
        }

        rows.join();
        rows
    }

    fn push(&mut self, number: u64, record: &'a Record) {
        let message = open(record);
        let is_quiet = is_quiet(record, message);
        let last = self.events.last();
        let is_copy = last.is_some_and(|last| {
            let sent = |event: &Event| matches!(event, Event::Sent { .. });
            sent(&record.event)
                && sent(&last.record.event)
                && (last.record.at, last.record.replica) == (record.at, record.replica)
                && last.message == message
        });

        if !is_copy {
            let passed = last.map_or(Duration::ZERO, |last| record.at.since(last.record.at));
            if passed > GAP && !is_quiet {
                self.gaps.push((self.bottom + GAP_STEP / 2 + 4, passed));
                self.bottom += GAP_STEP;
            }
            self.bottom += if is_quiet { QUIET_STEP } else { STEP };
        }

        let y = self.bottom;
        let others = Vec::new();
        self.events.push(Placed { record, message, number, y, is_quiet, others, is_copy });
    }

    /// Matches each arrival with the earliest unmatched send of the same message on the same link.
    /// A duplicate matches the latest such send.
    fn join(&mut self) {
        let mut leaving: BTreeMap<(ReplicaId, ReplicaId), Vec<usize>> = BTreeMap::new();
        for index in 0..self.events.len() {
            let Placed { record, message, .. } = &self.events[index];
            let Some(at) = record.replica else { continue };
            match &record.event {
                Event::Sent { to, .. } => leaving.entry((at, *to)).or_default().push(index),
                Event::Received { from, .. } => {
                    let ways = leaving.get(&(*from, at)).map_or_default(Vec::as_slice);
                    let same = |sent: &&usize| self.events[**sent].message == *message;
                    let unmet = |sent: &&usize| self.events[**sent].others.is_empty();
                    let sent = ways.iter().filter(same).find(unmet);
                    let sent = sent.or_else(|| ways.iter().rfind(same)).copied();
                    if let Some(sent) = sent {
                        self.events[sent].others.push(index);
                        self.events[index].others.push(sent);
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the vertical position of a time.
    pub(super) fn y_of(&self, at: Time) -> i64 {
        let after = self.events.iter().find(|placed| placed.record.at >= at);
        after.map_or(self.bottom + STEP, |placed| placed.y)
    }
}
