//! Carries out remedies.

use core::time::Duration;
use std::collections::BTreeSet;

use paxos_core::ids::{ClusterId, GroupId};

use super::commands::{Saved, members};
use super::remedies::{Remedy, awaited_member, host_to_decommission, supersede_command};
use crate::operations::admin::{ChangeRequest, DecommissionStep, Request};
use crate::service::START_EMPTY;
use crate::sim::Rng;
use crate::sim::cluster::app::Release;
use crate::sim::cluster::checks::quorums::{has_running_quorum, running_members};
use crate::sim::cluster::clients::groups_of;
use crate::sim::cluster::node::{Config, DIR, Node, Role};
use crate::sim::cluster::plan::Action;
use crate::sim::cluster::site::Site;

/// How long `recover-groups` must refuse before the operator runs `recover`, as the refusal advises.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(4);

pub(super) struct Repairs<'a> {
    site: &'a Site,
    rng: Rng,
    /// The cluster to keep, if there are several.
    chosen: Option<ClusterId>,
    /// The orders that were given. One that has had no effect is not repeated.
    orders: BTreeSet<(usize, Option<ClusterId>, Vec<ClusterId>)>,
    /// Since when `recover-groups` has advised `recover`.
    refused_since: Option<Duration>,
}

/// Returns whether every other member has trimmed the next slot that `node` needs in group 0.
fn needs_copy(node: &Node, members: &[&Node]) -> bool {
    let status = |node: &Node| node.with_host(|host| Some(host.parts.state.node()?.status()))?;
    let Some(own) = status(node) else { return false };
    let mut others = members.iter().filter(|other| **other != node);
    others.all(|other| {
        status(other).is_some_and(|other| other.replica.trimmed > own.replica.committed)
    })
}

fn lacks_state(node: &Node, members: &[&Node]) -> bool {
    let mut problems = node.health().into_iter().flat_map(|health| health.problems);
    problems.any(|problem| match problem.name.as_str() {
        "state_damaged" | "state_incomplete" => true,
        "behind" => problem.cause.contains("has applied nothing") || needs_copy(node, members),
        _ => false,
    })
}

fn has_old_state(node: &Node) -> bool {
    let mut problems = node.health().into_iter().flat_map(|health| health.problems);
    !problems.any(|problem| {
        matches!(problem.name.as_str(), "state_damaged" | "state_incomplete")
            || problem.cause.contains("has applied nothing")
    })
}

impl<'a> Repairs<'a> {
    pub(super) fn new(site: &'a Site, rng: Rng) -> Self {
        Self { site, rng, chosen: None, orders: BTreeSet::new(), refused_since: None }
    }

    /// Applies a remedy for the problem `text` of `node`. Returns false if that changed nothing.
    pub(super) async fn apply(&mut self, remedy: Remedy, node: &Node, text: &str) -> bool {
        let site = self.site;
        // Choosing a state that most voters have not outvoted must cost no write.
        let is_harmless = remedy == Remedy::KeepState
            && site.has_begun(Action::ForgottenLevel)
            && !text.contains("most voters have computed");
        if remedy.costs_writes() && !is_harmless && !self.has_cause_for(remedy) {
            return false;
        }

        match remedy {
            Remedy::Restart => self.restart(|other| other == node).await,
            Remedy::CorrectSettings => self.correct_settings().await,
            Remedy::ListMembers => {
                for member in site.wanted().into_iter().filter(|other| other.seen().is_some()) {
                    site.set_role(member, Role::Listed);
                }
                self.correct_settings().await
            }
            Remedy::RestartFounders => self.restart_founders(text).await,
            Remedy::StartEmpty => self.start_empty(),
            Remedy::Upgrade => {
                site.release.update(|release| release.max(Release::MOVES));
                self.restart(|node| node.release() != site.release.get()).await
            }
            Remedy::CorrectBuild => self.restart(|node| node.build() != site.build.get()).await,
            Remedy::GiveUpLost => self.give_up_lost(node, text).await,
            Remedy::SkipCommand => {
                (site.has_begun(Action::FaultyRelease) || self.has_cause_for(remedy))
                    && self.ask_each_group(node, Request::KeepState).await
            }
            Remedy::Rejoin => self.rejoin(|other| other == node),
            Remedy::RejoinIfOthersServe => {
                site.wanted().iter().any(|other| other.is_ready())
                    && self.rejoin(|other| other == node)
            }
            Remedy::JoinChosen => {
                node.cluster() != self.choose() && self.rejoin(|other| other == node)
            }
            Remedy::AbandonOthers => {
                let chosen = self.choose();
                self.rejoin(|other| other.cluster().is_some() && other.cluster() != chosen)
            }
            Remedy::Supersede => self.supersede(node, text).await,
            Remedy::RemoveMissing => self.remove_missing(node).await,
            Remedy::Decommission => self.decommission(text).await,
            Remedy::RepeatRestore => self.restore(node).await,
            Remedy::RepeatRecovery => self.recover(node, &[]).await,
            Remedy::Recover => self.recover_cluster(node).await,
            Remedy::RecoverGroups => self.recover_groups(node).await,
            Remedy::StartOver => {
                // A restore makes its host the first replica, and that shows the progress.
                let shows_progress = |other: &&Node| {
                    other.health().is_some_and(|health| {
                        health.problems.iter().any(|problem| {
                            problem.name == "restoring"
                                && !problem.remedy.contains("paxosctl restore")
                        })
                    })
                };
                !running_members(site, node).iter().any(shows_progress) && self.start_over().await
            }
            Remedy::ReplaceIfNoneCurrent => self.replace_if_none_current(node).await,
            Remedy::MakeSnapshot => self.ask_each_group(node, Request::Snapshot).await,
            Remedy::ClearAlarm => site.ask(node, Request::ClearAlarm).await.is_ok(),
            Remedy::KeepState => self.ask_each_group(node, Request::KeepState).await,
            Remedy::AcceptReplay => {
                let config = Config { accepts_changed_replay: true, ..site.config() };
                self.restart_with(node, config).await
            }
        }
    }

