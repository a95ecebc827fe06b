//! The chain of releases that the simulated machines run.
//!
//! | Release | Level, above the app's | On tables |
//! |---|---|---|
//! | 0 | 0 | |
//! | 1 | 10 | Adds a move, and two indexes |
//! | 2 | 10 | Retires the move, and drops its old table |
//! | 3 | 30 | Adds a sum of the rows, and drops the index |
//! | 4 | 30 | Retires the sum, and adds the index again |

use core::fmt;

use crate::sim::cluster::world::Process;

/// Precedes the number of a release in the name of a process.
const LABEL: &str = "release-";

#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Release(u8);

impl Release {
    pub(crate) const FIRST: Self = Self(0);
    pub(crate) const MOVES: Self = Self(1);
    pub(crate) const RETIRES_MOVE: Self = Self(2);
    #[cfg(feature = "tables")]
    pub(crate) const SUMS: Self = Self(3);
    pub(crate) const RETIRES_SUM: Self = Self(4);

    pub(crate) fn next(self) -> Option<Self> {
        (self < Self::RETIRES_SUM).then(|| Self(self.0 + 1))
    }

    /// Returns what it adds to the app's level.
    pub(crate) const fn extra_level(self) -> u32 {
        [0, 10, 10, 30, 30][self.0 as usize]
    }

    pub(crate) fn retires_migration(self) -> bool {
        matches!(self, Self::RETIRES_MOVE | Self::RETIRES_SUM)
    }

    /// Returns the release of the process that this thread is running.
    pub(super) fn current() -> Self {
        let name = Process::current().map_or_default(|process| process.to_string());
        let number = name.split_once(LABEL).and_then(|(_, rest)| rest.get(..1)?.parse().ok());
        number.map_or_default(Self)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LABEL}{}", self.0)
    }
}
