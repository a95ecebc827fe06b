//! The memory that a process may use, and the shortages that make a node refuse to grow.
//!
//! While a node has a [`Shortage`], it rejects the commands that
//! [add data](crate::StateMachine::adds_data). See docs/limits.md.

mod guard;
mod system;

use core::fmt;

pub(crate) use self::guard::{MemoryAccount, MemoryGuard};
pub use self::system::{MemoryLimit, mapping_limit, memory_limit, resident_bytes};

/// What a node lacks for a larger state. It displays with its remedy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Shortage {
    /// Snapshots would not fit on the disk.
    Disk,
    /// Making or installing a snapshot would exceed the memory limit.
    Memory,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "the disk is low: delete data or enlarge the volume",
            Self::Memory => "memory is low: delete data or raise the memory limit or quota",
        })
    }
}

/// A node's use of memory. Nodes without a quota of their own share these figures within a process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct MemoryUsage {
    /// The process's [limit](memory_limit), if the system reports one.
    pub limit_bytes: Option<u64>,
    /// The process's resident memory without mapped files, if the system reports it.
    pub resident_bytes: Option<u64>,
    /// The [estimated](crate::StateMachine::memory_bytes) memory of the states.
    pub data_bytes: u64,
    /// The value of `data_bytes` at which memory becomes low, if there is one.
    pub quota_bytes: Option<u64>,
    /// Whether commands that add data are refused.
    pub is_low: bool,
}

impl MemoryUsage {
    /// Returns whether the states take at least four fifths of the quota.
    pub fn is_filling(&self) -> bool {
        self.quota_bytes.is_some_and(|quota| self.data_bytes >= quota / 5 * 4)
    }
}

#[cfg(test)]
mod tests;
