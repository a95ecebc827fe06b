//! Gives the audit its markers in log order, and carries out its tasks.

use std::io;
use std::sync::Arc;

use paxos_core::ids::Slot;
use paxos_core::port::Format;
use paxos_core::value::Batch;
use tokio::task::JoinHandle;

use super::super::inbox::Panic;
use super::Untyped;
use super::records::Records;
use super::rerun::Rerun;
use crate::base::problem::Problem;
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{
    Action, AuditDir, AuditOptions, AuditStatus, Budget, Depth, Inspect, Inspected, Marker, Pauses,
    Report, SharedAudit, StateAccess, Stop, StringHash, Subject, Task,
};
use crate::runtime::mailbox::{AuditEvent, WorkerEvent};
use crate::runtime::shared::Shared;
use crate::runtime::worker::recorder::Recorder;
use crate::types::error::StopReason;

const NOT_COMPARED: &str = "state_not_compared";

/// The apply task's part of an audit.
pub(super) struct Audited {
    inspector: Box<dyn Inspect>,
    pub(super) audit: Arc<SharedAudit>,
    pub(super) records: Records,
    pub(super) pauses: Arc<Pauses>,
    /// The last inspection of a forked state.
    background: Option<(Depth, JoinHandle<()>)>,
    /// The count of ignored fields that the status accounts for.
    fields_ignored: u64,
}

impl Audited {
    /// Returns whether an earlier check is in the way. A quick one may be starved at its low
    /// priority, so it gives way to a check that can make a replica lose.
    fn skips_check(&self, depth: Depth) -> bool {
        self.background.as_ref().is_some_and(|(running, task)| {
            !task.is_finished() && (depth == Depth::Quick || *running != Depth::Quick)
        })
    }

    /// Marks the state as lossy if a field of a command was ignored since the last call.
    fn note_ignored_fields(&mut self, shared: &Shared) {
        let count = shared.fields_ignored();
        if core::mem::replace(&mut self.fields_ignored, count) != count {
            self.audit.change(AuditStatus::on_field_dropped);
        }
    }
}

impl Untyped {
    /// Takes part in audits if the state machine supports them, and then returns its recorder.
    pub(crate) async fn enable_audits(
        &mut self,
        options: &AuditOptions,
        format: &Format,
        cpu: Budget,
    ) -> Option<Arc<Recorder>> {
        let StateAccess { subject, inspector, replayable, pauses } = self.machine.state_access()?;
        let Format { cluster, group, replica, .. } = *format;
        let shared = &self.inbox.shared;
        let dir = AuditDir::of(&options.data_dir, group);
        let restored = self.applied.max(self.included);
        let problems = shared.problems.clone();
        let visibility = Arc::clone(&shared.visibility);
        let audit = SharedAudit::load(options, group, subject, restored, cpu, problems, visibility);
        shared.init_audit(Arc::clone(&audit));
        replayable.observe(&audit);
        let recorder = Recorder::new(
            replayable,
            Arc::clone(&audit),
            Arc::clone(shared),
            dir.clone(),
            cluster,
            replica,
        );

        // The catalog is not the application's to change.
        if !shared.is_catalog() {
            pauses.report_to(&shared.problems);
        }

        self.guard.audited = Some(Box::new(Audited {
            inspector,
            audit,
            records: Records::new(Arc::clone(&recorder), options.accept_changed_replay),
            pauses,
            background: None,
            fields_ignored: 0,
        }));
        self.load_record().await;
        self.enable_skips(dir, options.accept_changed_replay).await;
        Some(recorder)
    }

    /// Audits the state machine that has replaced a damaged one.
    pub(in super::super) fn audit_new_machine(&mut self) {
        if let Some(audited) = &mut self.guard.audited
            && let Some(StateAccess { inspector, replayable, .. }) = self.machine.state_access()
        {
            replayable.observe(&audited.audit);
            if let Some(skips) = self.inbox.shared.skips() {
                replayable.observe_skips(skips);
            }
            audited.inspector = inspector;
            audited.records.recorder.set_state(replayable);
        }
    }

