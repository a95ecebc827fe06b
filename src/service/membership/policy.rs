//! Decides, without I/O, which members vote (rules J12 and J14) and which are removed.

mod spread;

use core::cmp::Reverse;
use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Member, Membership, OBSERVERS_MAX};
use paxos_core::quorum::QuorumRule;

use crate::service::groups::Roster;
use crate::service::protocol::addresses::has_address;
use crate::service::protocol::presence::Presence;
use crate::settings::Settings;
use crate::types::cluster::standby::{is_standby, marker};

/// The fewest voters that survive a failure. No automatic change reduces the voters below this.
const VOTERS_MIN: usize = 3;
/// How long a member that `peers` does not list runs before the quorum may depend on it.
const PROBATION: Duration = Duration::from_secs(300);
/// Election timeouts for which a voter is down before a standby takes its vote.
const REPLACE_TIMEOUTS: u32 = 10;
/// The most hosts, beyond which standbys that stay down are removed to make room.
const HOSTS_MAX: usize = 64;

fn unmarked(member: &Member) -> Member {
    let keys = member.keys.iter().copied().filter(|key| *key != marker(member.id));
    Member { keys: keys.collect(), ..member.clone() }
}

pub(super) fn as_standby(member: &Member) -> Member {
    let mut standby = unmarked(member);
    standby.keys.push(marker(member.id));
    standby
}

/// The strength of a member's claim to a vote, weakest first. Rule J14.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Claim {
    Joiner,
    /// One of the three oldest members.
    Senior,
    /// A record of a shared name in `peers`. A mistaken scale-up may be among those too.
    Resolved {
        is_senior: bool,
    },
    Listed,
}

fn is_senior(membership: &Membership, id: ReplicaId) -> bool {
    membership.members().filter(|other| other.id < id).count() < VOTERS_MIN
}

/// The settings that govern automatic changes. The leader's apply.
#[derive(Clone, Debug)]
pub(crate) struct Policy {
    peers: Vec<String>,
    pub(super) resolved_peers: Vec<String>,
    voters_max: usize,
    replace_after: Duration,
    remove_after: Option<Duration>,
    /// `None` unless the cluster has an elastic catalog.
    pub(super) roster: Option<Roster>,
    /// The leaving hosts that no group uses any more.
    pub(super) emptied: Vec<ReplicaId>,
}

impl Policy {
    pub(crate) fn of(settings: &Settings) -> Self {
        let replace_after = settings.config.election_timeout.saturating_mul(REPLACE_TIMEOUTS);
        Self {
            peers: settings.peers.clone(),
            resolved_peers: Vec::new(),
            voters_max: settings.voters_max,
            replace_after: replace_after.min(settings.remove_after.unwrap_or(Duration::MAX)),
            remove_after: settings.remove_after,
            roster: None,
            emptied: Vec::new(),
        }
    }

    fn lists(&self, member: &Member) -> bool {
        self.peers.iter().any(|peer| has_address(member, peer))
    }

    fn lists_any(&self, membership: &Membership) -> bool {
        membership.members().any(|member| self.lists(member))
    }

    fn claim(&self, membership: &Membership, member: &Member, leader: ReplicaId) -> Claim {
        // The list of a leader that joined later must not demote the members that it joined.
        let is_leader_senior = is_senior(membership, leader);
        let is_senior = is_senior(membership, member.id);

        if self.lists(member) || is_senior && !is_leader_senior && self.lists_any(membership) {
            Claim::Listed
        } else if self.resolved_peers.iter().any(|peer| has_address(member, peer)) {
            Claim::Resolved { is_senior }
        } else if is_senior {
            Claim::Senior
        } else {
            Claim::Joiner
        }
    }

