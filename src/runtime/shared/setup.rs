//! What is found out while a node starts. Each field is written once, and later writes are ignored.

use std::sync::{Arc, OnceLock};

use paxos_core::ids::{LogClock, Slot};
use paxos_core::membership::Membership;

use super::Shared;
use crate::equal_states::audit::SharedAudit;
use crate::equal_states::migration_step::Build;
use crate::equal_states::skips::SharedSkips;
use crate::runtime::compat::Checker;
use crate::runtime::pipeline::direct_reads::DirectReads;
use crate::types::machine::founding::Founding;

#[derive(Debug, Default)]
pub(super) struct Setup {
    /// The state machine's own applied slot.
    included: OnceLock<Slot>,
    clock: OnceLock<LogClock>,
    /// Whether the state machine is a host's catalog, whose library level rises with its own.
    is_catalog: OnceLock<bool>,
    /// Whether the state machine keeps its files in a directory that the library manages.
    has_state_dir: OnceLock<bool>,
    /// Present if the node's codec can inspect commands.
    checker: OnceLock<Arc<Checker>>,
    /// Present if the state machine records its cluster's first level.
    founding: OnceLock<Founding>,
    /// Present if the node takes part in audits.
    audit: OnceLock<Arc<SharedAudit>>,
    /// Present if it does so with tables.
    skips: OnceLock<Arc<SharedSkips>>,
    /// Present if the apply task lends its state to readers.
    direct_reads: OnceLock<Arc<DirectReads>>,
    /// The executable of a state machine in memory that is not audited.
    build: OnceLock<Build>,
    /// The name of the application, for backups.
    application: OnceLock<String>,
}

#[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only the service reads some"))]
impl Shared {
    /// Returns the slot that counts, which is zero if the state was found incomplete before.
    pub(in crate::runtime) fn init_included(&self, slot: Slot) -> Slot {
        *self.setup.included.get_or_init(|| slot)
    }

    /// Returns the last slot that a read can have seen. A state on disk is ahead during a replay.
    pub(crate) fn state_slot(&self) -> Slot {
        self.applied().max(self.setup.included.get().copied().unwrap_or_default())
    }

    pub(in crate::runtime) fn init_clock_at_start(&self, clock: LogClock) {
        self.setup.clock.get_or_init(|| clock);
    }

    pub(crate) fn clock_at_start(&self) -> LogClock {
        self.setup.clock.get().copied().unwrap_or_default()
    }

    pub(in crate::runtime) fn init_direct_reads(&self, reads: Arc<DirectReads>) {
        self.setup.direct_reads.get_or_init(|| reads);
    }

    #[inline]
    pub(crate) fn direct_reads(&self) -> Option<&DirectReads> {
        self.setup.direct_reads.get().map(Arc::as_ref)
    }

    pub(crate) fn init_catalog(&self, is_catalog: bool) {
        self.setup.is_catalog.get_or_init(|| is_catalog);
    }

    pub(crate) fn is_catalog(&self) -> bool {
        self.setup.is_catalog.get() == Some(&true)
    }

    pub(in crate::runtime) fn init_state_dir(&self, has_state_dir: bool) {
        self.setup.has_state_dir.get_or_init(|| has_state_dir);
    }

    pub(crate) fn has_state_dir(&self) -> bool {
        self.setup.has_state_dir.get() == Some(&true)
    }

    pub(crate) fn init_checker(&self, value: Checker) {
        self.setup.checker.get_or_init(|| Arc::new(value));
    }

    #[inline]
    pub(crate) fn checker(&self) -> Option<&Arc<Checker>> {
        self.setup.checker.get()
    }

    pub(in crate::runtime) fn init_founding(&self, value: Founding) {
        self.setup.founding.get_or_init(|| value);
    }

    pub(crate) fn founding(&self) -> Option<&Founding> {
        self.setup.founding.get()
    }

    pub(in crate::runtime) fn init_audit(&self, value: Arc<SharedAudit>) {
        self.setup.audit.get_or_init(|| value);
    }

    #[inline]
    pub(crate) fn audit(&self) -> Option<&Arc<SharedAudit>> {
        self.setup.audit.get()
    }

    pub(in crate::runtime) fn init_skips(&self, value: Arc<SharedSkips>) {
        self.setup.skips.get_or_init(|| value);
    }

    #[inline]
    pub(crate) fn skips(&self) -> Option<&Arc<SharedSkips>> {
        self.setup.skips.get()
    }

    pub(in crate::runtime) fn init_build(&self, value: Build) {
        self.setup.build.get_or_init(|| value);
    }

    pub(crate) fn build(&self) -> Option<&Build> {
        self.setup.build.get()
    }

    pub(crate) fn init_application(&self, value: String) {
        self.setup.application.get_or_init(|| value);
    }

    pub(crate) fn application(&self) -> Option<&String> {
        self.setup.application.get()
    }

    /// Returns whether a membership lacks a member that alone may have applied a command.
    pub(crate) fn drops_needed_member(&self, next: &Membership) -> bool {
        self.skips().is_some_and(|skips| skips.needed().iter().any(|id| !next.contains(*id)))
    }
}
