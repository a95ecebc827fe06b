//! Checks the replay after a start against the recorded state, and makes the next records.
//!
//! # Invariants
//!
//! - Until the replay has passed its check, no read, digest or snapshot comes from the state.

use core::time::Duration;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{OptionFuture, ready};
use paxos_core::ids::Slot;

use super::Untyped;
use crate::base::problem::Problem;
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{AuditStatus, LONG_PAUSE, Replayed};
use crate::runtime::mailbox::{AuditEvent, WorkerEvent};
use crate::runtime::worker::recorder::{Recorder, Stored};
use crate::runtime::worker::thread::on_thread;

const NOT_CHECKED: &str = "replay_not_checked";
/// The largest initial state that is kept in memory, for a replay that settles a dispute.
const INITIAL_BYTES_MAX: usize = 1 << 20;

pub(super) struct Records {
    pub(super) recorder: Arc<Recorder>,
    /// The image of the initial state, if the replica started from it.
    pub(super) initial: Option<Bytes>,
    /// The record that the replay has yet to reach.
    expected: Bytes,
    /// The slot of the record that an earlier incarnation has left.
    pub(super) found: Option<Slot>,
    accepts_change: bool,
    /// Whether the last record paused the replica for more than [`LONG_PAUSE`].
    pauses_long: bool,
}

impl Records {
    pub(super) fn new(recorder: Arc<Recorder>, accepts_change: bool) -> Self {
        Self {
            recorder,
            initial: None,
            expected: Bytes::new(),
            found: None,
            accepts_change,
            pauses_long: false,
        }
    }

    pub(super) fn forget_expected(&mut self) {
        self.expected = Bytes::new();
    }
}

impl Untyped {
    /// Reads the record of an earlier incarnation. Call it before anything is applied.
    pub(super) async fn load_record(&mut self) {
        let Some(audited) = &mut self.guard.audited else { return };
        let recorder = Arc::clone(&audited.records.recorder);
        if audited.records.accepts_change {
            audited.audit.change(AuditStatus::allow_recomputation);
        }

        let is_initial = self.applied == Slot::ZERO;
        let load = move || {
            let initial = is_initial.then(|| recorder.state().image().ok()).flatten();
            let initial = initial.filter(|image| image.len() <= INITIAL_BYTES_MAX);
            Ok((initial, recorder.load()?))
        };
        let (initial, record) = match on_thread(load).await {
            Ok(loaded) => loaded,
            Err(error) => return self.report_unchecked(&error),
        };

        audited.records.initial = initial.map(Bytes::from);
        audited.records.found = record.as_ref().map(|stored| stored.slot);
        if let Some(Stored { slot, record, .. }) = record.filter(|stored| stored.is_replayed) {
            audited.records.expected = record;
            self.guard.recorded_slot = slot;
        }
    }

    pub(super) async fn check_audited_replay(&mut self) {
        let Some(audited) = &mut self.guard.audited else { return };
        let slot = self.applied;
        let records = &mut audited.records;
        let state = records.recorder.state();
        let record = core::mem::take(&mut records.expected);
        let compared = self.inbox.drive(on_thread(move || state.changed_field(&record))).await;

        let conclude = |replayed| audited.audit.change(|status| status.on_replayed(replayed));
        match compared.expect("the thread catches the state's panics") {
            Ok(None) => conclude(Replayed::Same),
            Ok(Some(field)) if records.accepts_change => {
                tracing::warn!(
                    slot = slot.number(),
                    field,
                    "accepted a replay that changed the state"
                );
                records.recorder.discard();
                conclude(Replayed::Accepted);
                self.inbox.shared.wake();
            }
            Ok(Some(field)) => {
                conclude(Replayed::Changed(field));
                if let Some(problem) = audited.audit.problem() {
                    tracing::error!("{problem}");
                }
                self.inbox.shared.meters.states_diverged.add(1);
                self.dedup.forget_replies();
            }
            Err(error) => {
                conclude(Replayed::NotComparable);
                self.report_unchecked(&error);
            }
        }
    }

    pub(super) fn report_unchecked(&self, error: &io::Error) {
        let cause = format!("the replay was not compared with the state before the start: {error}");
        let remedy = "if the program has changed, check the state; a restart after the next \
                      command ends this warning";
        tracing::warn!("{cause}");
        self.inbox
            .shared
            .problems
            .report(Problem::warning(NOT_CHECKED, cause, remedy).quoting_data());
    }

    /// Records the state and its past. Commands wait while it is serialized, unless it has a fork.
    pub(in super::super) async fn record_state(&mut self, is_idle: bool) {
        let Some(audited) = &mut self.guard.audited else { return };
        let records = &mut audited.records;
        let recorder = Arc::clone(&records.recorder);
        // An app has a digest of its own in order to avoid such pauses.
        let is_postponed = records.pauses_long && !is_idle && self.machine.digest().is_some();
        if is_postponed || !recorder.is_outdated() {
            let pauses_long = records.pauses_long;
            self.notify_driver(AuditEvent::Captured { pauses_long });
            return self.notify_driver(AuditEvent::Recorded { pause: Duration::ZERO });
        }

        let past = recorder.new_past();
        let capturing = if !recorder.has_new_state() {
            None
        } else if let Some(fork) = recorder.state().fork() {
            audited.pauses.clear();
            Some(on_thread(move || fork.capture()).boxed())
        } else {
            let state = recorder.state();
            let capture = self.inbox.drive(on_thread(move || state.capture())).await;
            let capture = capture.expect("the thread catches the state's panics");
            records.pauses_long = capture.as_ref().is_ok_and(|capture| capture.cost > LONG_PAUSE);
            if let Ok(capture) = &capture {
                audited.pauses.on_serialized(capture.record_len(), capture.cost);
            }
            Some(ready(capture).boxed())
        };
        let pauses_long = records.pauses_long;
        self.notify_driver(AuditEvent::Captured { pauses_long });

        let events_tx = self.events_tx.clone();
        spawn_boxed(async move {
            let capture = OptionFuture::from(capturing).await;
            let pause = recorder.store_routinely(capture, past).await;
            // The driver may have stopped already.
            let _ = events_tx.send(WorkerEvent::Audit(Box::new(AuditEvent::Recorded { pause })));
        });
    }
}
