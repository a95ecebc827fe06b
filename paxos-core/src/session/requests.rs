//! Tracks which requests of one session were applied.
//!
//! They are stored as an acknowledged prefix and runs of consecutive numbers above it. Runs are
//! sorted and separated by at least one number.

use std::collections::VecDeque;

use super::Verdict;
use crate::ids::RequestNumber;

/// An inclusive range of request numbers.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Run {
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The applied request numbers.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Requests {
    pub(super) acknowledged_below: u64,
    pub(super) runs: VecDeque<Run>,
}

impl Requests {
    pub(super) fn acknowledged_below(&self) -> RequestNumber {
        RequestNumber::new(self.acknowledged_below)
    }

    /// Records that numbers below `below` are never retried. Returns whether the prefix grew.
    pub(super) fn acknowledge(&mut self, below: RequestNumber) -> bool {
        let below = below.number();
        if below <= self.acknowledged_below {
            return false;
        }

        self.acknowledged_below = below;
        while let Some(run) = self.runs.front_mut() {
            if run.last >= below {
                run.first = run.first.max(below);
                break;
            }
            self.runs.pop_front();
        }
        true
    }

    /// Decides whether to apply a request, and records it if so.
    pub(super) fn decide(&mut self, request: RequestNumber, runs_max: usize) -> Verdict {
        let number = request.number();
        if number < self.acknowledged_below {
            return Verdict::Stale;
        }

        // Fast path: most requests arrive in order.
        let place = match self.runs.back() {
            Some(last) if number > last.last => self.runs.len(),
            _ => self.runs.partition_point(|run| run.last < number),
        };
        if self.runs.get(place).is_some_and(|run| run.first <= number) {
            return Verdict::Repeated;
        }

        let follows = place > 0 && self.runs[place - 1].last.checked_add(1) == Some(number);
        let precedes = self.runs.get(place).is_some_and(|run| run.first - 1 == number);
        match (follows, precedes) {
            (true, true) => {
                self.runs[place - 1].last = self.runs[place].last;
                self.runs.remove(place);
            }
            (true, false) => self.runs[place - 1].last = number,
            (false, true) => self.runs[place].first = number,
            (false, false) if self.runs.len() >= runs_max => return Verdict::Crowded,
            (false, false) => self.runs.insert(place, Run { first: number, last: number }),
        }
        Verdict::Apply
    }
}
