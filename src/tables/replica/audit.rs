//! Gives audits the running digests of the tables, which take the place of an app's fields.
//!
//! # Invariants
//!
//! - Nothing here reads the tables' file, or keeps it or a reader open.

use core::any::Any;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Slot;

use crate::app::inspect::encode;
use crate::equal_states::audit::{
    AuditStatus, Capture, Depth, FIELDS_MAX, FieldDigest, Fingerprint, Inspect, Inspection,
    Measurement, Replayable, SharedAudit, StateAccess, StringHash, Subject,
};
use crate::equal_states::skips::{Cause, Plan, SharedSkips};
use crate::equal_states::visibility::{AuditFacts, ReplayCheck};
use crate::tables::api::panics::{self, Panics};
use crate::tables::api::schema::Schema;
use crate::tables::storage::rows::Summary;
use crate::tables::storage::state::State;
use crate::types::codec::cbor::fields::hash_bytes;

/// The digest of each table that has rows.
#[derive(Debug)]
pub(crate) struct Digests(BTreeMap<String, u128>);

impl Digests {
    pub(crate) fn of(summary: &Summary) -> Self {
        let tables = summary.tables.iter().filter(|(_, table)| table.totals.rows > 0);
        Self(tables.map(|(name, table)| (name.clone(), table.totals.digest)).collect())
    }

    pub(crate) fn sum(&self) -> u128 {
        self.0.values().copied().fold(0, u128::wrapping_add)
    }

    pub(crate) fn record(&self) -> Vec<u8> {
        postcard::to_vec(&self.0).expect("digests are plain data")
    }

    /// Returns the name of a table whose rows differ from those of a record.
    pub(crate) fn changed_table(&self, record: &[u8]) -> io::Result<Option<String>> {
        let recorded: BTreeMap<String, u128> =
            postcard::from_bytes(record).map_err(io::Error::other)?;
        let mut names = self.0.keys().chain(recorded.keys());
        Ok(names.find(|name| self.0.get(*name) != recorded.get(*name)).cloned())
    }

    /// Returns them as CBOR, for diagnosis.
    pub(crate) fn dump(&self) -> Vec<u8> {
        let texts = self.0.iter().map(|(name, digest)| (name, format!("{digest:032x}")));
        encode(&texts.collect::<BTreeMap<_, _>>()).expect("digests are plain data")
    }
}

/// Returns the names whose data had been deleted when a record was made.
fn given_up_in(record: &[u8]) -> io::Result<Vec<String>> {
    let (_, rest) =
        postcard::take_from_bytes::<BTreeMap<String, u128>>(record).map_err(io::Error::other)?;
    if rest.is_empty() {
        return Ok(Vec::new());
    }
    postcard::from_bytes(rest).map_err(io::Error::other)
}

fn fold(digest: u128) -> u64 {
    (digest ^ digest >> 64) as u64
}

/// One replica's tables, as audits see them.
pub(crate) struct Audited {
    program: Option<u64>,
    /// The name of each table, and the fingerprint of its types.
    declared: Vec<(&'static str, u64)>,
    /// The names whose data is deleted at the start, and from each copy.
    given_up: Vec<String>,
    /// The state after the last command or copy.
    current: Mutex<(Slot, Arc<Summary>)>,
    audit: OnceLock<Arc<SharedAudit>>,
    skips: OnceLock<Arc<SharedSkips>>,
    last_panic: AtomicU64,
}

impl Audited {
    pub(crate) fn new(program: Option<u64>, schema: &Schema, state: State) -> Self {
        let tables = schema.own_tables().iter();
        let declared = tables.map(|table| (table.name, table.fingerprint.unwrap_or(0))).collect();
        let current = Mutex::new((state.slot, state.summary));
        Self {
            program,
            declared,
            given_up: schema.given_up.clone(),
            current,
            audit: OnceLock::new(),
            skips: OnceLock::new(),
            last_panic: AtomicU64::new(0),
        }
    }

