//! Membership change requests, and their conversion to the core's [`Change`].
//!
//! Invalid addresses and keys are refused here, before anything is proposed.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::quorum::QuorumRule;
use paxos_core::text::parse_pin;
use serde::{Deserialize, Serialize};

use crate::operations::admin::plain;
use crate::operations::admin::rule::RuleRequest;

/// A requested membership change.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "what", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
#[doc(hidden)]
pub enum ChangeRequest {
    /// Adds an observer that becomes a voter once it has caught up.
    Add {
        /// The new replica's id.
        #[serde(with = "plain")]
        id: ReplicaId,
        /// Its addresses, as `HOST:PORT`.
        addresses: Vec<String>,
        /// The SHA-256 hashes of its public keys, in hex.
        keys: Vec<String>,
    },
    /// Adds a permanent observer.
    Observe {
        /// The new replica's id.
        #[serde(with = "plain")]
        id: ReplicaId,
        /// Its addresses, as `HOST:PORT`.
        addresses: Vec<String>,
        /// The SHA-256 hashes of its public keys, in hex.
        keys: Vec<String>,
    },
    /// Makes an observer a voter once it has caught up.
    Promote {
        /// The observer's id.
        #[serde(with = "plain")]
        id: ReplicaId,
    },
    /// Removes a member.
    Remove {
        /// The member's id.
        #[serde(with = "plain")]
        id: ReplicaId,
    },
    /// Adds an observer that replaces a voter once it has caught up.
    Replace {
        /// The voter to remove.
        #[serde(with = "plain")]
        old: ReplicaId,
        /// The new replica's id.
        #[serde(with = "plain")]
        id: ReplicaId,
        /// Its addresses, as `HOST:PORT`.
        addresses: Vec<String>,
        /// The SHA-256 hashes of its public keys, in hex.
        keys: Vec<String>,
    },
    /// Changes a member's addresses or keys. An empty list keeps the current values.
    Move {
        /// The member's id.
        #[serde(with = "plain")]
        id: ReplicaId,
        /// Its new addresses, as `HOST:PORT`.
        #[serde(default)]
        addresses: Vec<String>,
        /// The SHA-256 hashes of its new public keys, in hex.
        #[serde(default)]
        keys: Vec<String>,
    },
    /// Changes the quorum rule and keeps the voters.
    Quorums {
        /// The new rule.
        quorums: RuleRequest,
    },
    /// Sets the voters and observers in one step, and removes all other members.
    Set {
        /// The new voters. Each must be a member that has caught up.
        #[serde(with = "plain")]
        voters: Vec<ReplicaId>,
        /// The new observers. Each must be a member.
        #[serde(default, with = "plain")]
        observers: Vec<ReplicaId>,
        /// The new quorum rule. If omitted, the current rule must fit the new voters.
        #[serde(default)]
        quorums: Option<RuleRequest>,
    },
}

impl ChangeRequest {
    /// Converts this request into a change of the membership `of`.
    ///
    /// # Errors
    ///
    /// Returns a message if an id, address or key is invalid, if a replica that must be a member is
    /// not, or if the quorum rule does not fit the voters.
    pub fn change(self, of: &Membership) -> Result<Change, String> {
        let known = |id: ReplicaId| {
            let member = of.members().find(|member| member.id == id).cloned();
            member.ok_or_else(|| format!("{id} is not a member"))
        };

        Ok(match self {
            Self::Add { id, addresses, keys } => Change::AddVoter(member(id, addresses, &keys)?),
            Self::Observe { id, addresses, keys } => {
                Change::AddObserver(member(id, addresses, &keys)?)
            }
            Self::Promote { id } => Change::AddVoter(known(id)?),
            Self::Remove { id } => Change::Remove(id),
            Self::Replace { old, id, addresses, keys } => {
                Change::Replace { old, new: member(id, addresses, &keys)? }
            }
            Self::Move { id, addresses, keys } => {
                let before = known(id)?;
                let after = member(id, addresses, &keys)?;
                let addresses =
                    if after.addresses.is_empty() { before.addresses } else { after.addresses };
                let keys = if after.keys.is_empty() { before.keys } else { after.keys };
                Change::Addresses(Member { id, addresses, keys })
            }
            Self::Quorums { quorums } => {
                let voters: Vec<_> = of.voters().iter().map(|member| member.id).collect();
                Change::Quorums(quorums.rule(&voters)?)
            }
            Self::Set { mut voters, observers, quorums } => {
                // A rule refers to voters by their position in id order.
                voters.sort_unstable();

                let rule = match quorums {
                    Some(quorums) => quorums.rule(&voters)?,
                    None => carried_over_rule(of, &voters)?,
                };

                let members = |ids: Vec<ReplicaId>| {
                    let known =
                        |id| known(id).map_err(|why| format!("{why}: add it as an observer first"));
                    ids.into_iter().map(known).collect::<Result<Vec<_>, _>>()
                };
                Change::Set { voters: members(voters)?, observers: members(observers)?, rule }
            }
        })
    }
}

