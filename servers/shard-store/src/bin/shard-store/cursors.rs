//! The `SCAN` cursors of the ordered database.
//!
//! Clients expect a cursor to be an integer, and the key at which a scan continues does not fit in
//! one. So each host remembers the keys of its latest cursors.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};

use parking_lot::Mutex;

/// The number of cursors that a host remembers. With the longest keys they take 32 MiB.
const CURSORS_MAX: usize = 4096;

/// Consecutively numbered cursors.
#[derive(Debug)]
pub(crate) struct Cursors(Mutex<Table>);

#[derive(Debug)]
struct Table {
    /// The cursor of the first key.
    first: u64,
    keys: VecDeque<Vec<u8>>,
}

impl Cursors {
    /// Numbers start at random, so that the cursors of another host or an earlier run are refused.
    /// They stay below 2^53, so JavaScript can hold them.
    pub(crate) fn new() -> Self {
        let first = 1 + (RandomState::new().hash_one(0) >> 12);
        Self(Mutex::new(Table { first, keys: VecDeque::new() }))
    }

    /// Returns a new cursor for this key.
    pub(crate) fn add(&self, key: Vec<u8>) -> u64 {
        let mut table = self.0.lock();
        if table.keys.len() == CURSORS_MAX {
            table.keys.pop_front();
            table.first += 1;
        }
        table.keys.push_back(key);
        table.first + table.keys.len() as u64 - 1
    }

    /// Returns the key of a cursor, unless it is unknown or forgotten.
    pub(crate) fn get(&self, cursor: u64) -> Option<Vec<u8>> {
        let table = self.0.lock();
        table.keys.get(usize::try_from(cursor.checked_sub(table.first)?).ok()?).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::{CURSORS_MAX, Cursors};

    #[test]
    fn only_the_latest_cursors_of_this_table_are_known() {
        let key = |number: usize| number.to_le_bytes().to_vec();
        let cursors = Cursors::new();
        let all: Vec<_> = (0..=CURSORS_MAX).map(|number| cursors.add(key(number))).collect();
        assert_eq!(cursors.get(all[0]), None);
        assert_eq!(cursors.get(all[1]), Some(key(1)));
        assert_eq!(cursors.get(all[CURSORS_MAX]), Some(key(CURSORS_MAX)));
        assert_eq!(cursors.get(Cursors::new().add(key(0))), None);
    }
}
