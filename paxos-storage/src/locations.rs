//! Record locations, and a sparse map from slots to them.
//!
//! The map is a sorted list of fixed-size pages, so the gap in a lagging replica's log costs no
//! memory.

use std::collections::VecDeque;

use paxos_core::ids::Slot;

/// The slots of a page.
const PAGE_SLOTS: u64 = 256;

/// A page number (its first slot divided by `PAGE_SLOTS`) and its locations.
type Page = (u64, Box<[Location; PAGE_SLOTS as usize]>);

/// The kind of record at a location.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Holds {
    Nothing,
    Accepted,
    Chosen,
    /// The record that was, or may have been, there is damaged. Pins its segment until the slot is
    /// repaired.
    Lost,
}

impl Holds {
    pub(crate) const fn is_value(self) -> bool {
        matches!(self, Self::Accepted | Self::Chosen)
    }
}

/// The position of a record. Kept to 16 bytes, as there is one per untrimmed slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Location {
    pub(crate) sequence: u64,
    /// In units of 8 bytes.
    offset: u32,
    /// The record's length in units of [`LEN_UNIT`], rounded up and saturating.
    len: u16,
    pub(crate) holds: Holds,
}

/// Precise enough to estimate a segment's live bytes. Records above 16 MiB count as 16 MiB.
const LEN_UNIT: usize = 256;

impl Location {
    pub(crate) const NONE: Self = Self { sequence: 0, offset: 0, len: 0, holds: Holds::Nothing };

    pub(crate) fn new(sequence: u64, (offset, len): (u64, usize), holds: Holds) -> Self {
        debug_assert_eq!(offset % 8, 0, "records begin at multiples of 8");
        Self {
            sequence,
            offset: u32::try_from(offset / 8).expect("a segment is smaller than 32 GiB"),
            len: u16::try_from(len.div_ceil(LEN_UNIT)).unwrap_or(u16::MAX),
            holds,
        }
    }

    /// Returns the record's approximate length.
    pub(crate) fn bytes(self) -> u64 {
        u64::from(self.len) * LEN_UNIT as u64
    }

    /// Returns the offset within the segment, in bytes.
    pub(crate) fn offset(self) -> u64 {
        u64::from(self.offset) * 8
    }
}

/// The location of each slot that has a value or lost one.
#[derive(Debug, Default)]
pub(crate) struct Locations(VecDeque<Page>);

fn split(slot: Slot) -> (u64, usize) {
    (slot.number() / PAGE_SLOTS, (slot.number() % PAGE_SLOTS) as usize)
}

impl Locations {
    fn find(&self, page: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&page, |(number, _)| *number)
    }

    /// Returns a slot's location, or [`Location::NONE`].
    pub(crate) fn get(&self, slot: Slot) -> Location {
        let (page, at) = split(slot);
        self.find(page).map_or(Location::NONE, |page| self.0[page].1[at])
    }

    /// Returns a slot's entry, adding its page if necessary.
    #[inline]
    pub(crate) fn entry(&mut self, slot: Slot) -> &mut Location {
        let (page, at) = split(slot);
        let found = match self.0.back() {
            // The common case.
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

    /// Iterates over the occupied entries from `first` on, in ascending order.
    pub(crate) fn from(&self, first: Slot) -> impl DoubleEndedIterator<Item = (Slot, Location)> {
        let pages = self.0.partition_point(|(number, _)| *number < split(first).0);
        let locations = self.0.range(pages..).flat_map(|(number, page)| {
            let locations = page.iter().enumerate();
            locations
                .map(move |(at, location)| (Slot::new(number * PAGE_SLOTS + at as u64), *location))
        });
        locations.filter(move |(slot, location)| *slot >= first && location.holds != Holds::Nothing)
    }

    /// Removes the entries up to `through`, passing them to `each`.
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
    fn locations_are_found_and_removed_in_any_insertion_order() {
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
