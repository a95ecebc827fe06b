//! The findings of the checkers.

use core::fmt;

/// Evidence that a history breaks its guarantee.
///
/// Transactions and snapshots are named by their index in the slice that was checked. Messages
/// write transaction 3 as `T3`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "each variant's message explains its fields")]
pub enum Anomaly {
    /// The history cannot be checked, because its appends are not unique.
    #[error("T{first} and T{second} both append {value} to key {key}; use each value only once")]
    ReusedValue { first: usize, second: usize, key: u64, value: u64 },
    /// The history cannot be checked, because a committed transaction has impossible times.
    #[error("T{transaction} ends before it starts; take both times from one monotonic clock")]
    InvalidTimes { transaction: usize },
    /// An append was applied twice.
    #[error("duplicate: T{reader} read {value} twice in key {key}")]
    Duplicate { reader: usize, key: u64, value: u64 },
    /// A read returned a value that was never written.
    #[error("garbage: T{reader} read {value} in key {key}, but no transaction appends it")]
    Garbage { reader: usize, key: u64, value: u64 },
    /// An aborted transaction took effect (Adya's G1a).
    #[error("aborted read: T{reader} read {value} in key {key}, but its writer T{writer} aborted")]
    AbortedRead { reader: usize, writer: usize, key: u64, value: u64 },
    /// A read saw only the first of another transaction's appends to a key (G1b).
    #[error(
        "intermediate read: T{reader} read key {key} up to {value}, without the later appends of \
         T{writer}"
    )]
    IntermediateRead { reader: usize, writer: usize, key: u64, value: u64 },
    /// One transaction's appends to a key are reordered, interleaved or partly missing.
    #[error(
        "torn appends: T{reader} read key {key}, where the appends of T{writer} are not adjacent, \
         complete and in order"
    )]
    TornAppends { reader: usize, writer: usize, key: u64 },
    /// Of two reads of a key, neither is a prefix of the other.
    #[error("incompatible orders: T{first} and T{second} read key {key} differently at {index}")]
    IncompatibleOrders { first: usize, second: usize, key: u64, index: usize },
    /// A read disagrees with its own transaction's appends or earlier reads.
    #[error("internal: a read of key {key} by T{reader} contradicts its own reads or appends")]
    Internal { reader: usize, key: u64 },
    /// An append was lost, or a read was stale. Only strict serializability forbids this.
    #[error(
        "missed append: T{reader} did not read {value} in key {key}, although T{writer} was \
         acknowledged before T{reader} started"
    )]
    MissedAppend { reader: usize, writer: usize, key: u64, value: u64 },
    /// The dependencies allow no serial order. Each edge ends where the next begins.
    ///
    /// A half-applied transaction appears as a cycle too: a read that saw one of its appends comes
    /// no later than a read that missed another.
    #[error("cycle: {}", .0.iter().map(Edge::to_string).collect::<Vec<_>>().join(", "))]
    Cycle(Vec<Edge>),
    /// Money was created or destroyed.
    #[error("wrong total: snapshot {snapshot} sums to {sum}, not {total}")]
    WrongTotal { snapshot: usize, sum: i128, total: i64 },
    /// An account was overdrawn.
    #[error("negative balance: account {account} holds {balance} in snapshot {snapshot}")]
    NegativeBalance { snapshot: usize, account: usize, balance: i64 },
}

/// A constraint on the serial order: `from` comes before `to`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Edge {
    /// The index of the earlier transaction.
    pub from: usize,
    /// The index of the later transaction.
    pub to: usize,
    /// The reason.
    pub dependency: Dependency,
}

/// The reason for an [`Edge`]. A number is the key of the list that shows it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Dependency {
    /// The later transaction appended after the earlier one (ww).
    WriteWrite(u64),
    /// The later transaction read the earlier one's append (wr).
    WriteRead(u64),
    /// The earlier transaction's read missed the later one's append (rw).
    ReadWrite(u64),
    /// The earlier transaction ended before the later one started.
    RealTime,
}

impl fmt::Display for Edge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, dependency } = self;
        match dependency {
            Dependency::WriteWrite(key) => write!(f, "T{from} -ww(key {key})-> T{to}"),
            Dependency::WriteRead(key) => write!(f, "T{from} -wr(key {key})-> T{to}"),
            Dependency::ReadWrite(key) => write!(f, "T{from} -rw(key {key})-> T{to}"),
            Dependency::RealTime => write!(f, "T{from} -real time-> T{to}"),
        }
    }
}
