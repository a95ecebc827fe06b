//! The answer to a health request.

use paxos_core::ids::ReplicaId;
use serde::{Deserialize, Serialize};

use crate::base::problem::Problem;
use crate::operations::admin::diagnosis::{Diagnosis, LeaderContact};
use crate::operations::admin::need::Need;
use crate::operations::admin::plain;

/// A node's verdict on itself, with all causes and remedies.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each a field in JSON")]
pub struct HealthReport {
    /// The node's id, once it is a member.
    #[serde(with = "plain")]
    pub replica: Option<ReplicaId>,
    /// Whether it serves requests: no problem makes it unready.
    pub ready: bool,
    /// Whether it has not stopped, nor stalled for longer than the setting `livez_stall`.
    pub live: bool,
    /// Its problems. Those that make it unready come first.
    pub problems: Vec<Problem>,
    /// Whether every group that it votes in has another voter with links to a quorum of others that
    /// have stored the log, and one that is ready if this node is. A crash within the last
    /// election timeout may not be known yet.
    pub can_stop: bool,
    /// The reason why it should not be stopped now.
    pub needed_because: Option<String>,
    /// Whether the only reason is that the other voters, although they vote, are not ready.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_last_ready: bool,
    /// With `can_stop`, what the node had to assume because it cannot know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_assumes: Option<String>,
    /// With the problem `waiting`, a stable name for its cause, such as `no_majority`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
}

impl HealthReport {
    /// Returns the report of a node without problems.
    pub(crate) fn new(replica: Option<ReplicaId>) -> Self {
        Self {
            replica,
            ready: true,
            live: true,
            problems: Vec::new(),
            can_stop: true,
            needed_because: None,
            is_last_ready: false,
            stop_assumes: None,
            waiting: None,
        }
    }

    /// Returns the report of a node that runs one replica.
    pub(crate) fn of(replica: ReplicaId, diagnosis: Diagnosis) -> Self {
        let mut report = Self { live: !diagnosis.is_stopped, ..Self::new(Some(replica)) };
        report.add(diagnosis.problems);
        if report.live && diagnosis.leader != LeaderContact::Connected {
            report.add([no_leader(diagnosis.hears_quorum)]);
        } else if report.ready && !diagnosis.is_caught_up {
            report.add([catching_up(diagnosis.catch_up_progress.as_deref())]);
        }

        if !diagnosis.missing.is_empty() {
            let missing: Vec<_> = diagnosis.missing.iter().map(ToString::to_string).collect();
            let remedy = if diagnosis.are_missing_on_their_way {
                "keep all members running: these are catching up, or being replaced. If it lasts, see \
                 `paxosctl health --cluster`"
            } else if diagnosis.leader == LeaderContact::Connected {
                "unless it is restarting, start each or repair its link. If it is gone for good, \
                 replace or remove it"
            } else {
                "start each or repair its link. No member can be replaced without a leader"
            };
            report.add([Problem::warning(
                "members_missing",
                format!("unreachable or behind: {}", missing.join(", ")),
                remedy,
            )]);
        }
        report.add_need(diagnosis.need, "the cluster");
        if report.live && diagnosis.leader != LeaderContact::Connected {
            report.forbid_stop(
                "it knows no leader, and cannot tell whether an election needs it".to_owned(),
            );
        }
        report
    }

    pub(crate) fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        self.problems.extend(problems);
        self.problems.sort_by_key(|problem| problem.severity);
        self.ready = !self.problems.iter().any(Problem::is_unready);
    }

    pub(crate) fn add_need(&mut self, need: Need, groups: &str) {
        match need {
            Need::SpareIfLinked => {
                let assumption = "the other voters reach each other and one of them is ready, \
                                  which this node cannot see";
                self.stop_assumes = self.can_stop.then(|| assumption.to_owned());
            }
            Need::ForAnswers if self.can_stop => {
                self.forbid_stop(format!(
                    "{groups} would have a quorum, but no voter that is ready to answer"
                ));
                self.is_last_ready = true;
            }
            Need::Unknown => self.forbid_stop(format!(
                "{groups} would have no quorum among the voters that this node reaches, and it \
                 cannot tell the state of the others"
            )),
            Need::ForLinks => self.forbid_stop(format!(
                "{groups} would have no quorum, because links between the other voters are broken; \
                 `paxosctl status` names them"
            )),
            Need::ForQuorum => {
                self.forbid_stop(format!("{groups} would have no quorum of live voters"));
            }
            Need::Spare | Need::ForAnswers => {}
        }
    }

    fn forbid_stop(&mut self, reason: String) {
        if core::mem::take(&mut self.is_last_ready) {
            self.needed_because = None;
        }
        self.can_stop = false;
        self.stop_assumes = None;
        self.needed_because.get_or_insert(reason);
    }
}

fn no_leader(hears_quorum: bool) -> Problem {
    if hears_quorum {
        return Problem::unready(
            "no_leader",
            "this node has no contact with a leader, although a majority answers",
            "keep all members running. If it lasts, their health names a slow disk or link",
        );
    }

    Problem::unready(
        "no_leader",
        "this node has no contact with a leader",
        "check that a majority is up and connected. If it is gone for good, see `paxosctl recover`",
    )
}

fn catching_up(progress: Option<&str>) -> Problem {
    let Some(progress) = progress else {
        return Problem::unready(
            "catching_up",
            "this node has the log, and awaits its promotion or the leader's confirmation of its state",
            "keep the other members running. If it lasts, see the leader's health",
        );
    };

    Problem::unready(
        "catching_up",
        format!("this node is fetching or replaying the log: {progress}"),
        "keep the other members running. If it makes no progress, check this node's links",
    )
}
