//! One replica: its real [`Skips`], with a model of its tables and its files.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{ReplicaId, Slot};

use super::rules::{Cause, Entry, Instance, Note, Progress, Skips, Start};

/// A set of the two commands of a slot. Each position is also its own bit.
pub(super) type Positions = u32;

/// What a build does with a [`Value::Malformed`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Build {
    Correct,
    /// It panics in the first command.
    Panics,
    /// Another build of the code of [`Build::Panics`].
    Rebuilt,
    PanicsInBoth,
    /// An index panics on the first command's row, and in every command once a copy has that row.
    PanicsInIndex,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Value {
    Ordinary,
    /// Two commands, on which some builds panic.
    Malformed,
    Entry(Entry),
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
    /// The rejected commands of each slot with commands.
    pub(super) rejected: Vec<(Slot, Positions)>,
    has_malformed_row: bool,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Node {
    pub(super) build: Build,
    pub(super) client: u64,
    /// Whether this machine panics on malformed commands whatever its build.
    pub(super) is_faulty: bool,
    pub(super) rules: Skips,
    /// The client id of each peer that has not timed out.
    pub(super) heard: BTreeMap<ReplicaId, u64>,
    /// The silent members that health has named, each with the slot of its panic.
    pub(super) named: BTreeSet<(Slot, ReplicaId)>,
    /// The apply task's slot, which is below that of the tables after a start.
    pub(super) applied: Slot,
    pub(super) tables: Tables,
    pub(super) committed_at_start: Slot,
    pub(super) logged: Slot,
    pub(super) snapshot: Slot,
    /// For the checker only: this incarnation has read all build lists after this slot.
    pub(super) reads_after: Slot,
    stored: Tables,
    recorded: u64,
    synced_note: Note,
    /// For the checker only: the slot of the last panic that has caused a copy.
    pub(super) copied_for: Slot,
}

impl Node {
    pub(super) fn empty(id: ReplicaId, build: Build) -> Self {
        let client = u64::from(id.number()) << 48;
        let rules = Skips::new(Instance { client, build: build as u64 }, &Start::default());
        Self {
            build,
            client,
            is_faulty: false,
            synced_note: rules.note(),
            rules,
            heard: BTreeMap::new(),
            named: BTreeSet::new(),
            applied: Slot::ZERO,
            tables: Tables::default(),
            committed_at_start: Slot::ZERO,
            logged: Slot::ZERO,
            snapshot: Slot::ZERO,
            reads_after: Slot::ZERO,
            stored: Tables::default(),
            recorded: 0,
            copied_for: Slot::ZERO,
        }
    }

    /// Returns whether the tables may be stored and copied. Rule H20.
    pub(super) fn has_reached_record(&self) -> bool {
        self.recorded <= self.tables.progress.applied
    }

    pub(super) fn read(&mut self, value: &Value) {
        let slot = self.rules.read().next();
        let entry = if let Value::Entry(entry) = value { Some(entry.clone()) } else { None };
        self.rules.on_chosen(slot, entry);
        self.logged = self.logged.max(slot);
    }

    /// Applies the next slot, or begins to wait before it.
    pub(super) fn apply(&mut self, value: &Value) {
        let slot = self.applied.next();
        if !matches!(value, Value::Entry(_)) && slot.number() > self.tables.progress.applied {
            self.run_commands(slot, *value == Value::Malformed);
        }
        if self.rules.waits_at().is_none() {
            self.applied = slot;
            self.rules.forget_through(slot);
        }
    }

    fn run_commands(&mut self, slot: Slot, is_malformed: bool) {
        let Some(plan) = self.rules.begin(slot) else { return };
        let (panics, cause): (&[u32], _) = match self.build {
            Build::PanicsInIndex if self.tables.has_malformed_row => (&[1], Cause::Index),
            _ if !is_malformed => (&[], Cause::Build),
            Build::Correct if !self.is_faulty => (&[], Cause::Build),
            Build::PanicsInBoth => (&[1, 2], Cause::Build),
            Build::Correct | Build::Panics | Build::Rebuilt | Build::PanicsInIndex => {
                (&[1], Cause::Build)
            }
        };
        let mut undecided = panics.to_vec();
        undecided.retain(|position| !plan.skipped.contains(position));
        if !undecided.is_empty() {
            return self.rules.on_panic(undecided, cause);
        }

        let rejected = plan.skipped.iter().fold(0, |set, position| set | position);
        self.tables.rejected.push((slot, rejected));
        self.tables.has_malformed_row |= is_malformed && !plan.skipped.contains(&1);
        self.tables.progress.applied = slot.number();
        if rejected != 0 {
            self.tables.progress.last_panic = slot.number();
            self.store();
        }
        self.rules.on_progress(self.tables.progress, true);
    }

    fn store(&mut self) {
        if self.has_reached_record() {
            self.stored.clone_from(&self.tables);
        }
    }

    pub(super) fn write_record(&mut self) {
        self.recorded = self.recorded.max(self.tables.progress.applied);
    }

    pub(super) fn trim(&mut self) {
        if self.has_reached_record() {
            self.store();
            self.snapshot = self.applied;
        }
    }

    pub(super) fn restore(&mut self, source: &Self) {
        self.applied = source.applied;
        self.snapshot = source.applied;
        self.logged = self.logged.max(source.applied);
        if source.applied.number() > self.tables.progress.applied {
            self.tables.clone_from(&source.tables);
        }
        self.tables.progress.applied = self.tables.progress.applied.max(source.applied.number());
        self.stored.clone_from(&self.tables);

        if self.applied > self.rules.read() {
            self.reads_after = self.applied;
        }
        self.rules.on_installed(self.applied);
        self.rules.on_progress(self.tables.progress, true);
        self.rules.forget_through(self.applied);
    }

    pub(super) fn restart(&mut self, stop: Stop, build: Build) {
        if stop == Stop::Clean {
            self.write_record();
            self.store();
        }
        self.tables.clone_from(&self.stored);

        let start = Start {
            note: match stop {
                Stop::Clean | Stop::Kill | Stop::LatePowerLoss => Some(self.rules.note()),
                Stop::PowerLoss => Some(self.synced_note),
                Stop::TornNote => None,
            },
            is_note_current: matches!(stop, Stop::Clean | Stop::Kill),
            snapshot: self.snapshot,
            logged: self.logged,
            recorded: if self.has_reached_record() { Slot::ZERO } else { Slot::new(self.recorded) },
            tables: self.tables.progress,
            accepts_change: false,
        };
        self.committed_at_start =
            if stop == Stop::Clean { self.rules.read() } else { self.snapshot };
        self.build = build;
        self.client += 1;
        self.applied = self.snapshot;
        self.reads_after = self.snapshot;
        self.heard.clear();
        self.named.clear();
        let epoch = self.rules.epoch;
        self.rules = Skips::new(Instance { client: self.client, build: build as u64 }, &start);
        self.rules.epoch = epoch;
        self.synced_note = self.rules.note();
    }
}
