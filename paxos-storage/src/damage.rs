//! Describes damage found by verifying a data directory.

use std::fmt;
use std::path::{Path, PathBuf};

/// A single flipped bit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct WrongBit {
    /// The offset of its byte in the file.
    pub offset: u64,
    /// The byte's current value.
    pub is: u8,
    /// The byte's original value.
    pub was: u8,
}

impl WrongBit {
    pub(crate) fn of(bytes: &[u8], offset: u64, mask: u8) -> Option<Self> {
        let is = *bytes.get(offset as usize)?;
        Some(Self { offset, is, was: is ^ mask })
    }

    /// Like `of`, for bytes in which the bit was already corrected.
    pub(crate) fn mended(bytes: &[u8], offset: u64, mask: u8) -> Option<Self> {
        let was = *bytes.get(offset as usize)?;
        Some(Self { offset, is: was ^ mask, was })
    }
}

/// The consequence of a damaged location.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Loss {
    /// State that this replica promised others to remember is lost.
    Memory,
    /// A snapshot is lost. A peer's snapshot or an older one may replace it.
    Snapshot,
    /// Nothing that the replica needs is lost.
    Nothing,
}

impl Loss {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Snapshot => "snapshot",
            Self::Nothing => "nothing",
        }
    }
}

/// A damaged location in a file.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The offset at which the damaged item starts.
    pub offset: u64,
    /// A description of the damaged item.
    pub what: String,
    /// The flipped bit, if exactly one is wrong.
    pub bit: Option<WrongBit>,
    /// The consequence of the damage.
    pub loss: Loss,
}

impl Damage {
    pub(crate) fn new(path: &Path, offset: u64, what: impl Into<String>, loss: Loss) -> Self {
        Self { path: path.to_owned(), offset, what: what.into(), bit: None, loss }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, offset {}: {}", self.path.display(), self.offset, self.what)?;
        match self.bit {
            None => Ok(()),
            Some(WrongBit { offset, is, was }) => {
                write!(f, " (one bit is wrong: byte {offset} is {is:02x} and was {was:02x})")
            }
        }
    }
}
