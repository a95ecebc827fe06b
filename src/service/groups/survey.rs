//! Compares the catalog with a host's replicas and with the hosts that it reaches.

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Membership;

use crate::base::problem::Problem;
use crate::operations::admin::bottlenecks::HOST_WIDE;
use crate::operations::admin::{Diagnosis, LeaderContact, Need, Network, has_quorum};
use crate::service::groups::catalog::Entry;
use crate::service::groups::damage::STATE_REPAIR;
use crate::service::groups::health::SLOW_TO_APPLY;
use crate::service::groups::rebuild::damage_problem;
use crate::service::groups::replicas::Started;
use crate::service::groups::{GroupError, Groups};

/// The state of a replica, as one host tells another (docs/formats/host.md).
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Condition {
    /// It is absent, or has a problem that would make a single node unready.
    Faulty = 0,
    /// It only lacks a leader.
    Leaderless = 1,
    Serving = 2,
}

impl Condition {
    pub(super) fn of(diagnosis: &Diagnosis) -> Self {
        if diagnosis.problems.iter().any(Problem::is_unready) {
            Self::Faulty
        } else if diagnosis.leader == LeaderContact::Connected {
            Self::Serving
        } else {
            Self::Leaderless
        }
    }
}

/// A local replica that has problems.
pub(super) struct Finding {
    pub(super) group: GroupId,
    pub(super) condition: Condition,
    pub(super) problems: Vec<Problem>,
    pub(super) other_voters: Vec<ReplicaId>,
}

/// One host's view of all groups. Each list is in ascending order.
#[derive(Default)]
pub(super) struct Survey {
    /// The number of groups in the cluster, and of those that should have a replica here.
    pub(super) total: usize,
    pub(super) assigned: usize,
    /// Whether the catalog lists this host and no removed one, so that the targets are final.
    pub(super) has_current_hosts: bool,
    pub(super) findings: Vec<Finding>,
    /// The groups that a starting host waits for.
    pub(super) pending: Vec<GroupId>,
    /// The groups with a voter that is not live.
    pub(super) under_replicated: Vec<GroupId>,
    /// The groups whose live voters are no quorum.
    pub(super) unavailable: Vec<GroupId>,
    /// The groups that may not serve without this host.
    pub(super) dependent: Vec<(Need, GroupId)>,
}

/// The members of group 0, as this host sees them.
struct Hosts {
    own: ReplicaId,
    /// Whether this host started with an empty directory.
    is_new: bool,
    members: Membership,
    unreachable: Vec<ReplicaId>,
    network: Network,
}

impl Hosts {
    fn is_up(&self, id: ReplicaId) -> bool {
        self.members.contains(id) && !self.unreachable.contains(&id)
    }

    /// Returns whether a starting host should wait for a group in which it does not vote yet. It
    /// waits for repairs that can finish, and not for moves that only even out the load.
    fn awaits_repair(&self, entry: &Entry) -> bool {
        let membership = &entry.membership;
        let is_up = |id| self.is_up(id);
        let is_short = membership.voters_where(is_up).len() < entry.target.len();
        if entry.target.contains(&self.own) {
            is_short && has_quorum(membership, |id| self.members.contains(id))
        } else {
            // The replicas of this host's predecessor may have gone to other hosts.
            let can_finish =
                has_quorum(membership, is_up) && entry.target.iter().copied().all(is_up);
            self.is_new && is_short && can_finish
        }
    }
}

/// Diagnoses one of [`Groups::replicas`]. Returns `None` if it is absent or starting.
pub(super) fn diagnose(
    replicas: &[(GroupId, Option<Started>)],
    group: GroupId,
    network: &Network,
) -> Option<Diagnosis> {
    let index = replicas.binary_search_by_key(&group, |(group, _)| *group).ok()?;
    Some(match replicas[index].1.as_ref()? {
        Ok(node) => node.access().diagnosis_within(network),
        Err(GroupError::Failed { reason, .. }) => {
            Diagnosis::of_stopped(format!("it could not start: {reason}"))
        }
        Err(error) => Diagnosis::of_stopped(error.to_string()),
    })
}

/// Returns whether a replica does not serve yet, but will without an operator's help.
fn is_catching_up(replica: &Diagnosis) -> bool {
    let is_lasting = |problem: &Problem| {
        problem.is_unready() && !matches!(problem.name.as_str(), "behind" | "state_incomplete")
    };
    match replica.leader {
        LeaderContact::Connected => {
            !replica.is_caught_up && !replica.problems.iter().any(is_lasting)
        }
        LeaderContact::Electing => true,
        LeaderContact::Lost => false,
    }
}

