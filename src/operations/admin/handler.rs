//! Executes admin requests, with the semantics of the matching [`crate::Node`] methods.

use core::convert::identity;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, ReplicaId, Slot, Time};
use paxos_core::membership::Change;
use paxos_core::value::Level;
use tokio::sync::watch;

use crate::base::problem::Problems;
use crate::low_level::host::Host;
use crate::low_level::node::control::{self, reconfigure, transfer};
use crate::low_level::node::{Node, NodeIdentity};
use crate::operations::admin::alarm;
use crate::operations::admin::change::ChangeRequest;
use crate::operations::admin::cluster::ClusterReport;
use crate::operations::admin::copies;
use crate::operations::admin::diagnosis::Diagnosis;
use crate::operations::admin::dispute;
use crate::operations::admin::export::ExportStream;
use crate::operations::admin::groups::{
    DecommissionReport, DecommissionStep, DrainReport, GroupsReport, MoveReport, RetireReport,
};
use crate::operations::admin::health::HealthReport;
use crate::operations::admin::prometheus;
use crate::operations::admin::report::{
    ChangeReport, ExportReport, LeadershipReport, MembersReport, RaiseReport, SnapshotReport,
    StatusReport, TransferReport, TransportReport, TrimReport,
};
use crate::operations::admin::trial;
use crate::operations::admin::wire::{Answer, Fault, FaultCode, Request};
use crate::operations::backup::live::{self, Barrier};
use crate::operations::backup::{BackupError, Progress};
use crate::runtime::shared::Shared;
use crate::runtime::status::{Changed, Leadership};
use crate::types::error::{
    ClientError, MakeSnapshotError, RaiseError, ReconfigureError, Rejection, TransferError,
    TrimLogError,
};
use crate::types::machine::StateMachine;
use crate::types::metrics::sources::Sources;

/// A type-erased call that raises the level, so that [`Handler`] is not generic over the state
/// machine.
type Raise = Box<dyn Fn(u32) -> BoxFuture<'static, Result<Level, RaiseError>> + Send + Sync>;

/// What an endpoint serves: a node, or a service whose node may not exist yet.
pub(crate) trait Target: Send + Sync {
    /// Returns the handler of the node, or the reason why there is none.
    fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault>;
    fn health_report(&self) -> HealthReport;
    fn metrics(&self) -> String;
    fn metric_sources(&self) -> &Sources;
    fn problems(&self) -> &Problems;
    /// Asks all members for their reports. A node of the low-level API cannot.
    fn survey(self: Arc<Self>) -> BoxFuture<'static, Option<ClusterReport>> {
        async { None }.boxed()
    }
    fn has_console(&self) -> bool {
        false
    }
    /// Executes a request that reports its progress.
    fn run_long(
        self: Arc<Self>,
        request: Request,
        progress: Progress,
    ) -> BoxFuture<'static, Answer>;
}

/// Carries out changes and transfers on whichever node is the leader. Errors are messages.
pub(crate) trait Forward: Send + Sync {
    fn reconfigure(&self, change: Change) -> BoxFuture<'_, Result<Changed, String>>;
    fn transfer(&self, to: Option<ReplicaId>) -> BoxFuture<'_, Result<Ballot, String>>;
    fn decommission(
        &self,
        hosts: Vec<ReplicaId>,
        step: DecommissionStep,
    ) -> BoxFuture<'_, Result<DecommissionReport, String>>;
    /// Returns what each of the node's links runs on.
    fn links(&self) -> Vec<TransportReport>;
    /// See [`StatusReport::build`].
    fn build(&self) -> Option<String>;
    /// Returns the other groups, if the node is group 0 of a host.
    fn groups(&self) -> Option<Arc<dyn GroupAdmin>>;
}

/// The groups of a host.
pub(crate) trait GroupAdmin: Send + Sync {
    fn host(&self) -> &Host;
    fn has_only_main_group(&self) -> bool;
    fn report(&self) -> GroupsReport;
    fn handler(self: Arc<Self>, group: GroupId) -> BoxFuture<'static, Result<Handler, Fault>>;
    /// Takes the first host out of a group's voters, adds the second, or both.
    fn move_replica(
        self: Arc<Self>,
        group: GroupId,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    ) -> BoxFuture<'static, Result<MoveReport, Fault>>;
    fn retire(self: Arc<Self>, group: GroupId) -> BoxFuture<'static, Result<RetireReport, Fault>>;
}

/// The outcome of [`Handler::route`].
pub(crate) enum Routed {
    Answered(Answer),
    /// The request is for this node, or for the node of that other handler.
    Node(Request, Option<Handler>),
}

