//! Carries out the markers of an audit, in log order.
//!
//! # Invariants
//!
//! - A verdict applies only to the state that was reported for its check.

use core::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use paxos_core::ids::Slot;
use paxos_core::port::Format;
use paxos_core::value::Batch;
use tokio::task::JoinHandle;

use super::Applier;
use super::records::Records;
use super::rerun::Rerun;
use crate::base::audit::{
    Action, AuditDir, AuditOptions, Depth, Impasse, Inspect, Marker, Pauses, Provenance, Record,
    Replay, Report, Standing, StateAccess, Subject,
};
use crate::base::problem::Problem;
use crate::runtime::mailbox::{AuditEvent, WorkerEvent};
use crate::runtime::shared::Shared;
use crate::runtime::worker::recorder::Recorder;
use crate::types::codec::CommandCodec;
use crate::types::error::StopReason;
use crate::types::machine::StateMachine;

const NOT_COMPARED: &str = "state_not_compared";

/// The apply task's part of an audit.
pub(super) struct Auditee<M: StateMachine> {
    inspector: Box<dyn Inspect>,
    pub(super) standing: Arc<Standing>,
    pub(super) records: Records,
    pub(super) pauses: Arc<Pauses>,
    /// Decodes commands without counting the fields that it ignores.
    codec: Arc<dyn CommandCodec<M::Command>>,
    /// The slot of the snapshot that the state was last restored from, or of the stored tables.
    restored: Slot,
    /// The last check, unless a snapshot was restored since.
    check: Option<Check>,
    /// The last inspection of a forked state.
    background: Option<JoinHandle<()>>,
    /// The count of ignored fields that the standing accounts for.
    fields_ignored: u64,
}

struct Check {
    slot: Slot,
    /// Set before the state is reported, if it could be hashed.
    paths: Arc<OnceLock<Vec<String>>>,
    fields_ignored: u64,
}

impl Check {
    /// Names a field of the report and the slot, for a message.
    fn locate(&self, field: Option<u16>) -> String {
        let path = field.and_then(|index| self.paths.get()?.get(usize::from(index)));
        let location = path.filter(|path| !path.is_empty()).map(|path| format!(" in `{path}`"));
        format!("{} after {}", location.unwrap_or_default(), self.slot)
    }
}

impl<M: StateMachine> Auditee<M> {
    /// Marks the state as lossy if a field of a command was ignored since the last call.
    fn note_ignored_fields(&mut self, shared: &Shared) {
        let count = shared.fields_ignored.load(Ordering::Relaxed);
        if core::mem::replace(&mut self.fields_ignored, count) != count {
            self.standing.change(|record| record.provenance = Provenance::Lossy);
        }
    }
}

impl<M: StateMachine> Applier<M> {
    /// Takes part in audits if the state machine supports them, and then returns its recorder.
    pub(crate) async fn enable_audits(
        &mut self,
        options: &AuditOptions,
        format: &Format,
        codec: Arc<dyn CommandCodec<M::Command>>,
    ) -> Option<Arc<Recorder>> {
        let StateAccess { subject, inspector, replayable, pauses } = self.machine.state_access()?;
        let Format { cluster, group, replica, .. } = *format;
        let shared = &self.inbox.shared;
        let dir = AuditDir::of(&options.data_dir, group);
        let load = || Standing::load(&options.data_dir, group, subject, shared.problems.clone());
        let standing = Arc::clone(shared.standing.get_or_init(load));
        replayable.observe(&standing);
        let recorder =
            Recorder::new(replayable, subject, Arc::clone(shared), dir, cluster, replica);

        // The catalog is not the application's to change.
        if !shared.is_catalog.load(Ordering::Relaxed) {
            pauses.report_to(&shared.problems);
        }

        self.auditee = Some(Box::new(Auditee {
            inspector,
            standing,
            records: Records::new(Arc::clone(&recorder), options.accept_changed_replay),
            pauses,
            codec,
            restored: self.applied.max(self.included),
            check: None,
            background: None,
            fields_ignored: 0,
        }));
        self.load_record().await;
        Some(recorder)
    }

    /// Audits the state machine that has replaced a damaged one.
    pub(super) fn audit_new_machine(&mut self) {
        if let Some(auditee) = &mut self.auditee
            && let Some(StateAccess { inspector, replayable, .. }) = self.machine.state_access()
        {
            replayable.observe(&auditee.standing);
            auditee.inspector = inspector;
            auditee.records.recorder.set_state(replayable);
        }
    }

    pub(super) fn audits_tables(&self) -> bool {
        self.auditee.as_ref().is_some_and(|auditee| auditee.standing.subject == Subject::Tables)
    }

    pub(super) fn holds_reads(&self) -> bool {
        self.auditee.as_ref().is_some_and(|auditee| auditee.standing.holds_reads())
    }