impl Survey {
    fn count_voters(
        &mut self,
        group: GroupId,
        entry: &Entry,
        hosts: &Hosts,
        local: Option<&Diagnosis>,
    ) {
        let membership = &entry.membership;
        // A replica that has just started has yet to hear from its peers.
        let informed =
            local.filter(|local| local.is_caught_up || local.leader == LeaderContact::Lost);
        // A replica with damaged parts still votes and applies.
        let faults = local.iter().flat_map(|local| &local.problems);
        let faults = faults.filter(|problem| problem.is_unready() && problem.name != STATE_REPAIR);
        let is_live = |id| {
            if id == hosts.own {
                faults.clone().all(|fault| SLOW_TO_APPLY.contains(&fault.name.as_str()))
            } else {
                hosts.is_up(id) && informed.is_none_or(|local| !local.missing.contains(&id))
            }
        };

        let is_faulty = membership.voter_index(hosts.own).is_some() && faults.clone().count() > 0;
        if is_faulty || membership.voters_where(is_live) != membership.all_voters() {
            self.under_replicated.push(group);
        }
        // Only a leader reports a change to the catalog, so the last one may be missing there.
        let lacks_later_majority = local
            .filter(|local| local.leader == LeaderContact::Lost)
            .and_then(|local| local.last_voters.as_ref())
            .is_some_and(|(epoch, voters)| {
                let live = voters.iter().filter(|id| is_live(**id)).count();
                *epoch > membership.epoch() && live * 2 <= voters.len()
            });
        if !has_quorum(membership, is_live) || lacks_later_majority {
            self.unavailable.push(group);
        }

        // An idle group learns of a dead host later than group 0 does.
        if local.is_none_or(|local| !local.is_stopped) {
            let need = Need::of(hosts.own, membership, is_live, &hosts.network);
            let need = local.map_or(need, |local| need.max(local.need));
            self.dependent.extend((need != Need::Spare).then_some((need, group)));
        }
    }

    fn check_replica(
        &mut self,
        group: GroupId,
        entry: &Entry,
        hosts: &Hosts,
        local: Option<Diagnosis>,
    ) {
        let votes = entry.membership.voter_index(hosts.own).is_some();
        if votes && local.as_ref().is_none_or(is_catching_up)
            || !votes && hosts.awaits_repair(entry)
        {
            self.pending.push(group);
        }

        // A replica that moves away stops by design, and one that moves here is behind by design.
        // Damage may keep it from moving.
        let is_damage =
            |problem: &Problem| [STATE_REPAIR, "state_damaged"].contains(&&*problem.name);
        let is_damaged = local.iter().flat_map(|local| &local.problems).any(is_damage);
        if !(entry.target.contains(&hosts.own) || votes && is_damaged) {
            return;
        }
        self.assigned += 1;
        let Some(local) = local.filter(|local| votes || local.is_stopped) else { return };

        let condition = Condition::of(&local);
        let mut problems = local.problems;
        problems.retain(|problem| !HOST_WIDE.contains(&problem.name.as_str()));
        if condition == Condition::Leaderless && local.leader == LeaderContact::Lost {
            problems.push(Problem::unready(
                "group_no_leader",
                "no contact with a leader",
                "check that its other replicas run, and that this host reaches theirs",
            ));
        }
        if !problems.is_empty() {
            let other_voters = entry.voters().into_iter().filter(|id| *id != hosts.own).collect();
            self.findings.push(Finding { group, condition, problems, other_voters });
        }
    }
}

impl Groups {
    /// Returns whether the next scan will report a stopped replica.
    #[cfg(feature = "sim")]
    pub(crate) fn has_stopped_replica(&self) -> bool {
        let mut problems = self.survey().findings.into_iter().flat_map(|finding| finding.problems);
        problems.any(|problem| problem.name == "stopped")
    }

    /// Scans all groups, without waking any.
    pub(super) fn survey(&self) -> Survey {
        let hosts = Hosts {
            own: self.host.id(),
            is_new: self.hosts.published(|published| published.status.incarnation.boot() == 1),
            members: self.hosts.membership(),
            unreachable: self.unreachable_hosts(),
            network: self.network(),
        };
        let replicas = self.replicas();
        let damaged = self.damaged_groups();
        let catalog = self.catalog();

        let mut survey = Survey {
            total: catalog.entries().len(),
            assigned: usize::from(self.main.is_some()),
            has_current_hosts: !self.log.is_enabled()
                || catalog.listed_hosts().any(|id| id == hosts.own)
                    && catalog.listed_hosts().all(|id| hosts.members.contains(id)),
            ..Survey::default()
        };
        for (group, entry) in catalog.entries() {
            let mut local = diagnose(&replicas, group, &hosts.network);
            if let Some(local) = local.as_mut().filter(|local| local.is_stopped)
                && damaged.contains(&group)
            {
                local.problems.iter_mut().for_each(|stop| *stop = damage_problem(&stop.cause));
            }

            survey.count_voters(group, entry, &hosts, local.as_ref());
            survey.check_replica(group, entry, &hosts, local);
        }
        survey
    }
}