/// The request handler for one node.
pub(crate) struct Handler {
    identity: NodeIdentity,
    shared: Arc<Shared>,
    raise: Raise,
    barrier: Barrier,
    forward: Option<Box<dyn Forward>>,
}

impl Target for Handler {
    fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault> {
        Ok(self)
    }

    fn health_report(&self) -> HealthReport {
        HealthReport::of(self.identity.replica, Diagnosis::of(&self.shared))
    }

    fn metric_sources(&self) -> &Sources {
        &self.shared.metric_sources
    }

    fn problems(&self) -> &Problems {
        &self.shared.problems
    }

    fn metrics(&self) -> String {
        prometheus::node_page(self.identity, &self.shared).to_string()
    }

    fn run_long(self: Arc<Self>, request: Request, _: Progress) -> BoxFuture<'static, Answer> {
        async move { self.answer(request).await }.boxed()
    }
}

impl Handler {
    pub(crate) fn new<M: StateMachine>(node: &Node<M>, forward: Option<Box<dyn Forward>>) -> Self {
        let client = node.client();
        let raise = move |level| {
            let client = client.clone();
            async move { client.raise(level).await }.boxed()
        };
        Self {
            identity: node.identity,
            shared: node.shared(),
            raise: Box::new(raise),
            barrier: node.export_barrier(),
            forward,
        }
    }

    fn groups(&self) -> Option<Arc<dyn GroupAdmin>> {
        self.forward.as_ref()?.groups()
    }

    /// Finds the node that a request is for, or answers it if it is for a whole host.
    pub(crate) async fn route(&self, request: Request) -> Routed {
        Routed::Answered(match (request, self.groups()) {
            (Request::InGroup { group, request }, Some(groups)) if *request == Request::Retire => {
                groups.retire(group).await.map_or_else(Answer::Error, Answer::Retired)
            }
            (Request::Retire, Some(_)) => error_answer(false, &"name the group to retire"),
            (Request::InGroup { group, request }, _) if group == self.identity.group => {
                return Routed::Node(*request, None);
            }
            (Request::InGroup { group, request }, Some(groups)) => {
                if let Request::Change(change) = *request {
                    change_group(groups, group, change).await
                } else {
                    match groups.handler(group).await {
                        Ok(handler) => return Routed::Node(*request, Some(handler)),
                        Err(fault) => Answer::Error(fault),
                    }
                }
            }
            (Request::InGroup { group, .. }, None) => {
                let reason = format!("this node runs {}, not {group}", self.identity.group);
                Answer::Error(Fault { code: FaultCode::NoReplica, reason })
            }
            (Request::Groups, Some(groups)) => Answer::Groups(groups.report()),
            (Request::Drain, Some(groups)) => self.drain(groups.host(), true).await,
            (Request::Undrain, Some(groups)) => self.drain(groups.host(), false).await,
            (Request::Decommission { hosts, step }, Some(_)) => {
                let forward = self.forward.as_ref().expect("it has supplied the groups");
                let report = forward.decommission(hosts, step).await;
                report.map_or_else(|why| error_answer(false, &why), Answer::Decommissioning)
            }
            (Request::ClearAlarm, Some(groups)) => {
                let started = groups.host().started().into_iter();
                alarm::clear(self.identity.replica, started.map(|(_, shared)| shared).collect())
                    .await
            }
            (Request::AllowCopy, Some(groups)) => {
                let started = groups.host().started().into_iter();
                copies::allow(self.identity.replica, started.map(|(_, shared)| shared).collect())
            }
            (
                Request::Export { .. }
                | Request::ExportStream
                | Request::ExportAsIs
                | Request::ExportCurrent,
                Some(groups),
            ) if !groups.has_only_main_group() => error_answer(
                false,
                &"a file holds one group, and this cluster has several: use `paxosctl backup`, \
                      or name one with --group",
            ),
            (request, _) => return Routed::Node(request, None),
        })
    }

    async fn drain(&self, host: &Host, draining: bool) -> Answer {
        let started = self.now();
        let still_leads = if draining {
            host.drain().await
        } else {
            host.undrain();
            Vec::new()
        };
        let took = self.now().since(started);
        Answer::Drained(DrainReport { replica: host.id(), draining, still_leads, took })
    }