    /// Carries out the markers for this incarnation in the batch that was just applied.
    pub(super) async fn apply_markers(&mut self, batch: &Batch) -> Result<(), StopReason> {
        for marker in batch.commands().iter().filter_map(Marker::decode) {
            if marker.subject == Subject::App
                && let Some(objection) = self.machine.objection_to_apps()
            {
                return Err(StopReason::Apply { slot: self.applied, what: objection.to_owned() });
            }

            let Some(auditee) = self.auditee.as_mut().filter(|_| marker.to == self.client) else {
                continue;
            };
            auditee.note_ignored_fields(&self.inbox.shared);

            let check = auditee
                .check
                .as_ref()
                .filter(|check| check.slot == marker.check && check.paths.get().is_some());
            // Such a replica stores no verdict, so that its previous release serves at once.
            let has_changed_replay = auditee.standing.record().has_changed_replay();
            match (marker.action, check) {
                (Action::Check(depth), _) => self.report_state(depth).await,
                (_, None) => {}
                (Action::Keep | Action::KeepAsComplete, Some(check)) => {
                    let is_complete = marker.action == Action::KeepAsComplete
                        && check.fields_ignored == auditee.fields_ignored;
                    if is_complete {
                        auditee.standing.change(|record| record.provenance = Provenance::Complete);
                    }
                    self.resume_serving().await;
                }
                (Action::KeepAsUnanimous, Some(_)) => {
                    auditee.standing.change(|record| record.mixed_since = None);
                    self.resume_serving().await;
                }
                // Tables are copied on request. The marker only gives that copy a later slot.
                (Action::Snapshot, Some(_)) if marker.subject == Subject::Tables => {}
                (Action::Snapshot, Some(_)) => {
                    let image = self.image(Slot::ZERO).await?;
                    self.notify_driver(AuditEvent::Image(image));
                }
                (Action::Suspend { field }, Some(_)) => self.suspend(field).await,
                (Action::Refuse, Some(_)) => {
                    if !has_changed_replay {
                        self.withdraw(None).await;
                    }
                    self.note_impasse(Some(Impasse::ChangedReplay));
                }
                (Action::Withdraw { .. }, Some(_)) if has_changed_replay => self.note_impasse(None),
                (Action::Withdraw { field }, Some(_)) => self.withdraw(field).await,
                (Action::Repair { field, source }, Some(_)) => {
                    self.inbox.shared.is_repairing.store(true, Ordering::Release);
                    self.withdraw(field).await;
                    self.repair(source).await?;
                    self.inbox.shared.is_repairing.store(false, Ordering::Release);
                }
            }
        }
        Ok(())
    }