    pub(super) fn audits_tables(&self) -> bool {
        self.guard.audited.as_ref().is_some_and(|audited| audited.audit.subject == Subject::Tables)
    }

    /// Carries out the markers for this incarnation in the batch that was just applied.
    pub(in super::super) async fn apply_markers(
        &mut self,
        batch: &Batch,
    ) -> Result<(), StopReason> {
        // A confirmation counts as an agreement, so it needs durable tables too.
        self.send_digests().await?;
        self.guard.sends_digests = false;

        for marker in batch.commands().iter().filter_map(Marker::decode) {
            if marker.subject == Subject::App
                && let Some(tables) = self.machine.tables()
            {
                let what = tables.objection_to_apps().to_owned();
                return Err(StopReason::Apply { slot: self.applied, what });
            }

            let Some(audited) = &mut self.guard.audited else { continue };
            // The leader takes this replica for absent, and checks again.
            if matches!(marker.action, Action::Check(depth) if audited.skips_check(depth)) {
                continue;
            }

            audited.note_ignored_fields(&self.inbox.shared);
            let last_command = audited.records.recorder.state().slot();
            let tasks = audited.audit.change(|status| {
                let tasks = status.on_marker(self.client, self.applied, last_command, marker);
                // Requests must see this before they see the lost verdict.
                let is_repairing = tasks.iter().any(|task| matches!(task, Task::Repair(_)));
                self.inbox.shared.visibility.change(|facts| facts.is_repairing = is_repairing);
                tasks
            });
            for task in tasks {
                self.carry_out(task, marker.strings).await?;
            }
        }
        Ok(())
    }

    async fn carry_out(&mut self, task: Task, strings: StringHash) -> Result<(), StopReason> {
        match task {
            Task::Inspect(depth, report) => {
                // A late report must not replace this one.
                if let Some(audited) = &mut self.guard.audited
                    && let Some((_, earlier)) = audited.background.take()
                {
                    earlier.abort();
                }
                self.report_state(depth, strings, *report).await;
            }
            Task::Snapshot => {
                let image = self.image(Slot::ZERO).await?;
                self.notify_driver(AuditEvent::Image(image));
            }
            Task::Store => self.store_verdict().await,
            Task::CountDifference => self.inbox.shared.meters.states_diverged.add(1),
            Task::Stop(stop, cause) => {
                tracing::error!("{cause}");
                self.save_state(stop).await;
            }
            Task::Repair(source) => {
                self.repair(source).await?;
                self.inbox.shared.visibility.change(|facts| facts.is_repairing = false);
            }
        }
        Ok(())
    }

