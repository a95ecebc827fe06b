//! The conformance suite for storage adapters.
//!
//! Implement [`Testbed`] for the adapter and call [`run`]. The suite is deterministic, expects only
//! what [`crate::port`] documents, and compares the adapter with a [`crate::sim::SimDisk`] that got
//! the same writes, one for each group. See docs/adapters.md. Crashing after every call follows
//! "All File Systems Are Not Created Equal" (OSDI 2014).
//!
//! # Examples
//!
//! ```
//! # use paxos_core::port::{Format, Storage, StorageError};
//! use paxos_core::sim::suite::storage::{MemoryTestbed, run};
//!
//! let passed = run(|| MemoryTestbed::default()).unwrap_or_else(|broken| panic!("{broken}"));
//! println!("{passed}");
//! ```

mod cases;
mod contract;
mod faults;
mod groups;
mod harness;
mod images;
mod memory;
mod model;
mod ordered;
mod stores;
#[cfg(test)]
mod tests;
mod workload;

use core::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::port::{Format, Storage, StorageError};

pub use memory::MemoryTestbed;

/// A device for the adapter under test, with fault injection. The suite creates many, and each must
/// start empty.
///
/// The last opened storage may still exist when the power fails. It is dropped right afterwards,
/// and anything it writes then must not reach the device.
pub trait Testbed {
    /// Opens the storage, formatting the device first if it is empty. Every call passes the same
    /// format.
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError>;

    /// Cuts and restores the power. `seed` decides which non-durable data survives. On a real
    /// device whose power cannot be cut, do nothing, which tests only a process crash.
    fn crash(&mut self, seed: u64);

    /// Cuts the power after `changes` more changes to the device, even in the middle of a call.
    /// Everything then fails until [`Testbed::crash`].
    ///
    /// Returns false if this is not supported, which skips [`Rule::Power`].
    fn cut_power_after(&mut self, changes: u64) -> bool {
        let _ = changes;
        false
    }

    /// Makes the next write or fsync fail once.
    ///
    /// Returns false if this is not supported, which skips [`Rule::Failure`].
    fn fail_once(&mut self) -> bool {
        false
    }

    /// Leaves the device without free space.
    ///
    /// Returns false if this is not supported, which skips [`Rule::Space`].
    fn fill(&mut self) -> bool {
        false
    }

    /// Frees space after [`Testbed::fill`].
    fn make_space(&mut self) {}

    /// Flips a bit in every copy of `bytes` on the device. No storage is open meanwhile.
    ///
    /// Returns false if this is not supported or there is no copy, which skips the checks of
    /// damaged data.
    fn damage(&mut self, bytes: &[u8]) -> bool {
        let _ = bytes;
        false
    }
}

/// A requirement on a storage.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Rule {
    /// Each start is a new incarnation and reports whether it is the first.
    Lives,
    /// Each batch gets a durability proof, in batch order.
    Proofs,
    /// Durable writes, and created and retired groups, are recovered by the next incarnation.
    Memory,
    /// Loads return exactly the requested committed values.
    Loads,
    /// A trim removes the trimmed slots and nothing else.
    Trims,
    /// A power failure, even during recovery, keeps a prefix of the pending writes.
    Power,
    /// No write is reported as durable after a failure.
    Failure,
    /// A directory that a peer refused never starts again.
    Refusal,
    /// Large values and calls with many batches work.
    Sizes,
    /// A full disk is reported early, essential writes still succeed, and freed space is noticed.
    Space,
    /// Snapshot images are either complete or absent.
    Snapshots,
}

impl Rule {
    /// Every rule, in the order in which they are checked.
    pub const ALL: [Self; 11] = [
        Self::Lives,
        Self::Proofs,
        Self::Memory,
        Self::Loads,
        Self::Trims,
        Self::Power,
        Self::Failure,
        Self::Refusal,
        Self::Sizes,
        Self::Space,
        Self::Snapshots,
    ];