    pub(super) fn notify_driver(&self, event: AuditEvent) {
        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Audit(Box::new(event)));
    }

    async fn report_state(&mut self, depth: Depth) {
        let Some(auditee) = &mut self.auditee else { return };
        // The leader takes this replica for absent, and checks again.
        if auditee.background.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }

        let slot = self.applied;
        let record = auditee.standing.record();
        let mut report = Report {
            provenance: record.provenance,
            mixed_since: record.mixed_since,
            is_diverged: auditee.standing.is_diverged(),
            restored: auditee.restored.number(),
            served_through: auditee.standing.served_through(),
            ..Report::default()
        };

        let paths = Arc::new(OnceLock::new());
        let fields_ignored = auditee.fields_ignored;
        auditee.check = Some(Check { slot, paths: Arc::clone(&paths), fields_ignored });

        let fork = auditee.inspector.fork();
        let is_forked = fork.is_some();
        let inspecting = fork.as_ref().unwrap_or(&auditee.inspector).inspect(depth);
        drop(fork);

        let rerun = (depth == Depth::Replay).then(|| Rerun::<M> {
            state: auditee.records.recorder.state(),
            initial: auditee.records.initial.clone(),
            codec: Arc::clone(&auditee.codec),
            bounds: self.dedup.table().bounds(),
            shared: Arc::clone(&self.inbox.shared),
        });

        let shared = Arc::clone(&self.inbox.shared);
        let events_tx = self.events_tx.clone();
        let pauses = Arc::clone(&auditee.pauses);
        let reporting = async move {
            let began = shared.clock.now();
            let cost = match inspecting.await {
                Ok(inspection) => {
                    shared.problems.clear(NOT_COMPARED);
                    paths.get_or_init(|| inspection.paths);
                    report.fingerprint = Some(inspection.fingerprint);
                    if !is_forked {
                        pauses.on_compared(inspection.cost);
                    }
                    inspection.cost
                }
                Err(error) => {
                    let cause = format!("the state cannot be compared with its peers': {error}");
                    let remedy = "correct the state's serde implementations";
                    shared.problems.report(Problem::warning(NOT_COMPARED, cause, remedy));
                    shared.clock.now().since(began)
                }
            };

            let evidence = report.evidence.insert(record.evidence());
            if let Some(rerun) = rerun {
                evidence.replayed = rerun.digest(slot).await;
            }

            let event = AuditEvent::Report { slot, report, depth, cost, is_forked };
            // The driver may have stopped already.
            let _ = events_tx.send(WorkerEvent::Audit(Box::new(event)));
        };

        if is_forked {
            auditee.background = Some(tokio::spawn(reporting));
        } else {
            self.inbox.drive(reporting).await.expect("an inspection catches the state's panics");
        }
    }

    /// Stops serving, raises the alarm and saves the state. Rule H12.
    async fn withdraw(&mut self, field: Option<u16>) {
        let Some(Auditee { standing, check: Some(check), .. }) = self.auditee.as_deref() else {
            return;
        };
        let record = standing.record();
        if record.diverged.is_some() && !record.is_suspended && !record.is_chosen {
            return standing.change(Record::settle);
        }

        let cause = if let Replay::Changed { slot, field } = &record.replay {
            format!("replaying the log up to {slot} changed this replica's state in `{field}`")
        } else {
            self.inbox.shared.meters.states_diverged.add(1);
            format!("this replica's state differed from the cluster's{}", check.locate(field))
        };
        tracing::error!("{cause}");
        standing.change(|record| {
            record.settle();
            record.alarm.get_or_insert_with(|| cause.clone());
            record.diverged = Some(cause);
        });
        self.save_state(if record.alarm.is_none() { "first.cbor" } else { "latest.cbor" }).await;
    }

    /// Stops serving and saves the state, which may yet be kept. Rule H17.
    async fn suspend(&mut self, field: Option<u16>) {
        let Some(Auditee { standing, check: Some(check), .. }) = self.auditee.as_deref() else {
            return;
        };
        if standing.is_diverged() {
            return self.note_impasse(Some(Impasse::Dispute));
        }

        let cause = format!(
            "the replicas' states differed{}, and none has a majority",
            check.locate(field)
        );
        tracing::error!("{cause}");
        standing.change(|record| {
            record.is_suspended = true;
            record.diverged = Some(cause);
        });
        self.save_state("disputed.cbor").await;
    }

    fn note_impasse(&self, impasse: Option<Impasse>) {
        if let Some(auditee) = &self.auditee {
            auditee.standing.change(|record| record.impasse = impasse);
        }
    }

    /// Stores the standing and the state of a replica that has stopped serving.
    async fn save_state(&mut self, name: &'static str) {
        let Some(Auditee { inspector, standing, .. }) = self.auditee.as_deref() else { return };
        self.dedup.forget_replies();

        let save = async {
            Arc::clone(standing).store().await?;
            Arc::clone(standing).save(name, inspector.dump().await?).await
        };
        if let Err(error) = flatten(self.inbox.drive(save).await) {
            tracing::error!(%error, "cannot save the diverged state");
        }
    }

    pub(super) async fn resume_serving(&mut self) {
        let Some(auditee) = &self.auditee else { return };
        auditee.standing.set_verified(true);
        auditee.standing.change(|record| {
            record.settle();
            record.diverged = None;
        });
        // The driver holds their commands.
        self.inbox.wake |= self.audits_tables();
        self.store_standing_or_warn().await;
    }

    /// Records that the state now comes from a peer's snapshot.
    pub(super) async fn note_restored(&mut self) {
        self.forget_replay();
        let Some(auditee) = &mut self.auditee else { return };
        auditee.note_ignored_fields(&self.inbox.shared);
        auditee.restored = self.applied;
        auditee.check = None;
        auditee.standing.set_verified(false);
        auditee.standing.change(|record| {
            record.provenance = Provenance::Received;
            record.mixed_since = None;
        });
        self.store_standing_or_warn().await;
    }

    async fn store_standing_or_warn(&mut self) {
        if let Err(error) = self.store_standing().await {
            tracing::warn!(%error, "cannot store the result of an audit");
        }
    }

    /// Makes the standing durable. A snapshot needs that first, because it does not show whether
    /// its state is lossy.
    pub(super) async fn store_standing(&mut self) -> Result<(), String> {
        let Some(auditee) = &mut self.auditee else { return Ok(()) };
        auditee.note_ignored_fields(&self.inbox.shared);
        flatten(self.inbox.drive(Arc::clone(&auditee.standing).store()).await)
    }
}

/// Merges a call's error with the message of its panic.
pub(super) fn flatten<T>(result: Result<Result<T, impl ToString>, String>) -> Result<T, String> {
    result?.map_err(|error| error.to_string())
}
