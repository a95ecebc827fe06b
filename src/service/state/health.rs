//! The health of a node, for probes.

use core::fmt;
use core::time::Duration;

use tokio::time::Instant;

use crate::base::problem::Problem;
use crate::operations::admin::{Diagnosis, HealthReport};
use crate::service::error::ServiceError;
use crate::service::state::{POLL_PAUSE, Phase, State};

/// How long a refusal must last before `ready` fails, since a member may just have been rolled back.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);

/// Whether a node can serve requests. [`fmt::Display`] gives a line for the body of a probe.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Health {
    /// The node is not a member yet. Holds what it is waiting for.
    Waiting(String),
    /// The node knows no leader, so commands and linearizable reads wait.
    NoLeader,
    /// The node has started or joined, and is still fetching the log or awaiting its promotion.
    CatchingUp,
    /// The node serves requests.
    Ready,
    /// The node is shutting down.
    Stopping,
    /// The node has stopped permanently. Holds the reason.
    Stopped(String),
    /// The node runs, but has a problem that makes it unready. Holds the first such problem.
    Unready(Problem),
}

impl Health {
    /// Returns whether to send requests to this node. Use it for a readiness probe.
    pub fn is_ready(&self) -> bool {
        *self == Self::Ready
    }

    /// Returns whether the node is still running. Use it for a liveness probe: it stays true
    /// without a quorum, which a restart would not bring back.
    pub fn is_live(&self) -> bool {
        !matches!(self, Self::Stopped(_))
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(reason) => write!(f, "waiting: {reason}"),
            Self::NoLeader => f.write_str("no leader: check that a majority is up and connected"),
            Self::CatchingUp => f.write_str("catching up"),
            Self::Unready(problem) => write!(f, "not ready: {problem}"),
            Self::Ready => f.write_str("ready"),
            Self::Stopping => f.write_str("stopping"),
            Self::Stopped(reason) => write!(f, "stopped: {reason}"),
        }
    }
}

impl State {
    /// Waits until the service is ready. Fails if it stops first, or if no voter can repair its
    /// changed replay. Cancel safe.
    pub(crate) async fn ready(&self) -> Result<(), ServiceError> {
        let mut phase = self.phase.subscribe();
        let mut refused_since = None;
        while !self.health().is_ready() {
            let refusal = self.node().and_then(|node| node.access().refused_release());
            refused_since = refusal.as_ref().map(|_| refused_since.unwrap_or_else(Instant::now));
            if let Some((problem, since)) = refusal.zip(refused_since)
                && since.elapsed() >= REFUSAL_GRACE
            {
                return Err(ServiceError::ChangedReplay(problem.to_string()));
            }

            tokio::select! {
                error = self.stopped() => return Err(error),
                () = self.home.sleep(POLL_PAUSE) => {}
                _ = phase.changed() => {}
            }
        }
        Ok(())
    }

    pub(crate) fn health(&self) -> Health {
        let phase = self.phase.borrow().clone();
        match phase {
            Phase::Stopped(error) => return Health::Stopped(error.to_string()),
            _ if *self.closing.borrow() => return Health::Stopping,
            Phase::Waiting(reason) => return Health::Waiting(reason.text),
            Phase::CatchingUp | Phase::Restoring | Phase::Serving => {}
        }

        let problems = self.report_in(&phase).problems;
        let Some(problem) = problems.into_iter().find(Problem::is_unready) else {
            return Health::Ready;
        };
        let is_starting = !matches!(phase, Phase::Serving);
        match problem.name.as_str() {
            "stopping" => Health::Stopping,
            "no_leader" => Health::NoLeader,
            "catching_up" => Health::CatchingUp,
            // Both are normal while a long log or a large snapshot arrives.
            "behind" | "apply_stuck" if is_starting => Health::CatchingUp,
            _ => Health::Unready(problem),
        }
    }

    pub(crate) fn report(&self) -> HealthReport {
        let phase = self.phase.borrow().clone();
        let mut report = self.report_in(&phase);
        if let Some((need, groups)) = self.groups.get().and_then(|groups| groups.dependent_groups())
        {
            report.add_need(need, &groups);
        }
        if let Some(problem) = self.stall().filter(|_| matches!(phase, Phase::Serving)) {
            report.live = false;
            report.ready = false;
            report.problems.insert(0, problem);
        }
        report
    }

    /// Reports a replica that has stalled for longer than `livez_stall`.
    fn stall(&self) -> Option<Problem> {
        let groups = self.groups.get()?;
        let limit = groups.settings.livez_stall?;
        let (identity, _) = groups.host.nodes().into_iter().find(|(_, access)| {
            access.stop_reason().is_none()
                && access.published(|published| published.progress.stall > Some(limit))
        })?;

        let cause = format!(
            "a call of the state machine of {} has exceeded `livez_stall`, while another replica \
             has progressed",
            identity.group
        );
        Some(Problem::unready("stalled", cause, "restart this node"))
    }

    fn slow_lookups(&self) -> Option<Problem> {
        let (name, delay) = self.endpoint.slowest_lookup()?;
        let cause = format!("a DNS lookup of {name:?} has taken {} s", delay.as_secs());
        let remedy =
            "check this machine's name servers; until then, a changed address is found late";
        Some(Problem::warning("slow_lookups", cause, remedy))
    }

    /// Returns the report, except for whether a host's groups need it, which takes a scan of them.
    fn report_in(&self, phase: &Phase) -> HealthReport {
        let mut report = HealthReport::new(self.format.get().map(|format| format.replica));
        let mut problems = self.problems.list();
        problems.extend(self.slow_lookups());
        if *self.closing.borrow() {
            let stopping = Problem::stopping();
            problems.retain(|problem| *problem != stopping);
            problems.insert(0, stopping);
        }

        match phase {
            Phase::Stopped(error) => {
                report.live = false;
                report.add(Diagnosis::of_stopped(error.to_string()).problems);
            }
            Phase::Waiting(reason) => {
                let remedy = match reason.name {
                    "conflict" | "no_majority" | "old_voter_silent" | "other_data"
                    | "superseded" => "choose from the steps above; no timeout ends this wait",
                    _ => "if it lasts, check the settings and the peers' logs",
                };
                report.waiting = Some(reason.name.to_owned());
                report.add([Problem::unready(
                    "waiting",
                    format!("waiting: {}", reason.text),
                    remedy,
                )]);
                report.add(problems);
            }
            Phase::CatchingUp | Phase::Restoring | Phase::Serving => {
                let node = self.node().expect("the replica runs in these phases");
                let network = self.groups.get().map_or_default(|groups| groups.network());
                let mut diagnosis = node.access().diagnosis_within(&network);
                let group_problems = self.groups.get().map_or_default(|groups| groups.problems());
                let is_explained = group_problems.iter().any(Problem::is_unready);
                diagnosis.is_caught_up &= matches!(phase, Phase::Serving) || is_explained;
                diagnosis.problems.splice(..0, problems);

                report = HealthReport::of(node.identity.replica, diagnosis);
                report.add(group_problems);
            }
        }
        report
    }
}
