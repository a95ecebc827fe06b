//! Quorum rules as they appear in admin requests and on the command line.
//!
//! Weights name every voter by id. The core checks that the resulting quorums intersect.

use core::str::FromStr;

use paxos_core::ids::ReplicaId;
use paxos_core::quorum::QuorumRule;
use serde::{Deserialize, Serialize};

use crate::operations::admin::plain;

/// A requested quorum rule: which voters suffice to elect a leader and to commit a command.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "rule", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
#[doc(hidden)]
pub enum RuleRequest {
    /// A majority elects, and a majority commits.
    Majority {},
    /// A fixed number of voters commits. Elections use the smallest quorum that intersects theirs.
    Accepting {
        /// The size of an accept quorum.
        count: u16,
    },
    /// Voters fill the rows of a grid in id order. A full row elects, and a full column commits.
    Grid {
        /// The number of rows.
        rows: u16,
        /// The number of voters per row.
        columns: u16,
    },
    /// Each voter has a weight, and a quorum needs a minimum total weight.
    Weights {
        /// The weight of every voter.
        weights: Vec<WeightRequest>,
        /// The weight needed to elect a leader. Defaults to more than half of the total.
        #[serde(default)]
        elect: Option<u32>,
        /// The weight needed to commit. Defaults to more than half of the total.
        #[serde(default)]
        store: Option<u32>,
    },
}

/// The weight of one voter.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(clippy::exhaustive_structs, reason = "a voter and its weight need no more fields")]
#[doc(hidden)]
pub struct WeightRequest {
    /// The voter.
    #[serde(with = "plain")]
    pub id: ReplicaId,
    /// Its weight. A voter of weight zero stores the log but counts toward no quorum.
    pub weight: u16,
}

/// An error parsing a [`RuleRequest`] from text.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "expected majority, accepting:N, grid:ROWSxCOLUMNS, or weights:ID=WEIGHT,... with optional \
     elect=WEIGHT and store=WEIGHT"
)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RuleTextError;

impl FromStr for RuleRequest {
    type Err = RuleTextError;

    fn from_str(text: &str) -> Result<Self, RuleTextError> {
        let (kind, rest) = text.split_once(':').unwrap_or((text, ""));
        let number = |text: &str| text.parse::<u16>().map_err(|_| RuleTextError);
        match kind {
            "majority" if text == kind => Ok(Self::Majority {}),
            "accepting" => Ok(Self::Accepting { count: number(rest)? }),
            "grid" => {
                let (rows, columns) = rest.split_once('x').ok_or(RuleTextError)?;
                Ok(Self::Grid { rows: number(rows)?, columns: number(columns)? })
            }
            "weights" => {
                let mut weights = Vec::new();
                let mut elect = None;
                let mut store = None;
                for part in rest.split(',') {
                    let (name, value) = part.split_once('=').ok_or(RuleTextError)?;
                    let threshold = || value.parse::<u32>().map(Some).map_err(|_| RuleTextError);
                    match name {
                        "elect" if elect.is_none() => elect = threshold()?,
                        "store" if store.is_none() => store = threshold()?,
                        _ => {
                            let id = ReplicaId::new(number(name)?);
                            weights.push(WeightRequest { id, weight: number(value)? });
                        }
                    }
                }
                Ok(Self::Weights { weights, elect, store })
            }
            _ => Err(RuleTextError),
        }
    }
}

impl RuleRequest {
    /// Resolves this request for `voters`, which must be sorted.
    ///
    /// # Errors
    ///
    /// Returns a message if the rule does not fit these voters.
    pub(crate) fn rule(&self, voters: &[ReplicaId]) -> Result<QuorumRule, String> {
        let count = voters.len();
        match self {
            Self::Majority {} => Ok(QuorumRule::Majority),
            Self::Accepting { count: accept } => {
                let all = u16::try_from(count).unwrap_or(u16::MAX);
                Ok(QuorumRule::accepting(all, *accept))
            }
            Self::Grid { rows, columns } => {
                let rows = usize::from(*rows);
                let columns = usize::from(*columns);
                if rows * columns != count {
                    return Err(format!(
                        "a grid of {rows} x {columns} does not fit {count} voters"
                    ));
                }
                QuorumRule::grid(rows, columns).map_err(|error| error.to_string())
            }
            Self::Weights { weights, elect, store } => {
                let of = |id: &ReplicaId| {
                    let mut own = weights.iter().filter(|weight| weight.id == *id);
                    match (own.next(), own.next()) {
                        (Some(weight), None) => Ok(weight.weight),
                        (None, _) => Err(format!("{id} has no weight: every voter needs one")),
                        (Some(_), Some(_)) => Err(format!("{id} has two weights")),
                    }
                };

                let known = voters.iter().map(of).collect::<Result<Vec<_>, _>>()?;
                if let Some(other) = weights.iter().find(|weight| !voters.contains(&weight.id)) {
                    return Err(format!("{} has a weight but is not a voter", other.id));
                }

                let half = known.iter().map(|weight| u32::from(*weight)).sum::<u32>() / 2 + 1;
                let prepare = elect.unwrap_or(half);
                let accept = store.unwrap_or(half);
                Ok(QuorumRule::Weights { weights: known, prepare, accept })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str, voters: impl IntoIterator<Item = u16>) -> Result<QuorumRule, String> {
        let voters: Vec<_> = voters.into_iter().map(ReplicaId::new).collect();
        let asked: RuleRequest = text.parse().map_err(|error: RuleTextError| error.to_string())?;
        let line = serde_json::to_string(&asked).expect("a rule always serializes");
        assert_eq!(
            serde_json::from_str::<RuleRequest>(&line).ok().as_ref(),
            Some(&asked),
            "{line}"
        );
        asked.rule(&voters)
    }

    #[test]
    fn rule_text_resolves_for_the_given_voters() {
        assert_eq!(rule("majority", 1..=3), Ok(QuorumRule::Majority));
        assert_eq!(rule("accepting:2", 1..=4), Ok(QuorumRule::Counts { prepare: 3, accept: 2 }));
        assert_eq!(Ok(rule("grid:2x3", 1..=6)), QuorumRule::grid(2, 3).map(Ok));

        let weights =
            |weights, prepare, accept| Ok(QuorumRule::Weights { weights, prepare, accept });
        // Weights follow the order of the voters, not the order in the text.
        assert_eq!(rule("weights:9=1,2=3,4=1", [2, 4, 9]), weights(vec![3, 1, 1], 3, 3));

        let text = "weights:1=2,2=1,3=1,elect=3,store=2";
        assert_eq!(rule(text, 1..=3), weights(vec![2, 1, 1], 3, 2));
    }

    #[test]
    fn refuses_malformed_rule_or_rule_for_other_voters() {
        for (text, expected) in [
            ("grid:2x3", "a grid of 2 x 3 does not fit 3 voters"),
            ("weights:1=1,2=1", "replica 3 has no weight"),
            ("weights:1=1,2=1,3=1,3=2", "replica 3 has two weights"),
            ("weights:1=1,2=1,3=1,4=1", "replica 4 has a weight but is not a voter"),
            ("", "expected majority, accepting:N"),
            ("majority:2", "expected majority"),
            ("accepting:x", "expected majority"),
            ("accepting:70000", "expected majority"),
            ("grid:2", "expected majority"),
            ("weights:", "expected majority"),
            ("weights:1=1,elect=1,elect=2", "expected majority"),
        ] {
            let error = rule(text, 1..=3).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