    /// Subscribes to leadership changes.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.watch_leadership()
    }

    /// Waits until the node has stopped, and returns the error to report. Cancel safe.
    pub(crate) async fn stopped(&self) -> Fault {
        let mut stopped = self.shared.watch_stop();
        let reason = stopped.wait_for(Option::is_some).await;
        let reason = reason.ok().and_then(|reason| reason.as_ref().map(ToString::to_string));
        let reason = reason.unwrap_or_else(|| "the node is gone".to_owned());
        Fault { code: FaultCode::Stopped, reason }
    }

    pub(crate) fn report(&self, leadership: Leadership) -> Answer {
        Answer::Leadership(LeadershipReport::of(self.identity.replica, leadership))
    }

    /// Executes a request. For [`Request::Watch`], returns only the current leader.
    ///
    /// Dropping the future does not cancel the operation.
    pub(crate) async fn answer(&self, request: Request) -> Answer {
        match request {
            Request::Status => Answer::Status(Box::new(self.status())),
            Request::Members => {
                let status = self.shared.status();
                let membership = self.shared.membership();
                let memberships = self.shared.memberships();
                let report = MembersReport::of(self.identity, &status, &membership, &memberships);
                Answer::Members(Box::new(report))
            }
            Request::Health => Answer::Health(self.health_report()),
            Request::Metrics => Answer::Metrics(self.metrics()),
            Request::Watch => self.report(self.shared.leadership()),
            Request::Transfer { to } => self.transfer(to).await,
            Request::Snapshot => self.snapshot().await,
            Request::Trim { through } => self.trim(through).await,
            Request::ClearAlarm => {
                alarm::clear(self.identity.replica, vec![Arc::clone(&self.shared)]).await
            }
            Request::KeepState => dispute::keep_state(self.identity.replica, &self.shared).await,
            Request::AllowCopy => {
                copies::allow(self.identity.replica, vec![Arc::clone(&self.shared)])
            }
            Request::Export { file } => self.export(&file).await,
            Request::ExportStream
            | Request::ExportAsIs
            | Request::ExportCurrent
            | Request::TryMigrations => error_answer(false, &"this request needs a connection"),
            Request::Change(change) => self.change(change).await,
            Request::Raise { level } => self.raise(level).await,
            Request::Groups
            | Request::Survey
            | Request::Backup { .. }
            | Request::RecoverGroups(_)
            | Request::Supersede { .. }
            | Request::Decommission { .. }
            | Request::Drain
            | Request::Undrain
            | Request::Retire
            | Request::InGroup { .. } => {
                let verb = request.verb();
                error_answer(
                    false,
                    &format!(
                        "{verb} applies to a whole host, not to one group or to a node of the low-level API"
                    ),
                )
            }
        }
    }

    pub(crate) fn status(&self) -> StatusReport {
        let status = self.shared.status();
        let membership = self.shared.membership();
        let at = self.shared.published_at();
        let slow_write = self.shared.published(|published| published.progress.slowness.write);
        StatusReport {
            slow_write,
            build: self.forward.as_ref().and_then(|forward| forward.build()),
            links: self.forward.as_ref().map_or_default(|forward| forward.links()),
            forwards: self.forward.is_some(),
            ..StatusReport::of(self.identity, &status, &membership, at, self.now())
        }
    }

    fn now(&self) -> Time {
        self.shared.clock.now()
    }

    async fn change(&self, change: ChangeRequest) -> Answer {
        let started = self.now();
        let failed = |reason| Answer::Error(Fault { code: FaultCode::Failed, reason });
        let change = match change.change(&self.shared.membership()) {
            Ok(change) => change,
            Err(reason) => return failed(reason),
        };
        let changed = match &self.forward {
            Some(forward) => forward.reconfigure(change).await.map_err(failed),
            None => reconfigure(&self.shared, change)
                .await
                .map_err(|error| error_answer(error == ReconfigureError::Stopped, &error)),
        };

        changed.map_or_else(identity, |Changed { epoch, from }| {
            Answer::Changed(ChangeReport { epoch, from, took: self.now().since(started) })
        })
    }

    async fn raise(&self, level: u32) -> Answer {
        let started = self.now();
        match (self.raise)(level).await {
            Ok(level) => {
                let took = self.now().since(started);
                Answer::Raised(RaiseReport { level: level.into(), took })
            }
            Err(error) => {
                let stopped = RaiseError::Client(ClientError::Rejected(Rejection::Stopped));
                error_answer(error == stopped, &error)
            }
        }
    }

    /// Answers [`Request::TryMigrations`]. Dropping the future ends the trial.
    pub(crate) async fn try_migrations(&self, progress: Progress) -> Answer {
        let failed = |error| error_answer(false, &format!("cannot try the migrations: {error}"));
        tokio::select! {
            biased;
            fault = self.stopped() => Answer::Error(fault),
            report = trial::run(&self.shared, progress) => {
                report.map_or_else(failed, Answer::MigrationsTried)
            }
        }
    }

    async fn transfer(&self, to: Option<ReplicaId>) -> Answer {
        let started = self.now();
        let transferred = match &self.forward {
            Some(forward) => forward.transfer(to).await.map_err(|why| error_answer(false, &why)),
            None => transfer(&self.shared, to)
                .await
                .map_err(|error| error_answer(error == TransferError::Stopped, &error)),
        };

        transferred.map_or_else(identity, |ballot| {
            let took = self.now().since(started);
            Answer::Transferred(TransferReport { leader: ballot.leader(), ballot, took })
        })
    }

    async fn snapshot(&self) -> Answer {
        let started = self.now();
        match control::make_snapshot(&self.shared).await {
            Ok(info) => {
                let took = self.now().since(started);
                Answer::Snapshot(SnapshotReport::of(self.identity.replica, &info, took))
            }
            Err(error) => error_answer(matches!(error, MakeSnapshotError::Stopped), &error),
        }
    }

    async fn trim(&self, through: Option<Slot>) -> Answer {
        match control::trim(&self.shared, through).await {
            Ok(trimmed) => Answer::Trimmed(TrimReport { replica: self.identity.replica, trimmed }),
            Err(error @ TrimLogError::NotIncluded { .. }) => {
                error_answer(false, &format!("{error}, with paxosctl snapshot"))
            }
            Err(error) => error_answer(matches!(error, TrimLogError::Stopped), &error),
        }
    }

    /// Returns the answer to a request like [`Request::ExportStream`], and the bytes that follow it.
    pub(crate) async fn export_stream(&self, request: &Request) -> (Answer, Option<ExportStream>) {
        let started = self.now();
        let barrier = (*request != Request::ExportAsIs).then_some(&self.barrier);
        match ExportStream::open(&self.shared, self.identity, barrier).await {
            Ok(stream) => {
                let took = self.now().since(started);
                let report = SnapshotReport::of(self.identity.replica, &stream.snapshot, took);
                (Answer::Exporting(report), Some(stream))
            }
            Err(error) => (export_failure(&error), None),
        }
    }

    async fn export(&self, file: &str) -> Answer {
        let started = self.now();
        let path = PathBuf::from(file);
        if !path.has_root() {
            return error_answer(false, &format!("{file} is not an absolute path"));
        }

        match live::export(&self.shared, self.identity, Some(&self.barrier), path).await {
            Ok(info) => Answer::Exported(ExportReport::of(file, &info, self.now().since(started))),
            Err(error) => export_failure(&error),
        }
    }
}