    /// Without this condition, a recovery would hide that the library has lost a quorum by itself.
    fn has_cause_for(&self, remedy: Remedy) -> bool {
        // If every listed node has started empty again, they may have founded a second cluster.
        let are_all_wiped =
            self.site.listed().iter().all(|node| node.moved_away.borrow().is_some());
        (are_all_wiped && matches!(remedy, Remedy::Supersede | Remedy::AbandonOthers))
            || self.site.begun.borrow().iter().any(|step| step.may_cost_writes())
    }

    async fn correct_settings(&self) -> bool {
        let right = self.site.config();
        self.restart(|node| {
            let config = node.config.borrow();
            config.peers != right.peers
                || config.has_new_secret != right.has_new_secret
                || config.is_observer
        })
        .await
    }

    /// Restarts the nodes that `text` names, unless the member that contacted them still runs.
    async fn restart_founders(&self, text: &str) -> bool {
        let is_running_contact = |other: &Node| {
            other.seen().is_some() && text.contains(&format!("it from {}.", other.address()))
        };
        !self.site.wanted().into_iter().any(is_running_contact)
            && self.restart(|other| text.contains(&format!("restart {} ", other.address()))).await
    }

    fn start_empty(&self) -> bool {
        let mut nodes = self.site.wanted();
        nodes.retain(|node| node.health().is_some() && node.cluster().is_none());
        for node in &nodes {
            node.machine.disk().make_dirs(format!("{DIR}/{START_EMPTY}"));
        }
        !nodes.is_empty()
    }

    async fn ask_each_group(&self, node: &Node, request: Request) -> bool {
        let mut has_succeeded = false;
        let groups: BTreeSet<_> =
            groups_of(self.site, node).into_iter().chain([GroupId::default()]).collect();
        for group in groups {
            let request = Request::InGroup { group, request: Box::new(request.clone()) };
            has_succeeded |= self.site.ask(node, request).await.is_ok();
        }
        has_succeeded
    }

    async fn restart_with(&self, node: &Node, config: Config) -> bool {
        self.site.stop(node).await;
        self.site.start_with(node, config);
        true
    }

    async fn restart(&self, matches: impl Fn(&Node) -> bool) -> bool {
        let mut nodes = self.site.wanted();
        nodes.retain(|node| matches(node));
        for node in &nodes {
            self.site.stop(node).await;
            self.site.start(node);
        }
        !nodes.is_empty()
    }

    fn rejoin(&self, matches: impl Fn(&Node) -> bool) -> bool {
        let mut nodes = self.site.wanted();
        nodes.retain(|node| matches(node));
        for node in &nodes {
            self.site.start_empty(node);
        }
        !nodes.is_empty()
    }

    /// Picks any cluster, because each choice must work, and keeps to it while it runs.
    fn choose(&mut self) -> Option<ClusterId> {
        let running: Vec<_> =
            self.site.shuffled(&mut self.rng).into_iter().filter_map(Node::cluster).collect();
        self.chosen =
            self.chosen.filter(|chosen| running.contains(chosen)).or(running.first().copied());
        self.chosen
    }

    async fn supersede(&mut self, node: &Node, text: &str) -> bool {
        let Some(clusters) = supersede_command(text) else { return false };
        node.cluster() == self.choose()
            && self.orders.insert((node.index, node.cluster(), clusters.clone()))
            && self.site.supersede(node, clusters).await
    }

