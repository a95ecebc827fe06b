//! The queue of scheduled events.
//!
//! # Invariants
//!
//! - Events leave in time order, and in insertion order at equal times.

use crate::ids::Time;

/// A priority queue of timed events. Only the tickets are sorted; the events never move.
#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    /// Sorted with the next event last. With the standard seeds an insertion passes ten tickets on
    /// average, and a heap is 2% slower.
    tickets: Vec<Ticket>,
    events: Vec<Option<T>>,
    free: Vec<u32>,
    count: u64,
}

/// Time, insertion count and storage index, packed into one number for branch-free comparison.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Ticket(u128);

impl Ticket {
    /// Allows 2^24 pending events and 2^40 events per run.
    const INDEX_BITS: u32 = 24;

    fn new(at: Time, count: u64, index: u32) -> Self {
        assert!(index >> Self::INDEX_BITS == 0, "too many pending events");
        Self(u128::from(count << Self::INDEX_BITS | u64::from(index))).moved_to(at)
    }

    fn moved_to(self, at: Time) -> Self {
        Self(u128::from(at.nanos()) << 64 | u128::from(self.0 as u64))
    }

    const fn at(self) -> Time {
        Time::from_nanos((self.0 >> 64) as u64)
    }

    const fn index(self) -> u32 {
        self.0 as u32 % (1 << Self::INDEX_BITS)
    }
}

impl<T> EventQueue<T> {
    pub(crate) const fn new() -> Self {
        Self { tickets: Vec::new(), events: Vec::new(), free: Vec::new(), count: 0 }
    }

    pub(crate) fn put(&mut self, at: Time, due: T) {
        let index = self.reserve(at);
        self.events[index] = Some(due);
    }

    /// Queues a ticket for a free storage index and returns the index. Not inlined because it has
    /// many callers.
    #[inline(never)]
    fn reserve(&mut self, at: Time) -> usize {
        let index = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() as u32 - 1
        });
        let ticket = Ticket::new(at, self.count, index);
        self.count += 1;

        let mut rank = self.tickets.len();
        self.tickets.push(ticket);
        while rank > 0 && self.tickets[rank - 1].at() <= at {
            self.tickets[rank] = self.tickets[rank - 1];
            rank -= 1;
        }

        self.tickets[rank] = ticket;
        index as usize
    }

    /// Removes the next event, unless it is due after `limit`.
    pub(crate) fn take(&mut self, limit: Time) -> Option<(Time, T)> {
        let ticket = self.tickets.pop_if(|next| next.at() <= limit)?;
        self.free.push(ticket.index());
        Some((ticket.at(), self.events[ticket.index() as usize].take()?))
    }

    /// Moves the events due at `from` that `chosen` selects to `to`, keeping their order.
    pub(crate) fn shift(&mut self, from: Time, to: Time, chosen: impl Fn(&T) -> bool) {
        for ticket in self.tickets.iter_mut().filter(|ticket| ticket.at() == from) {
            if self.events[ticket.index() as usize].as_ref().is_some_and(&chosen) {
                *ticket = ticket.moved_to(to);
            }
        }
        self.tickets.sort_by(|one, other| other.cmp(one));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_leave_in_time_then_insertion_order() {
        let at = Time::from_nanos;
        let mut event_queue = EventQueue::new();
        for (time, name) in [(1, 'a'), (2, 'b'), (7, 'c'), (9, 'd')] {
            event_queue.put(at(time), name);
        }

        assert_eq!(event_queue.take(at(0)), None);
        assert_eq!(
            [event_queue.take(at(2)), event_queue.take(at(2))],
            [Some((at(1), 'a')), Some((at(2), 'b'))]
        );

        // These reuse the freed indices, the higher one first.
        event_queue.put(at(7), 'e');
        event_queue.put(at(7), 'f');
        event_queue.put(at(7), 'g');
        event_queue.shift(at(7), at(9), |name| "cf".contains(*name));

        let rest: String =
            core::iter::from_fn(|| event_queue.take(at(9))).map(|(_, name)| name).collect();
        assert_eq!(rest, "egcdf");
    }
}
