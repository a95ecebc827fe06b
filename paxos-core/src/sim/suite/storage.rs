//! What every storage must do: checks that an adapter runs on itself.
//!
//! Owns: [`Testbed`], what the checks need of an adapter beside the port; [`Rule`], what is checked; [`run`].
//! Invariants: whatever a check expects stands in the documentation of [`crate::port`]; what is proved is compared
//! with what [`crate::sim::SimDisk`] remembers of the same writes; the same adapter gives the same outcome.
//! Source: docs/adapters.md; "All File Systems Are Not Created Equal" (OSDI 2014), for a crash after every call.
//!
//! ```
//! # use paxos_core::port::{Format, Storage, StorageError};
//! use paxos_core::sim::suite::storage::{MemoryTestbed, run};
//!
//! let passed = run(|| MemoryTestbed::default()).unwrap_or_else(|broken| panic!("{broken}"));
//! println!("{passed}");
//! ```

mod cases;
mod harness;
mod images;
mod memory;
#[cfg(test)]
mod tests;

use core::fmt;

use crate::port::{Format, Storage, StorageError};

pub use memory::MemoryTestbed;

/// A place where an adapter keeps things, with a hand on its power. The suite makes many; each is empty at first.
///
/// The storage that was opened last may still be there when the power goes. It is dropped right after, and what it
/// does then must reach nothing.
pub trait Testbed {
    /// Opens what is there. An empty place is formatted first; another call has the same format.
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError>;

    /// The power goes and comes back. Of what was not made durable anything may survive: the seed says what.
    /// An adapter on a real device, whose power cannot be cut, does nothing: then only the process dies.
    fn crash(&mut self, seed: u64);

    /// The power goes after so many more changes of the device, wherever the storage is then: everything fails until
    /// [`Testbed::crash`]. False if this cannot be had, and then [`Rule::Power`] is not checked.
    fn cut_power_after(&mut self, changes: u64) -> bool {
        let _ = changes;
        false
    }

    /// The next write or sync fails, once; what follows would succeed. False if this cannot be had, and then
    /// [`Rule::Failure`] is not checked.
    fn fail_once(&mut self) -> bool {
        false
    }

    /// From here on the device has no space for more. False if this cannot be had, and then [`Rule::Space`] is not
    /// checked.
    fn fill(&mut self) -> bool {
        false
    }

    /// There is space again.
    fn make_space(&mut self) {}
}

/// What a storage must do.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Rule {
    /// Each start is a new life, and says whether there was one before.
    Lives,
    /// Each batch has its proof, in the order of the batches.
    Proofs,
    /// What was proved is there in the next life.
    Memory,
    /// Ranges of committed values are read back as they are asked for.
    Loads,
    /// What was trimmed is gone, and nothing else is.
    Trims,
    /// Of what was not proved a beginning survives the loss of power, in order; also where it goes during recovery.
    Power,
    /// After a failure nothing is proved.
    Failure,
    /// A directory that a peer refused never starts again.
    Refusal,
    /// A large value, and many batches in one call.
    Sizes,
    /// Without space it says so in time, takes what must be written, and goes on when there is space.
    Space,
    /// Images are whole or absent.
    Snapshots,
}

impl Rule {
    /// All of them, in the order in which they are checked.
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

    /// What it asks for.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Lives => "each start is a new life",
            Self::Proofs => "each batch has its proof, in order",
            Self::Memory => "what was proved is there in the next life",
            Self::Loads => "committed values are read back as they are asked for",
            Self::Trims => "what was trimmed is gone, and nothing else",
            Self::Power => "of what was not proved a beginning survives, in order",
            Self::Failure => "after a failure nothing is proved",
            Self::Refusal => "a refused directory never starts again",
            Self::Sizes => "large values and many batches are taken",
            Self::Space => "a full device is told in time, and left again",
            Self::Snapshots => "images are whole or absent",
        }
    }
}

/// A rule that an adapter breaks.
#[derive(Clone, Eq, PartialEq)]
#[non_exhaustive]
pub struct Broken {
    /// Which.
    pub rule: Rule,
    /// What the adapter did, and what was expected.
    pub what: String,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule.words(), self.what)
    }
}

/// As it is displayed, so that `unwrap` says what is broken.
impl fmt::Debug for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Broken {}

/// What an adapter that breaks nothing was asked.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Passed {
    /// The rules that it keeps.
    pub kept: Vec<Rule>,
    /// Those that could not be checked: the testbed has no hand on what they need, or the storage keeps no snapshots.
    pub unchecked: Vec<Rule>,
}

impl fmt::Display for Passed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.kept.iter().map(|rule| format!("kept: {}", rule.words()));
        let rest = self.unchecked.iter().map(|rule| format!("not checked: {}", rule.words()));
        f.write_str(&lines.chain(rest).collect::<Vec<_>>().join("\n"))
    }
}

/// Whether a check could be made.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Checked {
    Yes,
    No,
}

/// Checks every rule, each on testbeds of its own; stops at the first that is broken.
pub fn run<T: Testbed + 'static>(mut make: impl FnMut() -> T) -> Result<Passed, Broken> {
    let mut passed = Passed::default();
    for rule in Rule::ALL {
        check(rule, &mut make, &mut passed)?;
    }
    Ok(passed)
}

/// Checks one rule.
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
    let checked = match rule {
        Rule::Lives => cases::incarnations(&mut testbeds),
        Rule::Proofs => cases::proofs(&mut testbeds),
        Rule::Memory => cases::memory(&mut testbeds),
        Rule::Loads => cases::loads(&mut testbeds),
        Rule::Trims => cases::trims(&mut testbeds),
        Rule::Power => cases::power(&mut testbeds),
        Rule::Failure => cases::failure(&mut testbeds),
        Rule::Refusal => cases::refusal(&mut testbeds),
        Rule::Sizes => cases::sizes(&mut testbeds),
        Rule::Space => cases::space(&mut testbeds),
        Rule::Snapshots => images::snapshots(&mut testbeds),
    };
    match checked.map_err(|what| Broken { rule, what })? {
        Checked::Yes => passed.kept.push(rule),
        Checked::No => passed.unchecked.push(rule),
    }
    Ok(())
}