    /// Returns the voter to demote first. It is never the leader, so leaders with different lists
    /// cannot demote each other in turn.
    fn weakest_voter<'a>(
        &self,
        membership: &'a Membership,
        leader: ReplicaId,
    ) -> Option<&'a Member> {
        let others = membership.voters().iter().filter(|voter| voter.id != leader);
        others.min_by_key(|voter| (self.claim(membership, voter, leader), Reverse(voter.id)))
    }

    /// Returns the standbys that are up, strongest claim first.
    fn live_standbys<'a>(
        &self,
        membership: &'a Membership,
        presence: &Presence,
        leader: ReplicaId,
    ) -> Vec<&'a Member> {
        let mut standbys: Vec<_> = membership.observers().iter().collect();
        standbys.retain(|host| is_standby(host) && presence.is_up_for(host, Duration::ZERO));
        standbys.sort_by_key(|host| Reverse(self.claim(membership, host, leader)));
        standbys
    }

    /// Returns the exchanges of a voter for a standby with a stronger claim. Rule J14.
    fn reclaims(
        &self,
        membership: &Membership,
        presence: &Presence,
        leader: ReplicaId,
    ) -> Vec<(Change, String)> {
        let weakest = self.weakest_voter(membership, leader);
        let Some(voter) = weakest.filter(|_| !presence.is_promotion_near(membership)) else {
            return Vec::new();
        };

        let reclaim = |standby: &Member| {
            let line =
                format!("give the vote of {}, which is not listed, to {}", voter.id, standby.id);
            (exchange(membership, Some(voter), Some(standby)), line)
        };
        let mut standbys = self.live_standbys(membership, presence, leader);
        standbys.retain(|standby| {
            self.claim(membership, standby, leader) > self.claim(membership, voter, leader)
        });
        standbys.into_iter().map(reclaim).collect()
    }

    /// Returns whether `new` may become an additional voter now.
    pub(crate) fn may_add(
        &self,
        membership: &Membership,
        presence: &Presence,
        new: &Member,
        leader: ReplicaId,
    ) -> bool {
        let voters = membership.voters();
        let additions = membership.joining().iter().filter(|joining| joining.replaces.is_none());
        let total = voters.len() + additions.count() + 1;
        // Further hosts are promoted in a pair, once their zones are known.
        if let Some(roster) = &self.roster
            && (total > VOTERS_MIN || roster.leaving.contains(&new.id))
        {
            return false;
        }

        let are_all_up = voters.iter().all(|voter| presence.is_up_for(voter, Duration::ZERO));

        let proven = voters.iter().chain([new]).filter(|member| {
            // A joiner may list itself, and then win an election.
            let is_own_entry = member.id == leader && !is_senior(membership, leader);
            presence.is_up_for(member, PROBATION) || self.lists(member) && !is_own_entry
        });
        are_all_up && total <= self.voters_max && proven.count().max(VOTERS_MIN) > total / 2
    }

    /// Returns the changes that are due, most urgent first, each with a line for the log.
    pub(super) fn due_changes(
        &self,
        membership: &Membership,
        presence: &Presence,
        leader: ReplicaId,
    ) -> Vec<(Change, String)> {
        let voters = membership.voters();
        let joining = membership.joining();
        let mut changes = Vec::new();

        // Any other rule was written by an operator, for particular voters.
        let is_majority = *membership.quorums().rule() == QuorumRule::Majority;
        if is_majority {
            changes.extend(self.promotions(membership, presence, leader));
        }
        if is_majority && self.roster.is_none() {
            changes.extend(self.reclaims(membership, presence, leader));
        }
        if let Some(roster) = &self.roster {
            let may_change_voters = is_majority && spread::is_steady(membership, presence, roster);
            if may_change_voters {
                let change = spread::change(membership, presence, roster, leader, self);
                let line = "spread three or five voters over the hosts";
                changes.extend(change.map(|change| (change, line.to_owned())));
            }
            // A leaving voter first hands its vote to a standby, if it can.
            changes.extend(self.departures(membership, may_change_voters && changes.is_empty()));
        } else if is_majority
            && voters.len() > self.voters_max.max(VOTERS_MIN)
            && voters.iter().all(|voter| presence.is_up_for(voter, Duration::ZERO))
            && let Some(surplus) = self.weakest_voter(membership, leader)
        {
            let line = format!("make {} a standby, because of `voters_max`", surplus.id);
            changes.push((exchange(membership, Some(surplus), None), line));
        }

        let is_crowded = match self.roster {
            Some(_) => membership.members().count() > HOSTS_MAX,
            None => membership.observers().len() > OBSERVERS_MAX / 2,
        };
        let may_lose_voter = is_majority && voters.len() > VOTERS_MIN;
        for member in voters.iter().filter(|_| may_lose_voter).chain(membership.observers()) {
            let is_candidate = is_standby(member) || joining.iter().any(|new| new.id == member.id);
            let limit = self.remove_after.or((is_crowded && is_candidate).then_some(PROBATION));
            if limit.is_some_and(|limit| presence.is_down_for(member, limit)) {
                let line = format!("remove {}, which stays down", member.id);
                changes.push((Change::Remove(member.id), line));
            }
        }

        // An operator has promoted a standby. If it is demoted later, it must stay an observer.
        for voter in voters.iter().filter(|voter| is_standby(voter)) {
            let line = format!("record that {} is no longer a standby", voter.id);
            changes.push((Change::Addresses(unmarked(voter)), line));
        }
        changes
    }

    /// Returns the removals of the hosts that have been emptied. Rule G6.
    fn departures(&self, membership: &Membership, may_lose_voter: bool) -> Vec<(Change, String)> {
        let voters = membership.voters().iter().filter(|_| may_lose_voter);
        let hosts = voters.chain(membership.observers()).rev().map(|host| host.id);
        hosts
            .filter(|id| self.emptied.contains(id))
            .map(|id| (Change::Remove(id), format!("remove {id}, which is decommissioned")))
            .collect()
    }

    fn promotions(
        &self,
        membership: &Membership,
        presence: &Presence,
        leader: ReplicaId,
    ) -> Vec<(Change, String)> {
        let has_successor = |voter: &Member| {
            let mut joining = membership.joining().iter();
            joining
                .any(|new| new.replaces == Some(voter.id) && presence.time(new.id, true).is_some())
        };
        let mut voters = membership.voters().iter();
        let dead = voters
            .find(|voter| presence.is_down_for(voter, self.replace_after) && !has_successor(voter));

        let promotion = |standby: &Member| {
            let line = match dead {
                Some(dead) => {
                    format!("give the vote of {}, which is down, to {}", dead.id, standby.id)
                }
                None if self.may_add(membership, presence, standby, leader) => {
                    format!("promote {}", standby.id)
                }
                None => return None,
            };
            Some((exchange(membership, dead, Some(standby)), line))
        };

        let mut standbys = self.live_standbys(membership, presence, leader);
        if let Some(roster) = &self.roster {
            let staying = membership.voters().iter().filter(|voter| Some(*voter) != dead);
            let staying: Vec<_> = staying.map(|voter| voter.id).collect();
            standbys.sort_by_key(|host| {
                (!roster.is_eligible(host.id), roster.zone_peers(host.id, &staying))
            });
        }
        standbys.into_iter().filter_map(promotion).collect()
    }
}

/// Returns the change that makes `demoted` a standby and `promoted` a voter, in one step.
fn exchange(
    membership: &Membership,
    demoted: Option<&Member>,
    promoted: Option<&Member>,
) -> Change {
    let voters = membership.voters().iter().filter(|voter| Some(*voter) != demoted);
    let observers = membership.observers().iter().filter(|observer| Some(*observer) != promoted);
    Change::Set {
        voters: voters.cloned().chain(promoted.map(unmarked)).collect(),
        observers: observers.cloned().chain(demoted.map(as_standby)).collect(),
        rule: QuorumRule::Majority,
    }
}

#[cfg(test)]
mod tests;