    /// Reads the last panic of tables that were just opened or restored.
    pub(crate) fn inherit_panic(&self, schema: &Schema, state: &State) -> io::Result<()> {
        self.last_panic.store(panics::last_slot(schema, state)?.number(), Ordering::Relaxed);
        Ok(())
    }

    fn current(&self) -> MutexGuard<'_, (Slot, Arc<Summary>)> {
        self.current.lock()
    }

    pub(crate) fn update(&self, state: State) {
        *self.current() = (state.slot, state.summary);
    }

    fn digests(&self) -> Digests {
        Digests::of(&self.current().1)
    }

    pub(crate) fn access(self: &Arc<Self>) -> StateAccess {
        StateAccess {
            subject: Subject::Tables,
            inspector: Box::new(Arc::clone(self)),
            replayable: Arc::clone(self) as Arc<dyn Replayable>,
            pauses: Arc::default(),
        }
    }

    /// Returns whether the replay since the start may be made durable. Rule H20.
    pub(crate) fn may_be_stored(&self) -> bool {
        self.audit.get().is_none_or(|audit| !audit.status(AuditStatus::is_replay_in_doubt))
            && self.skips.get().is_none_or(|skips| !skips.awaits_digest())
    }

    /// Returns whether a panic may cost only its command, because the replicas agree on that.
    pub(crate) fn compares_panics(&self) -> bool {
        cfg!(panic = "unwind") && self.audit.get().is_some()
    }

    /// Returns how to apply the commands of a slot, or `None` if they must wait. Rule H24.
    pub(crate) fn begin(&self, slot: Slot) -> Option<Plan> {
        let Some(skips) = self.skips.get() else { return Some(Plan::default()) };
        let digest = self.comparable_digest(&self.current().1);
        skips.rules().begin(slot, digest)
    }

    fn comparable_digest(&self, summary: &Summary) -> Option<u64> {
        // A peer or an earlier build may still have the data that this replica has deleted.
        self.given_up.is_empty().then(|| fold(summary.totals().digest))
    }

    /// Reports the panics because of which the tables remain before a slot. Rule H25.
    pub(crate) fn on_stuck(&self, panics: Panics, before: &Summary) {
        let cause = if before.indexes.values().any(|index| !index.is_usable()) {
            Cause::Index
        } else if self.audit.get().is_some_and(|audit| audit.status(AuditStatus::is_diverged)) {
            Cause::State
        } else {
            Cause::Build
        };
        let skips = self.skips.get().expect("other tables do not catch panics");
        skips.on_panic(panics.undecided, cause, panics.last);
    }

    /// Notes a slot whose panics were skipped or undone.
    pub(crate) fn on_panic(&self, slot: Slot, panics: &Panics) {
        self.last_panic.store(slot.number(), Ordering::Relaxed);
        if let Some(audit) = self.audit.get().filter(|_| !panics.undecided.is_empty()) {
            audit.change(|status| status.on_panic(slot));
        }
    }

    /// Notes a slot before it is answered. It writes a few bytes, without an fsync.
    pub(crate) fn on_applied(&self, slot: Slot, summary: &Summary) -> io::Result<()> {
        let Some((audit, skips)) = self.audit.get().zip(self.skips.get()) else { return Ok(()) };
        let digest = self.comparable_digest(summary);
        if digest.is_some_and(|digest| skips.contradicts(slot, self.last_panic(), digest)) {
            audit.change(|status| status.on_contradicted(slot));
        }

        // A replay that has changed is neither answered nor stored.
        let AuditFacts { is_diverged, replay, panic, .. } = audit.status(AuditStatus::facts);
        if is_diverged && replay != ReplayCheck::Passed {
            return Ok(());
        }
        skips.on_progress(slot, self.last_panic(), panic.is_none(), digest.filter(|_| !is_diverged))
    }

