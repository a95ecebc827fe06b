//! One replica: its real [`Skips`] and [`AuditStatus`], with a model of its tables and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use paxos_core::ids::{ReplicaId, Slot};

use crate::equal_states::audit::{
    AuditStatus, Findings, Marker, Past, RecordHead, Replayed, Report, Subject,
};
use crate::equal_states::copies::Claim;
use crate::equal_states::skips::{Cause, Entry, Instance, Note, Progress, Skips, Start};

/// What has become of a slot: a bit for each of its two commands that has panicked, and [`REFUSED`].
pub(super) type Outcome = u32;
/// The outcome of each slot with commands.
pub(super) type Outcomes = Vec<(Slot, Outcome)>;

pub(super) const REFUSED: Outcome = 4;

/// What an app's code does with a [`Value::Malformed`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Code {
    Correct,
    /// Like [`Code::Correct`], but it also refuses a [`Value::Fragile`].
    Strict,
    /// It panics in the first command.
    Panics,
    /// Another build of [`Code::Panics`].
    Rebuilt,
    PanicsInBoth,
    /// An index panics on the first command's row, and in every command once a copy has that row.
    PanicsInIndex,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Library {
    /// It knows no skips, and undoes each panic at once. Its logs and tables still open, and its
    /// peers follow rule H22, as they do beside any member that announces no skips.
    V016,
    Current,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Build(pub(super) Code, pub(super) Library);

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Value {
    Ordinary,
    /// A command whose effect a correction changes too.
    Fragile,
    /// Two commands, on which some builds panic.
    Malformed,
    Entry(Entry),
    Markers(Vec<Marker>),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Stop {
    Clean,
    Kill,
    /// The note is that of the start.
    PowerLoss,
    /// The note happens to have all its writes.
    LatePowerLoss,
    /// The power loss leaves no readable note, so the earlier build is unknown.
    TornNote,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Tables {
    pub(super) progress: Progress,
    pub(super) outcomes: Outcomes,
    has_malformed_row: bool,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Record {
    slot: Slot,
    digest: u64,
    pub(super) build: Build,
    was_confirmed: bool,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Node {
    pub(super) build: Build,
    pub(super) client: u64,
    /// Whether this machine panics on malformed commands whatever its build.
    pub(super) is_faulty: bool,
    pub(super) rules: Skips,
    pub(super) status: AuditStatus,
    /// The answer to the last check, with the outcomes at its slot.
    pub(super) report: Option<(Slot, Report, Outcomes)>,
    /// The source of the repair that the apply task waits for.
    pub(super) repair: Option<ReplicaId>,
    /// The client id of each peer that has not timed out.
    pub(super) heard: BTreeMap<ReplicaId, u64>,
    /// The apply task's slot, which is below that of the tables after a start.
    pub(super) applied: Slot,
    pub(super) tables: Tables,
    pub(super) committed_at_start: Slot,
    /// The last slot of its log, and the last one before a gap.
    pub(super) logged: Slot,
    pub(super) held: Slot,
    pub(super) snapshot: Slot,
    stored: Tables,
    pub(super) record: Option<Record>,
    recorded_past: Option<(Slot, Past)>,
    synced_note: Note,
    pub(super) observed: Observed,
}

/// For the checker only.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Observed {
    /// This incarnation has read all build lists after this slot.
    pub(super) reads_after: Slot,
    /// The slot of the last panic that has caused a copy.
    pub(super) copied_for: Slot,
    /// The silent members that health has named, each with the slot of its panic.
    pub(super) named: BTreeSet<(Slot, ReplicaId)>,
    /// The last outcomes that the replica has heard confirmed, and those that a crash would leave.
    pub(super) confirmed: Outcomes,
    pub(super) recorded_confirmed: Outcomes,
}

pub(super) fn digest(outcomes: &[(Slot, Outcome)]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(outcomes)
}

impl Build {
    pub(super) fn id(self) -> u64 {
        self.0 as u64 * 4 + self.1 as u64
    }
}

impl Node {
    pub(super) fn empty(id: ReplicaId, build: Build) -> Self {
        let client = u64::from(id.number()) << 48;
        let rules = Skips::new(Instance { client, build: build.id() }, &Start::default());
        Self {
            build,
            client,
            is_faulty: false,
            synced_note: rules.note(),
            rules,
            status: AuditStatus::new(Subject::Tables, Findings::default(), Slot::ZERO),
            report: None,
            repair: None,
            heard: BTreeMap::new(),
            applied: Slot::ZERO,
            tables: Tables::default(),
            committed_at_start: Slot::ZERO,
            logged: Slot::ZERO,
            held: Slot::ZERO,
            snapshot: Slot::ZERO,
            stored: Tables::default(),
            record: None,
            recorded_past: None,
            observed: Observed::default(),
        }
    }

    pub(super) fn runs(&self, library: Library) -> bool {
        self.build.1 == library
    }

    /// Release 0.1.6 only keeps tables that are in doubt to themselves.
    pub(super) fn claim(&self) -> Claim {
        let claim = self.status.claim();
        if self.runs(Library::Current) {
            return claim;
        }
        Claim { is_in_doubt: claim.is_in_doubt, ..Claim::assumed() }
    }

    pub(super) fn serves(&self) -> bool {
        self.status.may_be_recorded()
            && !self.status.is_diverged()
            && !self.status.is_replay_in_doubt()
    }

    /// Returns whether a copy can be made: the tables are not ahead of the apply task.
    pub(super) fn has_state_above(&self, slot: Slot) -> bool {
        self.applied > slot && self.applied.number() >= self.tables.progress.applied
    }

    pub(super) fn suspend(&mut self, is_different: bool) {
        if self.runs(Library::Current) {
            self.status.on_contested("", is_different);
        }
    }

    pub(super) fn read(&mut self, value: &Value) {
        let slot = self.rules.last_read().next();
        let entry = if let Value::Entry(entry) = value { Some(entry.clone()) } else { None };
        let overruled = self.rules.on_chosen(slot, entry.filter(|_| !self.runs(Library::V016)));
        if overruled.is_some() && self.runs(Library::Current) {
            self.status.on_overruled("");
        }
        self.logged = self.logged.max(slot);
        self.held = self.held.max(slot);
    }

    /// Applies the next slot, or begins to wait before it. Returns whether it ran its commands.
    pub(super) fn apply(&mut self, value: &Value) -> bool {
        let slot = self.applied.next();
        let has_commands = !matches!(value, Value::Entry(_) | Value::Markers(_))
            && slot.number() > self.tables.progress.applied;
        if has_commands {
            self.run_commands(slot, value);
        }
        if self.rules.waits_at().is_some() {
            return false;
        }

        self.applied = slot;
        self.rules.forget_through(slot);
        if self.status.pending_record() == Some(slot) {
            let recorded = self.record.as_ref().map(|record| record.digest);
            let is_same = recorded == Some(digest(&self.tables.outcomes));
            let replayed = if is_same { Replayed::Same } else { Replayed::Changed(String::new()) };
            self.status.on_replayed(replayed);
        }
        has_commands
    }

    fn panics(&self, value: &Value) -> (&'static [u32], Cause) {
        let cause = if self.status.is_diverged() { Cause::State } else { Cause::Build };
        match self.build.0 {
            Code::PanicsInIndex if self.tables.has_malformed_row => (&[1], Cause::Index),
            _ if *value != Value::Malformed => (&[], cause),
            Code::Correct | Code::Strict if !self.is_faulty => (&[], cause),
            Code::PanicsInBoth => (&[1, 2], cause),
            Code::Correct | Code::Strict | Code::Panics | Code::Rebuilt | Code::PanicsInIndex => {
                (&[1], cause)
            }
        }
    }

    fn run_commands(&mut self, slot: Slot, value: &Value) {
        let Some(plan) = self.rules.begin(slot, Some(digest(&self.tables.outcomes))) else {
            return;
        };
        let (panics, cause) = self.panics(value);
        let mut undecided = panics.to_vec();
        undecided.retain(|position| !plan.skipped.contains(position));
        if !undecided.is_empty() {
            if !plan.undoes_panics {
                return self.rules.on_panic(undecided, cause);
            }
            self.status.on_panic(slot);
        }

        let rejected = plan.skipped.iter().chain(panics).fold(0, |set, position| set | position);
        let is_refused = *value == Value::Fragile && self.build.0 == Code::Strict;
        self.tables.outcomes.push((slot, rejected | if is_refused { REFUSED } else { 0 }));
        self.tables.has_malformed_row |= *value == Value::Malformed && rejected & 1 == 0;
        self.tables.progress.applied = slot.number();
        if rejected != 0 {
            self.tables.progress.last_panic = slot.number();
            self.store();
        }

        if !self.status.is_diverged() || !self.status.is_replay_in_doubt() {
            let is_decided = self.status.unconfirmed_panic().is_none();
            self.rules.on_progress(self.tables.progress, is_decided);
        }
    }

    /// Returns whether the tables may be stored.
    fn store(&mut self) -> bool {
        let is_allowed = !self.status.is_replay_in_doubt();
        if is_allowed {
            self.stored.clone_from(&self.tables);
        }
        is_allowed
    }

    pub(super) fn write_record(&mut self) {
        if !self.status.may_be_recorded() {
            return;
        }

        let slot = Slot::new(self.tables.progress.applied);
        if slot > self.record.as_ref().map_or(Slot::ZERO, |record| record.slot) {
            let was_confirmed = self.status.is_confirmed();
            let digest = digest(&self.tables.outcomes);
            self.record = Some(Record { slot, digest, build: self.build, was_confirmed });
        }
        if self.status.has_past_to_record(slot) {
            self.write_past(slot);
        }
        self.observed.recorded_confirmed.clone_from(&self.observed.confirmed);
    }

    fn write_past(&mut self, slot: Slot) {
        let past = self.status.past().cloned();
        self.status.on_past_recorded(past.as_ref());
        self.recorded_past = past.map(|past| (slot, past));
    }

    pub(super) fn trim(&mut self) {
        if self.store() {
            self.snapshot = self.applied;
        }
    }

    pub(super) fn restore(&mut self, source: &Self) {
        self.applied = source.applied;
        self.snapshot = source.applied;
        self.logged = self.logged.max(source.applied);
        self.held = self.held.max(source.applied);
        if source.applied.number() > self.tables.progress.applied {
            self.tables.clone_from(&source.tables);
        }
        self.tables.progress.applied = self.tables.progress.applied.max(source.applied.number());
        self.stored.clone_from(&self.tables);

        if self.applied > self.rules.last_read() {
            self.observed.reads_after = self.applied;
        }
        let is_decided = !self.rules.undoes_panics;
        self.rules.on_installed(self.applied);
        self.rules.on_copied(Slot::new(self.tables.progress.applied));
        self.rules.on_progress(self.tables.progress, is_decided);
        self.rules.forget_through(self.applied);

        let panic = if is_decided { 0 } else { self.tables.progress.last_panic };
        self.status.on_restored(self.applied);
        self.status.on_panic_found(Slot::new(panic), Slot::ZERO);
        self.write_past(Slot::ZERO);
        self.report = None;
        self.repair = None;
    }

    /// Reads the record and the past, as [`AuditStatus`] does at a start.
    fn load_status(&mut self) {
        let restored = self.snapshot.max(Slot::new(self.tables.progress.applied));
        self.status = AuditStatus::new(Subject::Tables, self.status.findings.clone(), restored);
        if let Some(Record { slot, build, was_confirmed, .. }) = self.record {
            let is_of_other_program = build != self.build;
            self.status.on_record_found(RecordHead { slot, was_confirmed, is_of_other_program });
        }
        if let Some((slot, past)) = self.recorded_past.clone() {
            self.status.on_past_found(slot, past);
        }
    }

    pub(super) fn restart(&mut self, stop: Stop, build: Build) {
        if stop == Stop::Clean {
            self.write_record();
            self.store();
        }
        let note = match stop {
            Stop::Clean | Stop::Kill | Stop::LatePowerLoss => Some(self.rules.note()),
            Stop::PowerLoss => Some(self.synced_note),
            Stop::TornNote => None,
        };
        let has_notes = !self.runs(Library::V016) && build.1 != Library::V016;

        self.committed_at_start =
            if stop == Stop::Clean { self.rules.last_read() } else { self.snapshot };
        self.build = build;
        self.client += 1;
        self.applied = self.snapshot;
        self.tables.clone_from(&self.stored);
        self.report = None;
        self.repair = None;
        self.heard.clear();
        self.observed.reads_after = self.snapshot;
        self.observed.named.clear();
        self.observed.confirmed.clone_from(&self.observed.recorded_confirmed);
        self.load_status();

        let start = Start {
            note: note.filter(|_| has_notes),
            is_note_current: matches!(stop, Stop::Clean | Stop::Kill),
            snapshot: self.snapshot,
            logged: self.logged,
            recorded: self.status.pending_record().unwrap_or_default(),
            tables: self.tables.progress,
            accepts_change: false,
        };
        let epoch = self.rules.epoch;
        self.rules = Skips::new(Instance { client: self.client, build: build.id() }, &start);
        self.rules.epoch = epoch;
        self.synced_note = self.rules.note();

        let recorded = self.record.as_ref().map_or(Slot::ZERO, |record| record.slot);
        let decided = recorded.max(Slot::new(self.synced_note.decided_panic));
        let foreign = Slot::new(self.synced_note.foreign_through);
        self.status.on_panic_found(Slot::new(self.tables.progress.last_panic), decided);
        self.status.on_log_found(foreign, self.record.is_some());
    }
}
