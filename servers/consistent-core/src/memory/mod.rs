//! Divides the process's memory limit among the data, the replies and the requests.

pub(crate) mod calls;

use crate::store::entry::KeyValue;

/// The program, its threads, and the buffers of the log and the transport.
const BASE_BYTES: u64 = 96 << 20;

/// The memory that one member may use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Limit {
    /// What is left of the limit after [`BASE_BYTES`].
    usable: u64,
    /// Whether the process has a limit of its own, and not only the machine's memory.
    pub(crate) is_own: bool,
}

impl Limit {
    pub(crate) fn new(bytes: u64, is_own: bool) -> Self {
        Self { usable: bytes.saturating_sub(BASE_BYTES).max(bytes / 4), is_own }
    }

    /// Returns the share of each of this process's members, if the system reports a limit.
    pub(crate) fn detect(members: usize) -> Option<Self> {
        let limit = paxos::types::capacity::memory_limit()?;
        Some(Self::new(limit.bytes / members as u64, limit.bytes < limit.machine_bytes))
    }

    /// Returns the limit on `dbSize`. Installing a snapshot needs a second copy of the data.
    pub(crate) fn quota(self) -> u64 {
        self.usable / 3
    }

    /// Returns the memory that large replies share.
    fn replies(self) -> u64 {
        self.usable / 6
    }

    /// Returns the memory for a reply that is sent alone, beside `db_bytes` of data.
    fn one_reply(self, db_bytes: u64) -> u64 {
        (self.usable / 4 * 3).saturating_sub(db_bytes).max(self.replies())
    }

    /// Returns the most entries in one reply.
    pub(crate) fn entries_max(self) -> usize {
        self.queue() as usize / size_of::<KeyValue>()
    }

    /// Returns the size of the requests in progress, and of each queue of the node. A write is
    /// copied several times on its way to the store.
    pub(crate) fn queue(self) -> u64 {
        self.usable / 24
    }
}
