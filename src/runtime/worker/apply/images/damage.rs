//! Exchanges a state machine whose files are damaged for an empty one, which then fetches a copy.
//!
//! # Invariants
//!
//! - From the damage until the exchange, all work waits, and the machine is not called (X6).

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use paxos_core::ids::Slot;

use super::super::inbox::Work;
use super::super::rare::Rare;
use super::super::{Applier, Untyped};
use crate::base::problem::Problems;
use crate::types::error::StopReason;
use crate::types::machine::StateMachine;
use crate::types::machine::any::AnyMachine;

/// The owner of a state machine's directory.
#[async_trait]
pub(crate) trait Reopen<M>: Send + Sync {
    /// Returns whether the node starts with damaged files.
    fn is_needed(&self) -> bool;

    /// Reports the error of a sync, if it means damage.
    async fn report_damage(&self, error: Arc<io::Error>);

    /// Waits until the files may be deleted. Cancel safe.
    async fn until_allowed(&self);

    /// Opens an empty machine elsewhere, so that the damaged one can be dropped.
    async fn open_stand_in(&self) -> io::Result<M>;

    /// Drops a machine, deletes the damaged files, and opens another in their place.
    async fn reopen(&self, damaged: M) -> io::Result<M>;

    async fn finish(&self, stand_in: M, problems: &Problems);
}

impl Untyped {
    /// Ignores the failure of a sync that has met damage, because the next machine gets a copy.
    pub(in super::super) async fn after_failed_sync(
        &mut self,
        reason: StopReason,
    ) -> Result<(), StopReason> {
        if let StopReason::SyncState { error, .. } = &reason
            && let Some(reporting) = self.machine.report_damage(Arc::clone(error))
        {
            reporting.await;
        }
        if self.inbox.shared.is_damaged() { Ok(()) } else { Err(reason) }
    }
}

impl<M: StateMachine> Applier<M> {
    pub(crate) fn reopen_with(&mut self, reopen: Arc<dyn Reopen<M>>) {
        let is_damaged = reopen.is_needed();
        self.inbox.shared.visibility.change(|facts| facts.is_damaged = is_damaged);
        self.machine.reopen = Some(reopen);
    }

    /// Ignores the failure of a batch if the state machine has reported damage. The copy will include
    /// its slot.
    pub(in super::super) fn unless_damaged(
        &self,
        outcome: Result<(), StopReason>,
    ) -> Result<(), StopReason> {
        match outcome {
            Err(StopReason::Apply { .. }) if self.inbox.shared.is_damaged() => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns when the state is empty and incomplete, or the node has stopped.
    pub(in super::super) async fn replace_machine(&mut self) -> Result<(), StopReason> {
        let reopen =
            self.machine.reopen.clone().expect("only a state in a managed directory is damaged");
        while !self.inbox.ended {
            tokio::select! {
                biased;
                () = reopen.until_allowed(), if self.inbox.sync.is_none() => break,
                () = self.inbox.listen() => {}
            }
        }
        if self.inbox.ended {
            return Ok(());
        }

        // The driver still waits for a sync, which the new machine will make.
        for work in self.inbox.work.iter_mut().filter(|work| matches!(work, Work::Synced(..))) {
            *work = Work::Sync;
        }

        let stand_in = self.open_machine(reopen.open_stand_in()).await?;
        self.do_rare(Rare::MarkApplied).await?;
        let damaged = core::mem::replace(&mut self.machine.state, stand_in);
        let empty = self.open_machine(reopen.reopen(damaged)).await?;
        let stand_in = core::mem::replace(&mut self.machine.state, empty);

        self.audit_new_machine();
        self.included = Slot::ZERO;
        self.skipped = None;
        let shared = &self.inbox.shared;
        if let Some(tables) = (&*self.machine as &AnyMachine).tables() {
            shared.set_tables(tables);
        }
        shared.set_incomplete(true);
        shared.visibility.change(|facts| facts.is_damaged = false);
        reopen.finish(stand_in, &shared.problems).await;
        Ok(())
    }

    async fn open_machine(
        &mut self,
        opening: impl Future<Output = io::Result<M>>,
    ) -> Result<M, StopReason> {
        let opened = self.inbox.drive(opening).await;
        opened.map_err(io::Error::other).flatten().map_err(|cause| {
            let what = format!("cannot replace the damaged files: {cause}");
            StopReason::Restore { slot: self.applied, what }
        })
    }
}