/// Returns the current rule if it has the same meaning for `voters`. A count needs the same number
/// of voters; weights and sets need the same voters.
fn carried_over_rule(of: &Membership, voters: &[ReplicaId]) -> Result<QuorumRule, String> {
    let rule = of.quorums().rule();
    let before = of.voters();
    let fits = match rule {
        QuorumRule::Majority => true,
        QuorumRule::Counts { .. } => voters.len() == before.len(),
        QuorumRule::Weights { .. } | QuorumRule::Sets { .. } => {
            before.iter().map(|member| &member.id).eq(voters)
        }
    };

    if fits {
        Ok(rule.clone())
    } else {
        Err("the current quorum rule does not fit the new voters: specify a new rule".to_owned())
    }
}

fn member(id: ReplicaId, addresses: Vec<String>, keys: &[String]) -> Result<Member, String> {
    if id.number() == 0 {
        return Err("a replica id must be 1 or above".to_owned());
    }

    let is_invalid = |address: &&String| {
        let parts = address.rsplit_once(':');
        address.contains(char::is_control)
            || !parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    if let Some(address) = addresses.iter().find(is_invalid) {
        return Err(format!("an address must be HOST:PORT, not {}", address.escape_debug()));
    }

    let keys = keys.iter().map(|text| {
        parse_pin(text).map_err(|_| {
            format!("a key must be 64 hexadecimal digits, not {}", text.escape_debug())
        })
    });
    Ok(Member { id, addresses, keys: keys.collect::<Result<_, _>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(number: u16) -> ReplicaId {
        ReplicaId::new(number)
    }

    fn of() -> Membership {
        let member = |number| Member {
            id: id(number),
            addresses: vec![format!("h{number}:1")],
            keys: vec![[number as u8; 32]],
        };
        let voters = vec![member(1), member(2)];
        let first = Membership::majority(voters).expect("two voters");
        first.changed(Change::AddObserver(member(3))).expect("an observer")
    }

    #[test]
    fn move_and_promote_keep_omitted_addresses_and_keys() {
        let elsewhere = vec!["there:9".to_owned()];
        let moved = ChangeRequest::Move { id: id(2), addresses: elsewhere.clone(), keys: vec![] };
        let expected = Member { id: id(2), addresses: elsewhere, keys: vec![[2; 32]] };
        assert_eq!(moved.change(&of()), Ok(Change::Addresses(expected)));

        let keys = vec!["ab".repeat(32)];
        let rekeyed = ChangeRequest::Move { id: id(2), addresses: vec![], keys };
        let expected = Member { id: id(2), addresses: vec!["h2:1".into()], keys: vec![[0xab; 32]] };
        assert_eq!(rekeyed.change(&of()), Ok(Change::Addresses(expected)));

        let promoted = ChangeRequest::Promote { id: id(3) }.change(&of());
        let expected = of().observers()[0].clone();
        assert_eq!(promoted, Ok(Change::AddVoter(expected)));
    }

    #[test]
    fn refuses_invalid_id_address_or_key() {
        let add = |number, address: &str, key: &str| ChangeRequest::Add {
            id: id(number),
            addresses: vec![address.to_owned()],
            keys: vec![key.to_owned()],
        };

        let good = "0f".repeat(32);
        let odd = "+f".repeat(32);
        for (request, expected) in [
            (add(0, "h:1", &good), "1 or above"),
            (add(4, "h", &good), "HOST:PORT, not h"),
            (add(4, ":1", &good), "HOST:PORT, not :1"),
            (add(4, "h:70000", &good), "HOST:PORT"),
            (add(4, "h:1", "beef"), "64 hexadecimal digits, not beef"),
            (add(4, "h:1", &odd), "64 hexadecimal digits"),
            (ChangeRequest::Promote { id: id(9) }, "replica 9 is not a member"),
            (ChangeRequest::Move { id: id(9), addresses: vec![], keys: vec![] }, "not a member"),
        ] {
            let error = request.change(&of()).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
        assert!(add(4, "h:1", &good).change(&of()).is_ok());
    }
}
