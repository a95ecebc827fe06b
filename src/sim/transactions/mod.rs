//! Checks histories of transactions for serializability.
//!
//! [`check_appends`] follows Elle (Kingsbury and Alvaro, VLDB 2020). Transactions append unique
//! values to lists and read whole lists, so every read reveals the order of the writes before it.
//! The checker derives the dependencies between transactions from that order, and fails if they
//! form a cycle. [`check_bank`] checks that transfers between accounts preserve the total.
//!
//! Neither depends on the simulator: a history may also come from real processes.
//!
//! ```
//! use paxos::sim::transactions::{Action, Isolation, Outcome, Transaction, check_appends};
//!
//! let committed = |start, end, action| Transaction {
//!     start,
//!     end,
//!     outcome: Outcome::Committed,
//!     actions: vec![action],
//! };
//! // The read starts after the append is acknowledged, but misses it.
//! let history = [
//!     committed(0, 1, Action::Append { key: 7, value: 1 }),
//!     committed(2, 3, Action::Read { key: 7, list: vec![] }),
//! ];
//! assert!(check_appends(&history, Isolation::Serializable).is_ok());
//! assert!(check_appends(&history, Isolation::StrictSerializable).is_err());
//! ```

mod anomaly;
mod appends;
mod graph;
#[cfg(test)]
mod tests;

pub use self::anomaly::{Anomaly, Dependency, Edge};
pub use self::appends::check_appends;

/// One step of a [`Transaction`].
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Action {
    /// Appends a value to a list. Every list starts empty.
    Append {
        /// The list's key.
        key: u64,
        /// A value that no other action appends to this key, not even an aborted one.
        value: u64,
    },
    /// Reads a whole list.
    Read {
        /// The list's key.
        key: u64,
        /// The values returned, oldest first.
        list: Vec<u64>,
    },
}

/// The result of a [`Transaction`], as its client saw it.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Outcome {
    /// It took effect between its start and its end.
    Committed,
    /// It never takes effect.
    Aborted,
    /// It may take effect at any time after its start, or never.
    Unknown,
}

/// One transaction of a history. A precedes B in real time if `A.end < B.start`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Transaction {
    /// The time of the request, by a clock that all clients share.
    pub start: u64,
    /// The time of the reply. Ignored unless the transaction committed.
    pub end: u64,
    /// The result.
    pub outcome: Outcome,
    /// The steps, in order. Reads are ignored unless the transaction committed.
    pub actions: Vec<Action>,
}

/// The guarantee to check.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Isolation {
    /// Some serial order of the transactions explains every read. Reads may be stale, so a lost
    /// append is found only if a read depends on its transaction in some other way.
    Serializable,
    /// That order also agrees with real time.
    StrictSerializable,
}

/// Checks that the balances of every snapshot sum to `total`, and that none is negative.
///
/// # Errors
///
/// [`Anomaly::WrongTotal`] or [`Anomaly::NegativeBalance`], for the first snapshot that fails.
pub fn check_bank(total: i64, snapshots: &[Vec<i64>]) -> Result<(), Anomaly> {
    for (snapshot, balances) in snapshots.iter().enumerate() {
        let sum: i128 = balances.iter().copied().map(i128::from).sum();
        if sum != i128::from(total) {
            return Err(Anomaly::WrongTotal { snapshot, sum, total });
        }
        if let Some(account) = balances.iter().position(|balance| *balance < 0) {
            return Err(Anomaly::NegativeBalance { snapshot, account, balance: balances[account] });
        }
    }
    Ok(())
}
