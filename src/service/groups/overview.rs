//! What a host contributes about its groups to a survey of the cluster.

use paxos_core::ids::GroupId;
use paxos_core::membership::Membership;

use crate::operations::admin::TroubledGroup;
use crate::runtime::status::Leadership;
use crate::service::groups::Groups;
use crate::service::groups::survey::Condition;
use crate::service::protocol::own_report::TROUBLED_GROUPS_MAX;

impl Groups {
    /// Returns the number of this host's replicas beside group 0, and of those that lead.
    pub(crate) fn share(&self) -> (usize, usize) {
        let mut started = self.host.nodes();
        started.retain(|(identity, _)| identity.group != GroupId::default());

        let leaders =
            started.iter().filter(|(_, node)| matches!(node.leadership(), Leadership::Leads(_)));
        (started.len(), leaders.count())
    }

    /// Visits the membership that the catalog has for each group beside group 0.
    pub(crate) fn for_each_membership(&self, mut visit: impl FnMut(&Membership)) {
        self.catalog().entries().for_each(|(_, entry)| visit(&entry.membership));
    }

    /// Returns the first groups that need attention, the worst first. A group may be listed again
    /// for a lesser problem.
    pub(crate) fn troubled_groups(&self) -> Vec<TroubledGroup> {
        let survey = self.survey();
        let unavailable =
            survey.unavailable.iter().map(|group| (*group, true, "groups_unavailable"));
        let faulty = survey.findings.iter().filter(|found| found.condition != Condition::Serving);
        let faulty = faulty.filter_map(|found| {
            let problem = found.problems.iter().min_by_key(|problem| problem.severity)?;
            Some((found.group, false, problem.name.as_str()))
        });
        let short =
            survey.under_replicated.iter().map(|group| (*group, false, "groups_under_replicated"));

        let catalog = self.catalog();
        let describe = |(group, is_unavailable, problem): (GroupId, bool, &str)| {
            let placement = catalog.entry(group).ok()?.placement(group);
            Some(TroubledGroup {
                group,
                kind: placement.kind,
                voters: placement.voters,
                is_unavailable,
                problem: problem.to_owned(),
            })
        };
        let all = unavailable.chain(faulty).chain(short);
        all.filter_map(describe).take(TROUBLED_GROUPS_MAX).collect()
    }
}
