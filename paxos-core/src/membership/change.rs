//! Membership changes and the memberships they produce.
//!
//! The replica decides whether a change may be proposed. See protocol.md §4, M4 and M9.
//!
//! # Invariants
//!
//! - Each change increments the epoch and keeps the window.
//! - A new voter joins as an observer and is promoted later.

use core::fmt;

use super::{FormerMember, Joining, LeaseTerms, Member, Membership, MembershipError};
use crate::ids::ReplicaId;
use crate::quorum::QuorumRule;

/// A membership change. Only one can be in progress at a time.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case", deny_unknown_fields))]
pub enum Change {
    /// Adds a voter. It joins as an observer, and the leader promotes it with a second change once
    /// it has caught up.
    AddVoter(Member),
    /// Adds an observer, which receives the log but does not vote.
    AddObserver(Member),
    /// Removes a voter or an observer.
    Remove(ReplicaId),
    /// Replaces a voter once its replacement has caught up.
    Replace {
        /// The voter to remove.
        old: ReplicaId,
        /// The replacement, which is an observer until then.
        new: Member,
    },
    /// Replaces a member's addresses and keys.
    Addresses(Member),
    /// Replaces the quorum rule. Its indexes refer to [`Membership::voters`].
    Quorums(QuorumRule),
    /// Replaces the lease terms, or disables leases.
    Leases(Option<LeaseTerms>),
    /// Replaces all members in one step. Every voter must already be a member that has caught up.
    Set {
        /// The voters.
        voters: Vec<Member>,
        /// The observers.
        observers: Vec<Member>,
        /// The quorum rule. Its indexes refer to `voters`.
        rule: QuorumRule,
    },
}

/// The reason a change does not produce a valid membership.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ChangeError {
    /// No member has this id.
    Unknown(ReplicaId),
    /// The replica is already a member, or already has the requested role.
    Already(ReplicaId),
    /// The change would remove the last voter.
    LastVoter(ReplicaId),
    /// The result is invalid, or would be once a joining voter is promoted.
    Membership(MembershipError),
    /// The id belonged to a replica that was removed. A node refuses to add it again.
    Retired(ReplicaId),
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(id) => write!(f, "{id} is not a member"),
            Self::Already(id) => write!(f, "{id} is already a member"),
            Self::LastVoter(id) => write!(f, "{id} is the last voter"),
            Self::Membership(error) => error.fmt(f),
            Self::Retired(id) => write!(
                f,
                "{id} was removed from this cluster and its id cannot be used again: add the \
                 replica under a new id, with an empty data directory"
            ),
        }
    }
}

impl std::error::Error for ChangeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Membership(error) => Some(error),
            Self::Unknown(_) | Self::Already(_) | Self::LastVoter(_) | Self::Retired(_) => None,
        }
    }
}

impl From<MembershipError> for ChangeError {
    fn from(error: MembershipError) -> Self {
        Self::Membership(error)
    }
}

impl Membership {
    /// Returns the membership that results from `change`, with the next epoch.
    pub fn changed(&self, change: Change) -> Result<Self, ChangeError> {
        let next = self.apply_change(change)?;
        // Check that every pending promotion is valid too, or it could never complete.
        let mut later = next.clone();
        while let Some(joining) = later.joining.first().copied() {
            later = later.promoted(joining)?;
        }
        Ok(next)
    }

    fn apply_change(&self, change: Change) -> Result<Self, ChangeError> {
        let rule = self.quorums.rule().clone();
        let voters = self.voters.clone();
        let observers = self.observers.clone();
        match change {
            Change::AddVoter(member) => self.joined(member, None),
            Change::Replace { old, new } => {
                if self.voter_index(old).is_none() {
                    return Err(ChangeError::Unknown(old));
                }
                self.joined(new, Some(old))
            }
            Change::AddObserver(member) => {
                if self.contains(member.id) {
                    return Err(ChangeError::Already(member.id));
                }
                let observers = observers.into_iter().chain([member]).collect();
                self.following(voters, observers, rule)
            }
            Change::Remove(id) => {
                if !self.contains(id) {
                    return Err(ChangeError::Unknown(id));
                }
                if self.voters.len() == 1 && self.voters[0].id == id {
                    return Err(ChangeError::LastVoter(id));
                }
                let without = |members: Vec<Member>| {
                    members.into_iter().filter(|member| member.id != id).collect()
                };
                self.following(without(voters), without(observers), rule)
            }
            Change::Addresses(member) => {
                if !self.contains(member.id) {
                    return Err(ChangeError::Unknown(member.id));
                }
                let with = |mut members: Vec<Member>| {
                    if let Some(known) = members.iter_mut().find(|known| known.id == member.id) {
                        *known = member.clone();
                    }
                    members
                };
                self.following(with(voters), with(observers), rule)
            }
            Change::Quorums(rule) => self.following(voters, observers, rule),
            Change::Leases(lease) => {
                let next = self.following(voters, observers, rule)?;
                Ok(Self { lease, ..next })
            }
            Change::Set { voters, observers, rule } => self.following(voters, observers, rule),
        }
    }

    /// Returns the membership in which this observer is a voter. It takes the place of the voter it
    /// replaces, if that replica still votes.
    pub fn promoted(&self, joining: Joining) -> Result<Self, ChangeError> {
        let Some(member) = self.observers.iter().find(|member| member.id == joining.id) else {
            return Err(ChangeError::Unknown(joining.id));
        };

        let mut voters = self.voters.clone();
        match joining.replaces.and_then(|old| self.voter_index(old)) {
            Some(place) => voters[place] = member.clone(),
            None => voters.push(member.clone()),
        }

        let observers = self.observers.iter().filter(|other| other.id != joining.id).cloned();
        self.following(voters, observers.collect(), self.quorums.rule().clone())
    }

    /// Returns the membership with `member` as an observer awaiting promotion.
    fn joined(&self, member: Member, replaces: Option<ReplicaId>) -> Result<Self, ChangeError> {
        let joining = Joining { id: member.id, replaces };
        if self.voter_index(member.id).is_some() || self.joining.contains(&joining) {
            return Err(ChangeError::Already(member.id));
        }

        let mut observers = self.observers.clone();
        observers.retain(|other| other.id != member.id);
        observers.push(member);

        let rule = self.quorums.rule().clone();
        let next = self.following(self.voters.clone(), observers, rule)?;
        let others = self.joining.iter().copied().filter(|other| other.id != joining.id);
        Ok(next.with_joining(others.chain([joining])))
    }

    fn following(
        &self,
        voters: Vec<Member>,
        observers: Vec<Member>,
        rule: QuorumRule,
    ) -> Result<Self, ChangeError> {
        for member in voters.iter().chain(&observers) {
            member.check_addresses(self.members().find(|known| known.id == member.id))?;
        }

        let next = Self::from_stored(self.epoch.next(), voters, observers, rule, self.window)?;
        let next = next.with_joining(self.joining.iter().copied());
        let left = self.members().filter(|member| !next.contains(member.id));
        let left = left.map(|member| FormerMember { id: member.id, keys: member.keys.clone() });
        let former: Vec<_> = self.former.iter().cloned().chain(left).collect();
        let next = next.with_former(former).with_initial_digest(self.initial_digest());
        Ok(Self { lease: self.lease, ..next })
    }
}
