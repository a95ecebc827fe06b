//! What is due, in the order in which it happens.
//!
//! Owns: [`Agenda`].
//! Invariant: the earliest comes first, and of equal times what was put in first.

use crate::ids::Time;

/// Things with the times at which they are due. They stay where they are put: only their turns are sorted.
#[derive(Debug)]
pub(crate) struct Agenda<T> {
    /// The next one last. In the standard seeds what is put in passes ten others on average; a heap makes them 2 % slower.
    turns: Vec<Turn>,
    places: Vec<Option<T>>,
    free: Vec<u32>,
    count: u64,
}

/// A time, a count of what was put in before, and a place, as one number: it is compared without a branch.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Turn(u128);

impl Turn {
    /// Sixteen million things may be due at a time, and a million million in a run.
    const PLACE_BITS: u32 = 24;

    fn new(at: Time, count: u64, place: u32) -> Self {
        assert!(place >> Self::PLACE_BITS == 0, "what is due at a time is bounded");
        Self(u128::from(count << Self::PLACE_BITS | u64::from(place))).moved_to(at)
    }

    fn moved_to(self, at: Time) -> Self {
        Self(u128::from(at.nanos()) << 64 | u128::from(self.0 as u64))
    }

    const fn at(self) -> Time {
        Time::from_nanos((self.0 >> 64) as u64)
    }

    const fn place(self) -> u32 {
        self.0 as u32 % (1 << Self::PLACE_BITS)
    }
}

impl<T> Agenda<T> {
    pub(crate) const fn new() -> Self {
        Self { turns: Vec::new(), places: Vec::new(), free: Vec::new(), count: 0 }
    }

    pub(crate) fn put(&mut self, at: Time, due: T) {
        let place = self.line_up(at);
        self.places[place] = Some(due);
    }

    /// Gives a free place its turn. Kept as one copy, as it is called from everywhere.
    #[inline(never)]
    fn line_up(&mut self, at: Time) -> usize {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() as u32 - 1
        });
        let turn = Turn::new(at, self.count, place);
        self.count += 1;
        let mut rank = self.turns.len();
        self.turns.push(turn);
        while rank > 0 && self.turns[rank - 1].at() <= at {
            self.turns[rank] = self.turns[rank - 1];
            rank -= 1;
        }
        self.turns[rank] = turn;
        place as usize
    }

    /// The next one, unless it is due after `limit`.
    pub(crate) fn take(&mut self, limit: Time) -> Option<(Time, T)> {
        let turn = self.turns.pop_if(|next| next.at() <= limit)?;
        self.free.push(turn.place());
        Some((turn.at(), self.places[turn.place() as usize].take()?))
    }

    /// Those of one time that are `chosen` are due at another, and keep their order.
    pub(crate) fn shift(&mut self, from: Time, to: Time, chosen: impl Fn(&T) -> bool) {
        for turn in self.turns.iter_mut().filter(|turn| turn.at() == from) {
            if self.places[turn.place() as usize].as_ref().is_some_and(&chosen) {
                *turn = turn.moved_to(to);
            }
        }
        self.turns.sort_by(|one, other| other.cmp(one));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_comes_first_and_equal_times_keep_their_order_in_whichever_place() {
        let (at, mut agenda) = (Time::from_nanos, Agenda::new());
        for (time, name) in [(1, 'a'), (2, 'b'), (7, 'c'), (9, 'd')] {
            agenda.put(at(time), name);
        }
        assert_eq!(agenda.take(at(0)), None);
        assert_eq!(
            [agenda.take(at(2)), agenda.take(at(2))],
            [Some((at(1), 'a')), Some((at(2), 'b'))]
        );
        // Into the places that were left, the higher one first.
        agenda.put(at(7), 'e');
        agenda.put(at(7), 'f');
        agenda.put(at(7), 'g');
        agenda.shift(at(7), at(9), |name| "cf".contains(*name));
        let rest: String =
            core::iter::from_fn(|| agenda.take(at(9))).map(|(_, name)| name).collect();
        assert_eq!(rest, "egcdf");
    }
}
