//! One replica: its real [`AuditStatus`], with a model of its state machine and its files.

use paxos_core::ids::{Incarnation, ReplicaId, Slot};

use crate::equal_states::audit::{
    AuditStatus, FieldDigest, Findings, Fingerprint, Marker, Past, RecordHead, Replayed, Subject,
};
use crate::equal_states::skips::{Instance, Note, Progress, Skips, Start};

/// Either of two releases.
pub(crate) type Release = u8;

/// A state, as the effect of each of its commands. It descends from its prefixes.
pub(crate) type Effects = Vec<u8>;

/// The effect of a command that has panicked.
pub(crate) const UNDONE: u8 = 2;

/// What goes wrong in every command but the first.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Bug {
    /// Nothing: the service is correct.
    None,
    /// Each release gives it another effect.
    ReleasesDiffer,
    /// It panics in release 1.
    ReleasePanics,
    /// It panics on this replica, until that restarts.
    ReplicaPanics(ReplicaId),
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct State {
    pub(crate) slot: Slot,
    pub(crate) effects: Effects,
}

impl State {
    /// Applies the log up to `slot`. `commands` has the slot of each command.
    pub(crate) fn advance(&mut self, commands: &[Slot], slot: Slot, effect: u8) {
        let count = commands.iter().filter(|command| **command <= slot).count();
        for index in self.effects.len()..count {
            self.effects.push(if index == 0 { 0 } else { effect });
        }
        self.slot = self.slot.max(slot);
    }

    pub(crate) fn last_command(&self, commands: &[Slot]) -> Slot {
        commands[..self.effects.len()].last().copied().unwrap_or_default()
    }

    fn last_panic(&self, commands: &[Slot]) -> Slot {
        self.effects
            .iter()
            .rposition(|effect| *effect == UNDONE)
            .map_or(Slot::ZERO, |index| commands[index])
    }

