//! Describes damage found by verifying a data directory.

use std::fmt;
use std::path::{Path, PathBuf};

/// A bit that is another than was written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct WrongBit {
    /// The offset of its byte in the file.
    pub offset: u64,
    /// The byte as it is.
    pub is: u8,
    /// The byte as it was.
    pub was: u8,
}

impl WrongBit {
    pub(crate) fn of(bytes: &[u8], offset: u64, mask: u8) -> Option<Self> {
        let is = *bytes.get(offset as usize)?;
        Some(Self { offset, is, was: is ^ mask })
    }

    /// The same where it was put right in these bytes.
    pub(crate) fn mended(bytes: &[u8], offset: u64, mask: u8) -> Option<Self> {
        let was = *bytes.get(offset as usize)?;
        Some(Self { offset, is: was ^ mask, was })
    }
}

/// What is lost with a damaged place.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Loss {
    /// Something that this replica told others it would remember.
    Memory,
    /// An image of the state, which others or older ones may replace.
    Snapshot,
    /// Nothing that matters.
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

/// A damaged place.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// Where in it the damaged thing begins.
    pub offset: u64,
    /// What was there.
    pub what: String,
    /// The one bit that is wrong, where it is one.
    pub bit: Option<WrongBit>,
    /// What is lost with it.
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