    /// Returns a one-line description.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Lives => "each start is a new incarnation",
            Self::Proofs => "each batch gets a durability proof, in order",
            Self::Memory => "durable writes survive a restart",
            Self::Loads => "loads return the requested committed values",
            Self::Trims => "a trim removes the trimmed slots and nothing else",
            Self::Power => "a power failure keeps a prefix of the pending writes",
            Self::Failure => "no write is reported as durable after a failure",
            Self::Refusal => "a refused directory never starts again",
            Self::Sizes => "large values and many batches are accepted",
            Self::Space => "a full device is reported in time, and freed space is noticed",
            Self::Snapshots => "snapshot images are complete or absent",
        }
    }
}

/// A rule that an adapter violates.
#[derive(Clone, Eq, PartialEq)]
#[non_exhaustive]
pub struct Broken {
    /// The violated rule.
    pub rule: Rule,
    /// The actual and the expected behaviour, and the clause of the contract.
    pub what: String,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule.words(), self.what)
    }
}

/// Same as `Display`, so that `unwrap` prints a readable message.
impl fmt::Debug for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Broken {}

/// The result for an adapter that violates no rule.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Passed {
    /// The rules that were checked and hold.
    pub kept: Vec<Rule>,
    /// The rules that were skipped because the testbed cannot inject the fault or the storage has
    /// no snapshots.
    pub unchecked: Vec<Rule>,
    /// The clauses of the rules in `kept` that were not checked, each with the reason.
    pub unchecked_clauses: Vec<String>,
}

impl fmt::Display for Passed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.kept.iter().map(|rule| format!("kept: {}", rule.words()));
        let rest = self.unchecked.iter().map(|rule| format!("not checked: {}", rule.words()));
        let clauses = self.unchecked_clauses.iter().map(|clause| format!("not checked: {clause}"));
        f.write_str(&lines.chain(rest).chain(clauses).collect::<Vec<_>>().join("\n"))
    }
}

/// Whether a clause could be checked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Checked {
    Yes,
    /// The storage or the testbed lacks this method or ability.
    Lacks(&'static str),
    /// The clause is about another kind of storage.
    Irrelevant,
}

type Outcome = Result<Checked, String>;

/// Checks every rule, each on fresh testbeds from `make`.
///
/// # Errors
///
/// Returns the first violated rule.
pub fn run<T: Testbed + 'static>(mut make: impl FnMut() -> T) -> Result<Passed, Broken> {
    let mut passed = Passed::default();
    for rule in Rule::ALL {
        check(rule, &mut make, &mut passed)?;
    }
    Ok(passed)
}

/// Checks one rule on fresh testbeds from `make`.
///
/// # Errors
///
/// Returns a description of the violation.
#[doc(hidden)]
pub fn run_one<T: Testbed + 'static>(
    rule: Rule,
    mut make: impl FnMut() -> T,
) -> Result<Passed, Broken> {
    let mut passed = Passed::default();
    check(rule, &mut make, &mut passed)?;
    Ok(passed)
}

fn check<T: Testbed + 'static>(
    rule: Rule,
    make: &mut impl FnMut() -> T,
    passed: &mut Passed,
) -> Result<(), Broken> {
    let mut testbeds = || Box::new(make()) as Box<dyn Testbed>;
    let mut is_checked = false;
    let mut unchecked = Vec::new();
    for (clause, case) in contract::clauses(rule) {
        match check_clause(rule, clause, *case, &mut testbeds)? {
            Checked::Yes => is_checked = true,
            Checked::Irrelevant => {}
            Checked::Lacks(what) => unchecked.push(format!("{clause} (needs {what})")),
        }
    }

    if is_checked {
        passed.kept.push(rule);
        passed.unchecked_clauses.extend(unchecked);
    } else {
        passed.unchecked.push(rule);
    }
    Ok(())
}

fn check_clause(
    rule: Rule,
    clause: &str,
    case: contract::Case,
    make_testbed: harness::MakeTestbed<'_>,
) -> Result<Checked, Broken> {
    let outcome = catch_unwind(AssertUnwindSafe(|| case(make_testbed))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("a call panicked: {}", text.unwrap_or_default()))
    });
    outcome.map_err(|what| Broken { rule, what: format!("{what} (contract: {clause})") })
}