    pub(crate) fn fingerprint(&self, release: Release) -> Fingerprint {
        let digest = self.effects.iter().fold(1, |digest, effect| digest * 3 + u64::from(*effect));
        let field = FieldDigest { path: 0, form: 0, portable: Some(digest), exact: None };
        let schema = Some(Fingerprint::TABLES_SCHEMA);
        Fingerprint { program: Some(release.into()), schema, explicit: None, fields: vec![field] }
    }
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Record {
    state: State,
    pub(crate) release: Release,
    was_confirmed: bool,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Node {
    bug: Bug,
    /// The effect that this incarnation gives a command.
    pub(crate) effect: u8,
    pub(crate) release: Release,
    pub(crate) incarnation: Incarnation,
    pub(crate) status: AuditStatus,
    pub(crate) state: State,
    /// The markers for this incarnation that it has yet to apply.
    pub(crate) markers: Vec<(Slot, Marker)>,
    pub(crate) snapshot: State,
    pub(crate) record: Option<Record>,
    recorded_past: Option<(Slot, Past)>,
    /// Absent where no command panics, because it would only multiply the worlds.
    note: Option<Note>,
    /// For the checker only: the last state that the replica has heard a majority confirm, and that
    /// state as of its last record.
    pub(crate) confirmed: Effects,
    recorded_confirmed: Effects,
}

impl Bug {
    pub(crate) fn panics(self) -> bool {
        matches!(self, Self::ReleasePanics | Self::ReplicaPanics(_))
    }

    fn effect(self, release: Release) -> u8 {
        match self {
            Self::ReleasesDiffer => release,
            Self::ReleasePanics => release * UNDONE,
            Self::None | Self::ReplicaPanics(_) => 0,
        }
    }
}

impl Node {
    pub(crate) fn empty(subject: Subject, bug: Bug, release: Release) -> Self {
        Self {
            bug,
            effect: bug.effect(release),
            release,
            incarnation: Incarnation::first(0),
            status: AuditStatus::new(subject, Findings::default(), Slot::ZERO),
            state: State::default(),
            markers: Vec::new(),
            snapshot: State::default(),
            record: None,
            recorded_past: None,
            note: bug.panics().then(|| Note { build: release.into(), ..Note::default() }),
            confirmed: Effects::new(),
            recorded_confirmed: Effects::new(),
        }
    }

    pub(crate) fn serves(&self) -> bool {
        !self.status.is_diverged()
            && !self.status.is_unverified()
            && self.status.unconfirmed_panic().is_none()
    }

    /// Applies the log up to `slot`. Tables are stored after each panic.
    pub(crate) fn advance(&mut self, commands: &[Slot], slot: Slot) {
        let new = commands.iter().skip(self.state.effects.len());
        for &command in new.take_while(|command| **command <= slot) {
            self.state.advance(commands, command, self.effect);
            if self.state.effects.last() == Some(&UNDONE) {
                self.status.on_panic(command);
                self.write_snapshot();
            }
            if !self.status.is_diverged() || !self.status.is_replay_in_doubt() {
                self.write_note(commands, self.status.unconfirmed_panic().is_none());
            }
        }
        self.state.slot = self.state.slot.max(slot);
    }

    fn write_note(&mut self, commands: &[Slot], is_decided: bool) {
        let Some(note) = &mut self.note else { return };
        let applied = self.state.last_command(commands).number();
        let last_panic = self.state.last_panic(commands).number();

        let start = Start { note: Some(*note), is_note_current: true, ..Start::default() };
        let mut skips = Skips::new(Instance { client: 0, build: note.build }, &start);
        skips.on_progress(Progress { applied, last_panic }, is_decided);
        *note = skips.note();
    }

    pub(crate) fn write_record(&mut self, commands: &[Slot]) {
        if !self.status.may_be_recorded() {
            return;
        }

        let slot = self.state.last_command(commands);
        if slot > self.record.as_ref().map_or(Slot::ZERO, |record| record.state.slot) {
            let state = State { slot, ..self.state.clone() };
            let was_confirmed = self.status.is_confirmed();
            self.record = Some(Record { state, release: self.release, was_confirmed });
        }
        if self.status.has_past_to_record(slot) {
            self.write_past(slot);
        }
        self.recorded_confirmed.clone_from(&self.confirmed);
    }

    fn write_past(&mut self, slot: Slot) {
        let past = self.status.past().cloned();
        self.status.on_past_recorded(past.as_ref());
        self.recorded_past = past.map(|past| (slot, past));
    }

    /// Returns whether the state may be stored.
    pub(crate) fn write_snapshot(&mut self) -> bool {
        let is_allowed = !self.status.is_replay_in_doubt();
        if is_allowed {
            self.snapshot.clone_from(&self.state);
        }
        is_allowed
    }

    pub(crate) fn shut_down(&mut self, commands: &[Slot]) {
        self.write_record(commands);
        if self.status.subject() == Subject::Tables {
            self.write_snapshot();
        }
    }

    /// Starts from the files, and replays as far as the earlier incarnation had applied.
    pub(crate) fn start(&mut self, commands: &[Slot], release: Release, has_lost_power: bool) {
        let applied = self.state.slot;
        let findings = self.status.findings.clone();
        self.status = AuditStatus::new(self.status.subject(), findings, self.snapshot.slot);
        self.release = release;
        self.effect = self.bug.effect(release);
        self.incarnation = self.incarnation.following(0);
        self.state.clone_from(&self.snapshot);
        self.markers.clear();
        self.confirmed.clone_from(&self.recorded_confirmed);

        let expected = self.record.clone().filter(|record| {
            self.status.on_record_found(RecordHead {
                slot: record.state.slot,
                was_confirmed: record.was_confirmed,
                is_of_other_program: record.release != release,
            })
        });
        if let Some((slot, past)) = self.recorded_past.clone() {
            self.status.on_past_found(slot, past);
        }

        let recorded = self.record.as_ref().map_or(Slot::ZERO, |record| record.state.slot);
        if let Some(note) = &mut self.note {
            let logged = commands.last().copied().unwrap_or_default();
            let start = Start {
                note: Some(*note),
                is_note_current: !has_lost_power,
                logged,
                ..Start::default()
            };
            *note = Skips::new(Instance { client: 0, build: release.into() }, &start).note();

            let decided = recorded.max(Slot::new(note.decided_panic));
            self.status.on_panic_found(self.state.last_panic(commands), decided);
            self.status.on_log_found(Slot::new(note.foreign_through), self.record.is_some());
        }

        if let Some(record) = expected {
            self.advance(commands, record.state.slot);
            let is_same = self.state.effects.starts_with(&record.state.effects);
            let replayed = if is_same { Replayed::Same } else { Replayed::Changed(String::new()) };
            self.status.on_replayed(replayed);
        }
        self.advance(commands, applied);
    }

    pub(crate) fn restore(&mut self, commands: &[Slot], state: State) {
        self.status.on_restored(state.slot);
        self.status.on_panic_found(state.last_panic(commands), Slot::ZERO);
        self.write_past(Slot::ZERO);
        self.markers.retain(|(slot, _)| *slot > state.slot);
        self.snapshot.clone_from(&state);
        self.state = state;
        self.write_note(commands, false);
        self.confirmed.clear();
        self.recorded_confirmed.clear();
    }

    /// Drops the wording of the findings, so that worlds which differ only in it count as one.
    pub(crate) fn forget_messages(&mut self) {
        self.status.findings.alarm = None;
        self.status.findings.diverged.iter_mut().for_each(String::clear);
    }
}
