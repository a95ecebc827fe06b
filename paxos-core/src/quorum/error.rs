//! Errors for invalid quorum rules.

use core::fmt;

use super::{QUORUM_SETS_MAX, VOTERS_MAX, VoterSet};

/// A kind of quorum.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Phase {
    /// The quorum of promises that elects a leader (phase 1).
    Prepare,
    /// The quorum of votes that chooses a value (phase 2).
    Accept,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Prepare => "prepare",
            Self::Accept => "accept",
        })
    }
}

/// The reason a quorum rule is invalid. It identifies voters by their index in id order, from 0.
/// [`crate::membership::MembershipError`] adds the replica ids.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum QuorumError {
    /// The number of voters is zero or above [`VOTERS_MAX`].
    VoterCount(usize),
    /// The number of weights is not the number of voters.
    WeightCount {
        /// The number of weights.
        weights: usize,
        /// The number of voters.
        voters: usize,
    },
    /// The empty set would be a quorum.
    Nobody(Phase),
    /// Even all voters together are not a quorum.
    Unreachable {
        /// The kind of quorum.
        phase: Phase,
        /// The threshold, in voters or weight.
        needs: u64,
        /// The total of all voters.
        total: u64,
    },
    /// These two quorums are disjoint, so a new leader could miss a chosen value.
    Apart {
        /// A prepare quorum.
        prepare: VoterSet,
        /// An accept quorum.
        accept: VoterSet,
    },
    /// No explicit quorum of this kind is given.
    NoSets(Phase),
    /// There are more than [`QUORUM_SETS_MAX`] explicit quorums of one kind.
    TooManySets {
        /// The kind of quorum.
        phase: Phase,
        /// The number of sets.
        sets: usize,
    },
    /// An explicit quorum names a voter that does not exist.
    Stranger {
        /// The kind of quorum.
        phase: Phase,
        /// The voter's index.
        voter: usize,
        /// The number of voters.
        voters: usize,
    },
    /// An explicit quorum contains another of its kind, or is given twice.
    Redundant {
        /// The kind of quorum.
        phase: Phase,
        /// The sufficient set.
        smaller: VoterSet,
        /// The redundant set.
        larger: VoterSet,
    },
    /// This voter is in no explicit quorum.
    Idle(usize),
    /// The grid has no voters, or more than [`VOTERS_MAX`].
    Grid {
        /// The number of rows.
        rows: usize,
        /// The number of columns.
        columns: usize,
    },
}

/// Displays a `QuorumError` with caller-supplied voter names.
pub(crate) struct Named<'a> {
    pub(crate) error: &'a QuorumError,
    pub(crate) name: &'a dyn Fn(usize) -> String,
}

impl Named<'_> {
    /// Formats a set as "2, 3 and 5".
    fn all(&self, set: VoterSet) -> String {
        let names: Vec<String> = set.iter().map(self.name).collect();
        match names.split_last() {
            None => "nobody".to_owned(),
            Some((only, [])) => only.clone(),
            Some((last, others)) => format!("{} and {last}", others.join(", ")),
        }
    }
}

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self.error {
            QuorumError::VoterCount(count) => {
                write!(f, "a membership has 1 to {VOTERS_MAX} voters, not {count}")
            }
            QuorumError::WeightCount { weights, voters } => {
                write!(f, "{weights} weights for {voters} voters: give each voter one")
            }
            QuorumError::Nobody(phase) => {
                write!(f, "the {phase} quorum is empty: it must need at least one voter")
            }
            QuorumError::Unreachable { phase, needs, total } => write!(
                f,
                "the {phase} quorum needs {needs}, but the voters total only {total}: lower it"
            ),
            QuorumError::Apart { prepare, accept } => write!(
                f,
                "the prepare quorum of {} and the accept quorum of {} share no voter, so that a \
                 leader could miss what was chosen: make one of them larger",
                self.all(prepare),
                self.all(accept)
            ),
            QuorumError::NoSets(phase) => {
                write!(f, "no {phase} quorum is given: give at least one set of voters")
            }
            QuorumError::TooManySets { phase, sets } => write!(
                f,
                "{sets} {phase} quorums exceed the limit of {QUORUM_SETS_MAX}: leave out those \
                 that contain others, or use counts or weights"
            ),
            QuorumError::Stranger { phase, voter, voters } => write!(
                f,
                "one of the {phase} quorums names voter index {voter}, but the {voters} voters \
                 have indexes 0 to {}",
                voters.saturating_sub(1)
            ),
            QuorumError::Redundant { phase, smaller, larger } => write!(
                f,
                "the {phase} quorum of {} is redundant because it contains that of {}: leave it \
                 out",
                self.all(larger),
                self.all(smaller)
            ),
            QuorumError::Idle(voter) => write!(
                f,
                "{} is in no quorum: add it to one, or make it an observer",
                (self.name)(voter)
            ),
            QuorumError::Grid { rows, columns } => write!(
                f,
                "a grid of {rows} rows and {columns} columns: rows times columns must be 1 to \
                 {VOTERS_MAX}, the number of voters"
            ),
        }
    }
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |voter| format!("voter {voter}");
        Named { error: self, name: &name }.fmt(f)
    }
}

impl std::error::Error for QuorumError {}
