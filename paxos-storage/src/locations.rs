//! Where a record with a value stands, and such places by slot.
//!
//! Owns: [`Place`], and [`Places`], of which there is one for each group. Knows no segments.
//! Invariant: places are kept by pages in rising order, dense where the log is, and nothing where a replica that
//! lags far behind has a hole.

use std::collections::VecDeque;

use paxos_core::ids::Slot;

/// The slots of a page.
const PAGE_SLOTS: u64 = 256;

/// Its number: that of its first slot, divided by the slots of a page; and its places.
type Page = (u64, Box<[Location; PAGE_SLOTS as usize]>);

/// What a place holds.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Holds {
    Nothing,
    Accepted,
    Chosen,
    /// What was recorded there, or may have been, is damaged. It stands for its segment, which is needed
    /// until this is made good.
    Lost,
}

impl Holds {
    pub(crate) const fn is_value(self) -> bool {
        matches!(self, Self::Accepted | Self::Chosen)
    }
}

/// Where a record stands. 16 bytes, as there is one for each slot above the trimmed prefix.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Location {
    pub(crate) sequence: u64,
    /// In units of 8 bytes.
    offset: u32,
    /// The length of the record in units of [`LEN_UNIT`], rounded up, as far as 16 bits go.
    len: u16,
    pub(crate) holds: Holds,
}

/// Good enough to say how much of a segment lives; what is longer than 16 MiB counts as that.
const LEN_UNIT: usize = 256;

impl Location {
    pub(crate) const NONE: Self = Self { sequence: 0, offset: 0, len: 0, holds: Holds::Nothing };

    /// The place of a record of this length at this offset of a segment.
    pub(crate) fn new(sequence: u64, (offset, len): (u64, usize), holds: Holds) -> Self {
        debug_assert_eq!(offset % 8, 0, "records begin at multiples of 8");
        Self {
            sequence,
            offset: u32::try_from(offset / 8).expect("a segment is smaller than 32 GiB"),
            len: u16::try_from(len.div_ceil(LEN_UNIT)).unwrap_or(u16::MAX),
            holds,
        }
    }

    /// Roughly how many bytes the record takes.
    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.len) * LEN_UNIT as u64
    }

    /// The offset in its segment, in bytes.
    pub(crate) fn offset(self) -> u64 {
        u64::from(self.offset) * 8
    }
}

/// The place of each slot that the log has a value of, or had.
#[derive(Debug, Default)]
pub(crate) struct Locations(VecDeque<Page>);

fn split(slot: Slot) -> (u64, usize) {
    (slot.number() / PAGE_SLOTS, (slot.number() % PAGE_SLOTS) as usize)
}

impl Locations {
    fn find(&self, page: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&page, |(number, _)| *number)
    }

    /// The place of a slot; one that holds nothing if none was noted.
    pub(crate) fn get(&self, slot: Slot) -> Location {
        let (page, at) = split(slot);
        self.find(page).map_or(Location::NONE, |page| self.0[page].1[at])
    }

    /// The same, to be changed.
    #[inline]
    pub(crate) fn entry(&mut self, slot: Slot) -> &mut Location {
        let (page, at) = split(slot);
        let found = match self.0.back() {
            // Nearly always.
            Some((last, _)) if *last == page => self.0.len() - 1,
            _ => self.find_or_add(page),
        };
        &mut self.0[found].1[at]
    }

    #[cold]
    fn find_or_add(&mut self, page: u64) -> usize {
        self.find(page).unwrap_or_else(|free| {
            self.0.insert(free, (page, Box::new([Location::NONE; PAGE_SLOTS as usize])));
            free
        })
    }

    /// What was noted of slots from this one on, in rising order.
    pub(crate) fn from(&self, first: Slot) -> impl DoubleEndedIterator<Item = (Slot, Location)> {
        let pages = self.0.partition_point(|(number, _)| *number < split(first).0);
        let locations = self.0.range(pages..).flat_map(|(number, page)| {
            let locations = page.iter().enumerate();
            locations
                .map(move |(at, location)| (Slot::new(number * PAGE_SLOTS + at as u64), *location))
        });
        locations.filter(move |(slot, location)| *slot >= first && location.holds != Holds::Nothing)
    }

    /// Forgets the places of all slots up to this one, and gives them to `each`.
    pub(crate) fn forget(&mut self, through: Slot, mut each: impl FnMut(Location)) {
        let (page, at) = split(through);
        while self.0.front().is_some_and(|(number, _)| *number < page) {
            let (_, locations) = self.0.pop_front().expect("the front page exists");
            locations.into_iter().for_each(&mut each);
        }
        if let Some((number, locations)) = self.0.front_mut()
            && *number == page
        {
            for location in &mut locations[..=at] {
                each(core::mem::replace(location, Location::NONE));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(locations: &Locations, first: u64) -> Vec<u64> {
        locations.from(Slot::new(first)).map(|(slot, _)| slot.number()).collect()
    }

    #[test]
    fn places_are_found_and_forgotten_by_slot_whatever_the_order_in_which_they_came() {
        let mut locations = Locations::default();
        for slot in [600, 3, 256, 255, 5000, 601] {
            *locations.entry(Slot::new(slot)) =
                Location::new(slot, (8 * slot, 100), Holds::Accepted);
        }
        assert_eq!(slots(&locations, 0), [3, 255, 256, 600, 601, 5000]);
        assert_eq!(slots(&locations, 256), [256, 600, 601, 5000]);
        assert_eq!(slots(&locations, 601), [601, 5000]);
        assert_eq!(locations.get(Slot::new(5000)).offset(), 40_000);
        assert_eq!(locations.get(Slot::new(5001)), Location::NONE);
        assert_eq!(locations.get(Slot::new(1 << 40)), Location::NONE);
        let mut forgotten = Vec::new();
        let mut forget = |locations: &mut Locations, through| {
            locations.forget(Slot::new(through), |location| {
                forgotten.extend((location != Location::NONE).then_some(location.sequence));
            });
        };
        forget(&mut locations, 600);
        assert_eq!(slots(&locations, 0), [601, 5000]);
        forget(&mut locations, 6000);
        assert_eq!(forgotten, [3, 255, 256, 600, 601, 5000]);
        assert_eq!(slots(&locations, 0), [0; 0]);
    }
}