/// Changes the voters of one of a host's groups, through the catalog.
async fn change_group(
    groups: Arc<dyn GroupAdmin>,
    group: GroupId,
    change: ChangeRequest,
) -> Answer {
    let Some((from, to)) = moved_hosts(change) else {
        let rule = "only add, remove and replace apply to it, without addresses or keys";
        return error_answer(false, &format!("the hosts manage the members of {group}: {rule}"));
    };
    groups.move_replica(group, from, to).await.map_or_else(Answer::Error, Answer::Moving)
}

/// Returns the host that a change takes out of a group and the one that it adds, if that is all.
fn moved_hosts(change: ChangeRequest) -> Option<(Option<ReplicaId>, Option<ReplicaId>)> {
    let (from, to, addresses, keys) = match change {
        ChangeRequest::Remove { id } => return Some((Some(id), None)),
        ChangeRequest::Add { id, addresses, keys } => (None, id, addresses, keys),
        ChangeRequest::Replace { old, id, addresses, keys } => (Some(old), id, addresses, keys),
        ChangeRequest::Observe { .. }
        | ChangeRequest::Promote { .. }
        | ChangeRequest::Move { .. }
        | ChangeRequest::Quorums { .. }
        | ChangeRequest::Set { .. } => return None,
    };
    (addresses.is_empty() && keys.is_empty()).then_some((from, Some(to)))
}

fn export_failure(error: &BackupError) -> Answer {
    error_answer(matches!(error, BackupError::Snapshot(MakeSnapshotError::Stopped)), error)
}

/// Builds the answer for a failed request.
fn error_answer(stopped: bool, error: &impl ToString) -> Answer {
    let code = if stopped { FaultCode::Stopped } else { FaultCode::Failed };
    Answer::Error(Fault { code, reason: error.to_string() })
}
