//! What a replica does at each marker: it reports its state, and then carries out the verdict.

use paxos_core::ids::{ClientId, Incarnation, ReplicaId, Slot};

use super::super::verdict::Impasse;
use super::super::{Action, Evidence, Marker, Provenance, Report, Subject};
use super::{Answer, AuditStatus, Choice, Findings, Replay, Stop, Task};

impl AuditStatus {
    /// Handles a marker in `slot`, on the incarnation whose client id is `own`. Rule H9.
    pub(crate) fn on_marker(
        &mut self,
        own: ClientId,
        slot: Slot,
        last_command: Slot,
        marker: Marker,
    ) -> Vec<Task> {
        match marker.action {
            _ if marker.to != own => Vec::new(),
            Action::Check(depth) => {
                vec![Task::Inspect(depth, Box::new(self.begin_check(slot, last_command)))]
            }
            _ if !self.has_reported(marker.check) => Vec::new(),
            Action::Keep => self.resume(),
            Action::KeepAsComplete => {
                if self.answer.as_ref().is_some_and(|answer| !answer.has_dropped_field) {
                    self.findings.provenance = Provenance::Complete;
                }
                self.resume()
            }
            Action::KeepAsUnanimous => {
                self.findings.mixed_since = None;
                self.is_recomputed = false;
                self.resume()
            }
            // Tables are copied on request. The marker only gives that copy a later slot.
            Action::Snapshot if self.subject == Subject::Tables => Vec::new(),
            Action::Snapshot => vec![Task::Snapshot],
            Action::Suspend { field, is_outdated } => self.suspend(field, is_outdated),
            Action::Refuse => self.withdraw(None, Some(Impasse::ChangedReplay)),
            Action::Withdraw { field } => self.withdraw(field, None),
            Action::Repair { field, source } => {
                let mut tasks = self.lose(field);
                tasks.push(Task::Repair(source));
                tasks
            }
        }
    }

    pub(super) fn begin_check(&mut self, slot: Slot, last_command: Slot) -> Report {
        let is_chosen = self.choice == Choice::Holds;
        self.answer =
            Some(Answer { slot, last_command, keeps_choice: is_chosen, ..Answer::default() });
        self.source = None;

        let Findings { provenance, mixed_since, is_suspended, is_outdated, .. } = self.findings;
        let is_upgraded = self.is_upgraded;
        let mut evidence = Evidence { is_suspended, is_chosen, is_upgraded, ..Evidence::default() };
        match self.replay {
            Replay::Unchecked | Replay::Pending(_) => {}
            Replay::Unchanged(slot) => evidence.unchanged_at = slot.number(),
            Replay::Changed { slot, .. } => evidence.changed_at = Some(slot.number()),
        }

        Report {
            fingerprint: None,
            provenance,
            is_diverged: self.is_diverged(),
            was_confirmed: self.is_confirmed,
            restored: self.restored.number(),
            mixed_since,
            evidence: Some(evidence),
            past: self.past.clone(),
            is_outdated,
            is_idle: self.confirmed_command == Some(last_command),
            panicked_at: self.unconfirmed_panic.map(Slot::number),
            is_panic_inherited: self.is_panic_inherited,
            is_recomputed: self.is_recomputed,
        }
    }

    /// Notes that the state was hashed for the check in `slot`, with the paths of its fields.
    pub(crate) fn on_hashed(&mut self, slot: Slot, paths: Vec<String>) {
        if let Some(answer) = self.answer.as_mut().filter(|answer| answer.slot == slot) {
            answer.paths = Some(paths);
        }
    }

    pub(in super::super) fn note_peers(
        &mut self,
        peers: impl Iterator<Item = (ReplicaId, Incarnation)>,
    ) {
        if let Some(answer) = &mut self.answer {
            answer.peers = peers.collect();
        }
    }

    /// Returns whether a peer ran as another incarnation at the last report.
    pub(in super::super) fn has_restarted(
        &self,
        peer: ReplicaId,
        incarnation: Incarnation,
    ) -> bool {
        let mut peers = self.answer.iter().flat_map(|answer| &answer.peers);
        peers.any(|(id, earlier)| *id == peer && *earlier != incarnation)
    }

    pub(super) fn has_reported(&self, slot: Slot) -> bool {
        self.answer.as_ref().is_some_and(|answer| answer.slot == slot && answer.paths.is_some())
    }

    /// Names a field of the last report and its slot, for a message.
    fn locate(&self, field: Option<u16>) -> String {
        let Some(Answer { slot, paths, .. }) = &self.answer else { return String::new() };
        let path = field.and_then(|index| paths.as_ref()?.get(usize::from(index)));
        let location = path.filter(|path| !path.is_empty()).map(|path| format!(" in `{path}`"));
        format!("{} after {slot}", location.unwrap_or_default())
    }

    pub(super) fn resume(&mut self) -> Vec<Task> {
        // The verdict has kept an earlier state. Any other verdict still counts, or tables that each
        // new slot outvotes would never be repaired.
        if self.answer.as_ref().is_some_and(|answer| answer.outvoted_in > Some(answer.slot)) {
            return Vec::new();
        }

        self.end_dispute();
        self.findings.diverged = None;
        self.verify();
        // A choice that is no longer needed must not decide a later dispute.
        if !self.answer.as_ref().is_some_and(|answer| answer.keeps_choice) {
            self.end_choice(Choice::None);
        }
        vec![Task::Store]
    }

    pub(super) fn end_dispute(&mut self) {
        self.findings.is_suspended = false;
        self.findings.is_outdated = false;
        self.impasse = None;
    }

    pub(super) fn end_choice(&mut self, outcome: Choice) {
        if self.choice == Choice::Holds {
            self.choice = outcome;
        }
    }

    /// Stops serving from a state that may yet be kept. Rule H17.
    pub(super) fn suspend(&mut self, field: Option<u16>, is_outdated: bool) -> Vec<Task> {
        let mut task = Task::Store;
        if !self.is_diverged() {
            let location = self.locate(field);
            let cause = format!(
                "the replicas' states differed{location}, and none has a majority that can decide"
            );
            self.findings.is_suspended = true;
            self.findings.diverged = Some(cause.clone());
            task = Task::Stop(Stop::Dispute, cause);
        }

        self.impasse = Some(Impasse::Dispute);
        self.findings.is_outdated |= is_outdated && self.findings.is_suspended;
        vec![task]
    }

    fn withdraw(&mut self, field: Option<u16>, impasse: Option<Impasse>) -> Vec<Task> {
        // Such a replica stores no verdict, so that its previous release serves at once.
        let tasks = if self.has_changed_replay() { Vec::new() } else { self.lose(field) };
        self.impasse = impasse;
        tasks
    }

    /// Stops serving, and raises the alarm. Rule H12.
    fn lose(&mut self, field: Option<u16>) -> Vec<Task> {
        let had_lost = self.has_lost();
        self.end_dispute();
        self.end_choice(Choice::Overruled);
        if had_lost {
            return Vec::new();
        }

        let mut tasks = Vec::new();
        let cause = if let Replay::Changed { slot, field } = &self.replay {
            format!("replaying the log up to {slot} changed this replica's state in `{field}`")
        } else {
            tasks.push(Task::CountDifference);
            format!("this replica's state differed from the cluster's{}", self.locate(field))
        };
        let stop = if self.findings.alarm.is_none() { Stop::FirstLoss } else { Stop::LaterLoss };
        self.findings.alarm.get_or_insert_with(|| cause.clone());
        self.findings.diverged = Some(cause.clone());
        tasks.push(Task::Stop(stop, cause));
        tasks
    }
}