    /// Returns a value to add to every form. Tables that have given up data are compared with those of
    /// another executable only if that has the same types and setting, and so has deleted the same.
    fn form_offset(&self) -> u64 {
        if self.given_up.is_empty() {
            return 0;
        }
        hash_bytes(&postcard::to_vec(&self.declared).expect("names and numbers are plain data"))
    }

    /// The first field covers all rows. The others only name the table that differs.
    fn inspection(&self) -> Inspection {
        let digests = self.digests();
        let of_table = |&(name, form)| (name, form, digests.0.get(name).copied().unwrap_or(0));
        let all = [("", 0, digests.sum())].into_iter().chain(self.declared.iter().map(of_table));

        let form_offset = self.form_offset();
        let field = |(name, form, digest): (&str, u64, u128)| {
            let form = form.wrapping_add(form_offset);
            let portable = Some(fold(digest));
            let path = if name.is_empty() { 0 } else { hash_bytes(name.as_bytes()) };
            (FieldDigest { path, form, portable, exact: None }, name.to_owned())
        };
        let (fields, paths) = all.take(FIELDS_MAX).map(field).unzip();

        let schema = Some(Fingerprint::TABLES_SCHEMA);
        let fingerprint = Fingerprint { program: self.program, schema, explicit: None, fields };
        Inspection { fingerprint, paths, cost: Duration::ZERO }
    }
}

impl Inspect for Arc<Audited> {
    fn inspect(&self, _: Depth, _: StringHash) -> BoxFuture<'static, io::Result<Inspection>> {
        ready(Ok(self.inspection())).boxed()
    }

    fn fork(&self) -> Option<Box<dyn Inspect>> {
        None
    }

    fn dump(&self) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        ready(Ok(self.digests().dump())).boxed()
    }
}

fn no_second_copy() -> io::Error {
    io::Error::other("tables have no second copy in memory")
}

impl Replayable for Audited {
    fn slot(&self) -> Slot {
        self.current().0
    }

    fn program(&self) -> u64 {
        self.program.unwrap_or(0)
    }

    fn fork(&self) -> Option<Box<dyn Replayable>> {
        let current = Mutex::new(self.current().clone());
        let audit = OnceLock::new();
        let last_panic = AtomicU64::new(0);
        Some(Box::new(Self {
            program: self.program,
            declared: Vec::new(),
            given_up: self.given_up.clone(),
            current,
            audit,
            skips: OnceLock::new(),
            last_panic,
        }))
    }

    fn capture(&self) -> io::Result<Capture> {
        let (slot, summary) = self.current().clone();
        let mut record = Digests::of(&summary).record();
        if !self.given_up.is_empty() {
            postcard::to_extend(&self.given_up, &mut record).map_err(io::Error::other)?;
        }
        Ok(Capture { slot, digests: record, state: Bytes::new(), cost: Duration::ZERO })
    }

    fn measure(&self, _: u64) -> Option<Measurement> {
        None
    }

    fn changed_field(&self, record: &[u8]) -> io::Result<Option<String>> {
        // A record from before the deletion covers the data that was deleted.
        let given_up = given_up_in(record)?;
        if self.given_up.iter().any(|name| !given_up.contains(name)) {
            return Ok(None);
        }
        self.digests().changed_table(record)
    }

    fn image(&self) -> io::Result<Vec<u8>> {
        Err(no_second_copy())
    }

    fn machine(&self, _: &[u8]) -> io::Result<Box<dyn Any + Send>> {
        Err(no_second_copy())
    }

    fn last_panic(&self) -> Slot {
        Slot::new(self.last_panic.load(Ordering::Relaxed))
    }

    fn build(&self) -> Option<u64> {
        self.program
    }

    fn observe_skips(&self, skips: &Arc<SharedSkips>) {
        self.skips.get_or_init(|| Arc::clone(skips));
    }

    fn observe(&self, audit: &Arc<SharedAudit>) {
        panics::watch_places();
        self.audit.get_or_init(|| Arc::clone(audit));
    }
}