    /// Removes a member whose directory is gone, unless a node at its address is to take its place.
    async fn remove_missing(&mut self, node: &Node) -> bool {
        let Some(report) =
            members(node).await.filter(|report| report.leader == Some(report.replica))
        else {
            return false;
        };
        let running: Vec<_> =
            running_members(self.site, node).into_iter().filter_map(Node::id).collect();

        for member in report.observers.iter().chain(&report.voters) {
            let has_successor = self.site.wanted().iter().any(|other| {
                member.addresses.contains(&other.address()) && other.cluster() != node.cluster()
            });
            if !running.contains(&member.id)
                && !has_successor
                && self.site.change(node, ChangeRequest::Remove { id: member.id }).await
            {
                return true;
            }
        }
        false
    }

    async fn give_up_lost(&self, node: &Node, text: &str) -> bool {
        let members = running_members(self.site, node);
        let is_lost = |id: &_| members.iter().all(|member| member.id() != Some(*id));
        let Some(id) = awaited_member(text).filter(is_lost) else { return false };

        self.site.change(node, ChangeRequest::Remove { id }).await
            || self.ask_each_group(node, Request::KeepState).await
    }

    async fn decommission(&mut self, text: &str) -> bool {
        if text.contains("add a host at a new address") {
            let added = self.site.provision(Role::Unlisted);
            return added.inspect(|node| self.site.start(node)).is_some();
        }

        let hosts = Vec::from_iter(host_to_decommission(text));
        let request = Request::Decommission { hosts, step: DecommissionStep::Start };
        self.site.ask(self.site.contact(&mut self.rng), request).await.is_ok()
    }

    /// Restores the newest backup that still exists, or else starts without one.
    async fn restore(&mut self, node: &Node) -> bool {
        let site = self.site;
        let mut backups: Vec<Saved> = site.scheduled();
        backups.extend(site.backups.borrow().iter().filter(|saved| saved.disk.is_some()).cloned());

        if let Some(saved) = backups.last() {
            // A failure shows when the node starts.
            let _restored = site.restore(node, saved).await;
        } else {
            node.machine.disk().remove_tree(format!("{DIR}/pending/restore-ordered"));
            node.data.borrow_mut().has_unfinished_restore = false;
        }
        site.start(node);
        true
    }

    async fn start_over(&mut self) -> bool {
        let site = self.site;
        site.wanted().into_iter().for_each(|node| site.move_directory_away(node));
        self.restore(site.listed()[0]).await;
        site.wanted().into_iter().for_each(|node| site.start(node));
        true
    }

    async fn replace_if_none_current(&mut self, node: &Node) -> bool {
        let mut members = running_members(self.site, node);
        if !members.iter().all(|member| lacks_state(member, &members)) {
            return false;
        }

        let Some(index) = members.iter().position(|member| has_old_state(member)) else {
            return self.start_over().await;
        };
        let survivor = members.remove(index);
        self.recover(survivor, &members).await
    }

    /// Recovers the lost groups, or the whole cluster if that command keeps advising it.
    async fn recover_groups(&mut self, node: &Node) -> bool {
        let reports = self.site.recover_groups(node).await;
        let mut errors = reports.iter().filter_map(|report| report.error.as_deref());
        let is_refused = errors.any(|error| error.contains("use `paxosctl recover`"));

        let now = self.site.now();
        self.refused_since = is_refused.then(|| self.refused_since.unwrap_or(now));
        if self.refused_since.is_none_or(|since| now < since + REFUSAL_PATIENCE) {
            return reports.iter().any(|report| report.successor.is_some());
        }

        self.refused_since = None;
        match running_members(self.site, node).split_first() {
            Some((first, others)) => self.recover(first, others).await,
            None => false,
        }
    }

    /// Recovers a cluster, unless it has the quorum with which it must serve as it is.
    async fn recover_cluster(&mut self, node: &Node) -> bool {
        if has_running_quorum(self.site, node) {
            return false;
        }
        match running_members(self.site, node).split_first() {
            Some((first, others)) => self.recover(first, others).await,
            None => {
                self.site.wanted().iter().all(|other| other.seen().is_none())
                    && self.start_over().await
            }
        }
    }

    async fn recover(&mut self, node: &Node, others: &[&Node]) -> bool {
        let site = self.site;
        for survivor in others.iter().chain([&node]) {
            site.stop(survivor).await;
        }

        match site.recover(node, others).await {
            Err(error) if error.contains("backup") => return self.start_over().await,
            Err(_) => others.iter().for_each(|other| site.start(other)),
            Ok(()) => others.iter().for_each(|other| site.start_empty(other)),
        }
        site.start(node);
        true
    }
}
