//! Pauses before a slot that tables cannot apply yet, and goes on when the driver says how.
//!
//! # Invariants
//!
//! - During a pause, reads, syncs and copies are of the state before that slot.

use std::sync::Arc;

use paxos_core::ids::Slot;

use super::Untyped;
use crate::base::blocking::spawn_blocking;
use crate::equal_states::audit::{AuditDir, AuditStatus};
use crate::equal_states::skips::{Instance, Next, Progress, SharedSkips, Start};
use crate::equal_states::visibility::Facts;
use crate::runtime::mailbox::AuditEvent;
use crate::types::error::StopReason;

impl Untyped {
    /// Lets audited tables take part in the decisions about panics. Call it after the record is loaded.
    pub(super) async fn enable_skips(&mut self, dir: AuditDir, accepts_change: bool) {
        let Some(audited) = self.guard.audited.as_ref().filter(|_| self.audits_tables()) else {
            return;
        };
        let state = audited.records.recorder.state();
        let last_panic = state.last_panic();
        let applied = if self.inbox.shared.is_incomplete() { Slot::ZERO } else { self.included };
        let start = Start {
            snapshot: self.applied,
            logged: self.guard.stored_at_start,
            recorded: self.guard.recorded_slot,
            tables: Progress { applied: applied.number(), last_panic: last_panic.number() },
            accepts_change,
            ..Start::default()
        };

        let client = self.client.number();
        let load = move || {
            // A build that cannot be identified equals no other.
            let own = Instance { client, build: state.build().unwrap_or(client) };
            let skips = Arc::new(SharedSkips::load(&dir, own, start));
            state.observe_skips(&skips);
            skips
        };
        // The runtime may be shutting down.
        let Ok(skips) = spawn_blocking(load).await else { return };

        if skips.is_new_build {
            self.inbox.shared.visibility.change(Facts::on_hint);
        }
        let note = skips.rules().note();
        let found = audited.records.found;
        audited.audit.change(|status| {
            status.on_panic_found(
                last_panic,
                found.unwrap_or_default().max(Slot::new(note.decided_panic)),
            );
            if !accepts_change {
                status.on_log_found(Slot::new(note.foreign_through), found.is_some());
            }
        });
        self.inbox.shared.init_skips(skips);
        self.dedup.keep_earlier_state();
    }

    /// Pauses if the tables have not applied the slot that they were just given, and returns whether.
    pub(in super::super) fn pause_if_waiting(&mut self) -> bool {
        let skips = self.inbox.shared.skips();
        self.guard.is_paused = skips.is_some_and(|skips| skips.rules().waits_at().is_some());
        if self.guard.is_paused {
            self.notify_driver(AuditEvent::Paused);
        }
        self.guard.is_paused
    }

    pub(in super::super) async fn resume(&mut self, next: Next) -> Result<(), StopReason> {
        match next {
            // A copy has ended the pause, or will.
            _ if !self.guard.is_paused || self.inbox.shared.is_incomplete() => {}
            Next::Retry => self.unpark(),
            Next::Copy(source) => {
                let slot = self.applied.next();
                tracing::warn!(
                    "asking {source} for a copy, because a command in {slot} panics only here"
                );
                let audit = self.inbox.shared.audit().cloned().expect("only audited tables pause");
                let replaced = audit.status(AuditStatus::claim);
                match self.fetch_snapshot(self.applied, Some(source)).await? {
                    Some((meta, image)) => {
                        self.restore(meta, image).await?;
                        audit.change(|status| status.on_continued(replaced));
                    }
                    None => self.notify_driver(AuditEvent::CopyAbandoned(source)),
                }
            }
        }
        Ok(())
    }

    /// Puts the parked work before all other work.
    pub(in super::super) fn unpark(&mut self) {
        self.guard.is_paused = false;
        while let Some(work) = self.parked.pop() {
            self.inbox.work.push_front(work);
        }
        self.inbox.wake = true;
    }

    /// Notes tables that come from a peer. Returns their last panic, if it needs a confirmation.
    pub(super) async fn note_copied_tables(&mut self) -> Slot {
        let Some((skips, audited)) =
            self.inbox.shared.skips().cloned().zip(self.guard.audited.as_ref())
        else {
            return Slot::ZERO;
        };
        let last_panic = audited.records.recorder.state().last_panic();
        let applied = self.applied.max(self.included);
        let is_decided = !skips.rules().undoes_panics;
        skips.rules().on_copied(applied);

        // The copy itself is durable, and the next start finds its slot.
        let noting =
            spawn_blocking(move || skips.on_progress(applied, last_panic, is_decided, None));
        let _noted = self.inbox.drive(noting).await;
        if is_decided { Slot::ZERO } else { last_panic }
    }

    pub(in super::super) async fn close_skips(&mut self) {
        if let Some(skips) = self.inbox.shared.skips().cloned() {
            // The runtime may be shutting down.
            let _ = spawn_blocking(move || skips.close()).await;
        }
    }
}