    pub(super) fn notify_driver(&self, event: AuditEvent) {
        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Audit(Box::new(event)));
    }

    async fn report_state(&mut self, depth: Depth, strings: StringHash, mut report: Report) {
        let Some(audited) = &mut self.guard.audited else { return };
        let slot = self.applied;
        let fork = audited.inspector.fork();
        let is_forked = fork.is_some();
        let inspecting = fork.as_ref().unwrap_or(&audited.inspector).inspect(depth, strings);
        drop(fork);

        let rerun = (depth == Depth::Replay).then(|| Rerun {
            state: audited.records.recorder.state(),
            initial: audited.records.initial.clone(),
            bounds: self.dedup.table().bounds(),
            shared: Arc::clone(&self.inbox.shared),
        });
        let rerun = rerun.map(|rerun| (rerun, self.machine.second_machine()));

        let shared = Arc::clone(&self.inbox.shared);
        let events_tx = self.events_tx.clone();
        let pauses = Arc::clone(&audited.pauses);
        let audit = Arc::clone(&audited.audit);
        let reporting = async move {
            let began = shared.clock.now();
            let cost = match inspecting.await {
                Ok(inspection) => {
                    shared.problems.clear(NOT_COMPARED);
                    audit.change(|status| status.on_hashed(slot, inspection.paths));
                    report.fingerprint = Some(inspection.fingerprint);
                    if !is_forked {
                        pauses.on_compared(inspection.cost);
                    }
                    inspection.cost
                }
                Err(error) => {
                    let cause = format!("the state cannot be compared with its peers': {error}");
                    let remedy = "correct the state's serde implementations";
                    shared
                        .problems
                        .report(Problem::warning(NOT_COMPARED, cause, remedy).quoting_data());
                    shared.clock.now().since(began)
                }
            };

            if let Some(((rerun, second), evidence)) = rerun.zip(report.evidence.as_mut()) {
                evidence.replayed = rerun.digest(second, slot).await;
            }

            let event = AuditEvent::Report(Inspected { slot, report, depth, cost, is_forked });
            // The driver may have stopped already.
            let _ = events_tx.send(WorkerEvent::Audit(Box::new(event)));
        };

        if is_forked {
            audited.background = Some((depth, spawn_boxed(reporting)));
        } else {
            self.inbox.drive(reporting).await.expect("an inspection catches the state's panics");
        }
    }

    /// Stores the status and the state of a replica that has stopped serving.
    async fn save_state(&mut self, stop: Stop) {
        let Some(Audited { inspector, audit, .. }) = self.guard.audited.as_deref() else { return };
        self.dedup.forget_replies();

        let name = match stop {
            Stop::Dispute => "disputed.cbor",
            Stop::FirstLoss => "first.cbor",
            Stop::LaterLoss => "latest.cbor",
        };
        let save = async {
            Arc::clone(audit).store().await?;
            Arc::clone(audit).save(name, inspector.dump().await?).await
        };
        if let Err(error) = flatten(self.inbox.drive(save).await) {
            tracing::error!(%error, "cannot save the diverged state");
        }
    }

    pub(super) async fn note_repaired(&mut self) {
        let Some(audited) = &self.guard.audited else { return };
        audited.audit.change(AuditStatus::on_repaired);
        self.store_verdict().await;
    }

    async fn store_verdict(&mut self) {
        // The driver holds their commands.
        self.inbox.wake |= self.audits_tables();
        self.store_findings_or_warn().await;
    }

    /// Call it before a snapshot is restored, because a restart would already begin from that one.
    pub(in super::super) async fn forget_past(&mut self) {
        let Some(audited) = &self.guard.audited else { return };
        let forgetting = Arc::clone(&audited.records.recorder).forget_past();
        if let Err(error) = flatten(self.inbox.drive(forgetting).await) {
            tracing::warn!(%error, "cannot record that the state was replaced");
        }
    }

    /// Records that the state now comes from a peer's snapshot.
    pub(in super::super) async fn note_restored(&mut self) {
        self.end_replay_check();
        let panic = self.note_copied_tables().await;
        let Some(audited) = &mut self.guard.audited else { return };
        audited.note_ignored_fields(&self.inbox.shared);
        audited.audit.change(|status| {
            status.on_restored(self.applied);
            status.on_panic_found(panic, Slot::ZERO);
        });
        self.store_findings_or_warn().await;
    }

    async fn store_findings_or_warn(&mut self) {
        if let Err(error) = self.store_findings().await {
            tracing::warn!(%error, "cannot store the result of an audit");
        }
    }

    /// Makes the status durable. A snapshot needs that first, because it does not show whether
    /// its state is lossy.
    pub(in super::super) async fn store_findings(&mut self) -> io::Result<()> {
        let Some(audited) = &mut self.guard.audited else { return Ok(()) };
        audited.note_ignored_fields(&self.inbox.shared);
        flatten(self.inbox.drive(Arc::clone(&audited.audit).store()).await)
    }
}

/// Turns the panic of a call into its error.
fn flatten<T>(result: Result<io::Result<T>, Panic>) -> io::Result<T> {
    result.map_err(io::Error::other)?
}
