//! What audits have found out about this replica's state.
//!
//! # Invariants
//!
//! - A verdict or a notice applies only to the state that was reported for its check.
//! - The past is that of the current state, or of the recorded one if the replay has changed it.

mod markers;

use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use super::verdict::Impasse;
use super::{Depth, Past, Provenance, Report, Subject};
use crate::equal_states::copies::{Basis, Claim};
use crate::equal_states::visibility::{AuditFacts, ReplayCheck, Verification};

/// The part of a status that is stored as soon as it changes.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Findings {
    pub(crate) provenance: Provenance,
    /// The difference because of which the replica does not serve.
    pub(crate) diverged: Option<String>,
    /// The first difference since an operator cleared the alarm.
    pub(crate) alarm: Option<String>,
    /// The slot from which the replica has run beside a release without audits, until all members
    /// have agreed with it.
    pub(crate) mixed_since: Option<u64>,
    /// Whether `diverged` stems from a dispute, and not from a lost verdict.
    #[serde(skip)]
    pub(crate) is_suspended: bool,
    /// Whether another party to that dispute has a confirmation that this state lacks, or has outvoted it.
    #[serde(skip)]
    pub(crate) is_outdated: bool,
}

/// Describes the state that an earlier incarnation has recorded.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct RecordHead {
    pub(crate) slot: Slot,
    /// Whether a majority had agreed with that incarnation.
    pub(crate) was_confirmed: bool,
    pub(crate) is_of_other_program: bool,
}

/// How a replay compares with the record.
#[derive(Debug)]
pub(crate) enum Replayed {
    Same,
    /// It differs in this field.
    Changed(String),
    /// It differs, and an operator has accepted that.
    Accepted,
    NotComparable,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
enum Replay {
    /// There is no record, or it is no evidence for other replicas.
    #[default]
    Unchecked,
    Pending(RecordHead),
    Unchanged(Slot),
    Changed {
        slot: Slot,
        field: String,
    },
}

/// What has become of an operator's choice of this state.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Choice {
    #[default]
    None,
    /// It holds until a majority has confirmed the state.
    Holds,
    /// Another state was kept first.
    Overruled,
}

/// What brings a replica that does not serve back into service.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Remedy {
    /// A restart with the previous release, or with `accept_changed_replay`.
    PreviousRelease,
    /// The absent voters, or `keep-state`.
    Choice,
    /// A repair, which needs no operator.
    Repair,
}

/// Why a replica has stopped serving.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stop {
    Dispute,
    FirstLoss,
    /// It has lost a verdict while its alarm was raised.
    LaterLoss,
}

/// Something that the apply task must do before it applies the next slot.
#[derive(Debug)]
pub(crate) enum Task {
    /// Hash the state, and complete the report.
    Inspect(Depth, Box<Report>),
    /// Make a snapshot for the replicas that are repaired.
    Snapshot,
    /// Store the findings, and answer the requests that have waited.
    Store,
    /// Count a state that differs.
    CountDifference,
    /// Log the cause, drop the cached replies, store the findings and save the state.
    Stop(Stop, String),
    /// Restore a snapshot of this replica, and then call [`AuditStatus::on_repaired`].
    Repair(ReplicaId),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Source {
    past: Option<Past>,
}

/// The last check, unless a snapshot was restored since.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Answer {
    slot: Slot,
    last_command: Slot,
    /// The path of each reported field, once the state is hashed.
    paths: Option<Vec<String>>,
    /// The peers that ran when the report was made.
    peers: Vec<(ReplicaId, Incarnation)>,
    has_dropped_field: bool,
    /// The first slot after the check in which a command has panicked.
    later_panic: Option<Slot>,
    /// The last slot in which suspended tables have been outvoted since the check began.
    outvoted_in: Option<Slot>,
    /// Whether an operator's choice outlasts a verdict that keeps the state.
    keeps_choice: bool,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct AuditStatus {
    subject: Subject,
    pub(crate) findings: Findings,
    /// The slot of the snapshot that the state was last restored from, or of the stored tables.
    restored: Slot,
    replay: Replay,
    /// Whether another program wrote the recorded state.
    is_upgraded: bool,
    /// `None` if it is unknown, as after a confirmation by a leader that keeps no pasts.
    past: Option<Past>,
    has_unrecorded_past: bool,
    /// The confirmed state that the last check may repair this one with.
    source: Option<Source>,
    /// Whether a majority has kept the state since it was started or copied.
    is_confirmed: bool,
    /// The last command of the state that this incarnation last heard confirmed.
    confirmed_command: Option<Slot>,
    is_unverified: bool,
    /// The first slot in which a command has panicked since the last confirmed check.
    unconfirmed_panic: Option<Slot>,
    /// Whether that panic came with the stored or copied tables, so its caller may have been told.
    is_panic_inherited: bool,
    /// The last slot whose commands another program may have answered before this start.
    foreign_through: Slot,
    /// See [`Report::is_recomputed`].
    is_recomputed: bool,
    answer: Option<Answer>,
    impasse: Option<Impasse>,
    choice: Choice,
}

impl AuditStatus {
    /// Starts an incarnation whose stored state includes `restored`.
    pub(crate) fn new(subject: Subject, findings: Findings, restored: Slot) -> Self {
        let is_unverified = subject == Subject::Tables;
        Self { subject, findings, restored, is_unverified, ..Self::default() }
    }

    /// Takes the record of an earlier incarnation. Returns whether the replay must reproduce it.
    pub(crate) fn on_record_found(&mut self, head: RecordHead) -> bool {
        self.is_upgraded = head.is_of_other_program;
        if head.slot > self.restored {
            self.replay = Replay::Pending(head);
        } else if head.was_confirmed {
            self.replay = Replay::Unchanged(head.slot);
        }
        head.slot > self.restored
    }

    /// Takes the past that was recorded with the state of `slot`, after [`AuditStatus::on_record_found`].
    /// It holds only if nothing up to that slot is replayed unchecked.
    pub(crate) fn on_past_found(&mut self, slot: Slot, past: Past) {
        let is_checked = matches!(self.replay, Replay::Pending(head) if head.slot >= slot);
        if slot <= self.restored || is_checked {
            self.past = Some(past);
        } else {
            self.has_unrecorded_past = true;
        }
    }

    /// Notes that an operator lets this start's replay change the state. Rule H29.
    pub(crate) fn allow_recomputation(&mut self) {
        self.is_recomputed = self.subject == Subject::App;
    }

    /// Returns whether a copy that no verdict has ordered could destroy a state or evidence that no peer has.
    pub(crate) fn is_unique(&self) -> bool {
        self.is_diverged() || self.is_replay_in_doubt() || self.is_recomputed && !self.is_confirmed
    }

    /// Takes the result of comparing the replay with the record. Rules H15 and H29.
    pub(crate) fn on_replayed(&mut self, replayed: Replayed) {
        let Replay::Pending(RecordHead { slot, was_confirmed, .. }) = self.replay else { return };
        // A peer with an older snapshot corrects more commands, and its state is then the right one.
        let may_be_partial = self.is_recomputed && self.restored > Slot::ZERO;
        if may_be_partial && matches!(replayed, Replayed::Accepted) && !self.is_diverged() {
            self.findings.is_suspended = true;
            self.findings.diverged = Some(format!(
                "only the commands after {} were recomputed here, and not every voter has reported \
                 whether it has recomputed more",
                self.restored
            ));
        }

        self.replay = match replayed {
            Replayed::Same if !was_confirmed => Replay::Unchecked,
            Replayed::Same | Replayed::Accepted => Replay::Unchanged(slot),
            Replayed::Changed(field) => Replay::Changed { slot, field },
            Replayed::NotComparable => {
                self.set_past(Some(Past::default()));
                Replay::Unchecked
            }
        };
    }

    /// Takes the last slot that another build may have applied, after any [`AuditStatus::on_record_found`].
    pub(crate) fn on_log_found(&mut self, last: Slot, has_record: bool) {
        if self.is_upgraded || !has_record {
            self.foreign_through = last;
        }
    }

    /// Notes that a command in `slot` has panicked, and was undone. Rules H22 and H23.
    #[allow(dead_code, reason = "only tables undo a command")]
    pub(crate) fn on_panic(&mut self, slot: Slot) {
        if slot <= self.foreign_through && !self.is_replay_in_doubt() {
            self.replay = Replay::Changed { slot, field: "a command that now panics".to_owned() };
        }
        self.unconfirmed_panic.get_or_insert(slot);
        // Repaired tables have not restarted, so they know that they have answered nothing.
        self.is_panic_inherited &= !self.is_confirmed;
        if let Some(answer) = &mut self.answer {
            answer.later_panic.get_or_insert(slot);
        }
    }

    /// Notes that the tables differ from those that another build had after `slot`. Rule H30.
    #[allow(dead_code, reason = "only tables note a digest")]
    pub(crate) fn on_contradicted(&mut self, slot: Slot) {
        // A record of that slot names the table.
        if !self.is_replay_in_doubt() {
            self.replay = Replay::Changed { slot, field: "the tables".to_owned() };
        }
    }

    /// Takes the last panic in tables that were opened or copied, or zero. Only a record of that slot
    /// or a later one shows that it was confirmed. Rule H22.
    pub(crate) fn on_panic_found(&mut self, slot: Slot, recorded: Slot) {
        // The tables of a backup may come from a longer log.
        let slot = slot.min(self.restored);
        if slot > recorded {
            self.unconfirmed_panic = Some(slot);
            self.is_panic_inherited = true;
        }
    }

    /// Returns the slot from which no reply may leave. Rule H22.
    pub(crate) fn unconfirmed_panic(&self) -> Option<Slot> {
        self.unconfirmed_panic
    }

    pub(crate) fn subject(&self) -> Subject {
        self.subject
    }

    /// Returns whether the replica gives nothing from its state. Rules H12 and H15.
    pub(crate) fn is_diverged(&self) -> bool {
        self.findings.diverged.is_some() || self.has_changed_replay()
    }

    /// Returns whether these are tables that wait for a comparison. Rule H18.
    pub(crate) fn is_unverified(&self) -> bool {
        self.is_unverified
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(super) fn has_lost(&self) -> bool {
        self.findings.diverged.is_some() && !self.findings.is_suspended
    }

    fn has_changed_replay(&self) -> bool {
        matches!(self.replay, Replay::Changed { .. })
    }

    /// Returns whether a replay has changed a state, and no voter has the earlier one.
    pub(crate) fn is_refused(&self) -> bool {
        self.impasse == Some(Impasse::ChangedReplay)
    }

    /// Returns whether the state serves, or is only suspended.
    pub(crate) fn may_be_recorded(&self) -> bool {
        let is_compared = !self.is_unverified && self.unconfirmed_panic.is_none();
        is_compared && !self.has_lost() && !self.has_changed_replay()
    }

    /// Returns the slot of the record that the replay has yet to reach.
    pub(crate) fn pending_record(&self) -> Option<Slot> {
        if let Replay::Pending(head) = self.replay { Some(head.slot) } else { None }
    }

    /// Returns whether the replay has yet to reproduce the record, or has failed to. Rules H15 and H20.
    pub(crate) fn is_replay_in_doubt(&self) -> bool {
        self.replay_check() != ReplayCheck::Passed
    }

    fn replay_check(&self) -> ReplayCheck {
        match self.replay {
            Replay::Unchecked | Replay::Unchanged(_) => ReplayCheck::Passed,
            Replay::Pending(_) => ReplayCheck::Pending,
            Replay::Changed { .. } => ReplayCheck::Failed,
        }
    }

    pub(crate) fn facts(&self) -> AuditFacts {
        AuditFacts {
            is_diverged: self.is_diverged(),
            is_chosen: self.is_suspended_choice(),
            replay: self.replay_check(),
            verification: if self.is_unverified {
                Verification::Awaited
            } else {
                Verification::Done
            },
            panic: self.unconfirmed_panic,
        }
    }

    /// Returns why the replica does not serve, and what ends that.
    pub(crate) fn fault(&self) -> Option<(String, Remedy)> {
        if let Replay::Changed { slot, field } = &self.replay {
            let cause = format!(
                "replaying the log changed `{field}`, which had another value after {slot} before \
                 this start: `apply` or the initial state has changed, or is not deterministic"
            );
            return Some((cause, Remedy::PreviousRelease));
        }

        let cause = self.findings.diverged.clone()?;
        Some(if self.is_refused() {
            let cause = "replaying the log changed the state of another member, whose health names \
                         the field, and this one has no record to check its own replay against";
            (cause.to_owned(), Remedy::PreviousRelease)
        } else if self.findings.is_outdated {
            let hint = "another replica has a confirmed state that this one may not descend from";
            (format!("{cause}; {hint}"), Remedy::Choice)
        } else if self.findings.is_suspended || self.impasse == Some(Impasse::Dispute) {
            (cause, Remedy::Choice)
        } else {
            (cause, Remedy::Repair)
        })
    }

    /// Returns whether suspended tables may be copied before a verdict has kept them. That verdict
    /// may need the vote of the replica that asks, which it cannot give while it is far behind.
    fn is_suspended_choice(&self) -> bool {
        let is_chosen = self.subject == Subject::Tables && self.choice == Choice::Holds;
        is_chosen && self.findings.is_suspended && !self.is_replay_in_doubt()
    }

    /// Returns what speaks for the state when a copy is asked for, by this replica or from it.
    pub(crate) fn claim(&self) -> Claim {
        let past = self.past.clone().unwrap_or_default();
        let is_chosen = self.choice == Choice::Holds;
        let is_own_work = self.findings.provenance != Provenance::Received;
        let has_confirmed_record = match self.replay {
            Replay::Unchecked => false,
            Replay::Pending(head) => head.was_confirmed,
            Replay::Unchanged(_) | Replay::Changed { .. } => true,
        };
        let basis = if self.has_lost() && !is_chosen {
            Basis::Replay
        } else if self.is_confirmed || is_chosen || has_confirmed_record || past.latest() > 0 {
            Basis::Confirmed
        } else if is_own_work {
            Basis::Replay
        } else {
            Basis::Copy
        };

        Claim {
            basis,
            past,
            is_in_doubt: self.is_diverged() || self.is_replay_in_doubt(),
            is_unverified: self.is_unverified,
            is_unchecked: self.is_unverified
                && (is_own_work && self.is_upgraded || basis == Basis::Replay),
            is_chosen: is_chosen && (!self.is_diverged() || self.is_suspended_choice()),
            digest: None,
        }
    }

    /// Stops serving from tables that a peer has refused, which can answer no check. The next verdict
    /// or an operator decides. Returns whether they have served until now.
    pub(crate) fn on_contested(&mut self, cause: &str, is_different: bool) -> bool {
        let was_serving = !self.is_diverged() && self.choice != Choice::Holds;
        if was_serving {
            self.withdraw_unchecked(cause, is_different);
            self.findings.is_suspended = true;
            // Otherwise a majority of replays would be kept while that peer counts as absent.
            self.findings.is_outdated = true;
        }
        was_serving
    }

    /// Stops serving from tables that most voters have computed otherwise, and ranks them last among
    /// equals. Returns whether that is news.
    pub(crate) fn on_outvoted(&mut self, slot: Slot, cause: &str) -> bool {
        let was_outdated = self.findings.is_outdated;
        self.on_contested(cause, false);
        // A dispute may have suspended them before the other digests arrived.
        if self.findings.is_suspended && self.choice != Choice::Holds {
            self.findings.is_outdated = true;
            if let Some(answer) = &mut self.answer {
                answer.outvoted_in = answer.outvoted_in.max(Some(slot));
            }
        }
        self.findings.is_outdated != was_outdated
    }

    /// Corrects a report that was begun before the tables were withdrawn. B and C replay a slot and a
    /// check in one backlog, and their drivers then find that slot outvoted. Reports of serving tables
    /// would outvote A, which has answered from it.
    pub(super) fn amend(&self, report: &mut Report) {
        let is_news = self.answer.as_ref().is_none_or(|answer| answer.outvoted_in.is_some());
        if is_news && self.findings.is_suspended && self.findings.is_outdated {
            report.is_diverged = true;
            report.is_outdated = true;
            report.evidence.get_or_insert_default().is_suspended = true;
        }
    }

    /// Stops serving from tables that have applied a command which the log skips. They count as having
    /// lost a verdict, or they could win the next one and bring that command back. Returns whether
    /// that is news.
    pub(crate) fn on_overruled(&mut self, cause: &str) -> bool {
        let loses = !self.has_lost() && !self.has_changed_replay() && self.choice != Choice::Holds;
        if loses {
            // Suspended tables may have denied the slot on a mere suspicion.
            self.withdraw_unchecked(cause, !self.findings.is_suspended);
            self.end_dispute();
        }
        loses
    }

    /// Notes that these tables, which do not serve, have let a skip of `slot` go ahead. No verdict may
    /// then make them serve unless a peer that has served agrees with them after that slot.
    pub(crate) fn on_denied(&mut self, slot: Slot) {
        self.findings.is_outdated |= self.findings.is_suspended;
        self.answer.take_if(|answer| answer.slot < slot);
    }

    fn withdraw_unchecked(&mut self, cause: &str, raises_alarm: bool) {
        self.findings.diverged = Some(cause.to_owned());
        if raises_alarm {
            self.findings.alarm.get_or_insert_with(|| cause.to_owned());
        }
        // A verdict on an earlier check does not cover this.
        self.answer = None;
    }

    /// Marks a disputed state as an operator's choice, and returns whether there is one.
    pub(crate) fn choose(&mut self) -> bool {
        let is_disputed = matches!(self.fault(), Some((_, Remedy::Choice)));
        if is_disputed {
            self.choice = Choice::Holds;
            // The choice also holds against a voter that has yet to recompute its state.
            self.is_recomputed = false;
        }
        is_disputed
    }

    pub(crate) fn choice(&self) -> Choice {
        self.choice
    }

    /// Clears the alarm of a replica that serves, and returns whether there was one.
    pub(crate) fn clear_alarm(&mut self) -> bool {
        !self.is_diverged() && self.findings.alarm.take().is_some()
    }

    /// Notes a peer without audits, and returns whether the findings have changed.
    pub(crate) fn on_unaudited_peer(&mut self, committed: Slot) -> bool {
        let is_first = self.subject == Subject::App && self.findings.mixed_since.is_none();
        if is_first {
            self.findings.mixed_since = Some(committed.number());
        }
        is_first
    }

    /// Notes that a command was applied without one of its fields.
    pub(crate) fn on_field_dropped(&mut self) {
        self.findings.provenance = Provenance::Lossy;
        if let Some(answer) = &mut self.answer {
            answer.has_dropped_field = true;
        }
    }

    /// Notes that the state now comes from a peer's snapshot of `slot`.
    pub(crate) fn on_restored(&mut self, slot: Slot) {
        if self.pending_record().is_none_or(|recorded| recorded <= slot) {
            self.replay = Replay::Unchecked;
        }
        self.restored = slot;
        self.answer = None;
        self.unconfirmed_panic = None;
        self.is_panic_inherited = false;
        self.is_confirmed = false;
        self.confirmed_command = None;
        self.is_unverified = self.subject == Subject::Tables;
        self.set_past(Some(Past::default()));
        self.end_choice(Choice::Overruled);
        self.findings.provenance = Provenance::Received;
        self.findings.mixed_since = None;
    }

    /// Notes that the snapshot of the last [`AuditStatus::on_restored`] was that of a [`Task::Repair`].
    pub(crate) fn on_repaired(&mut self) {
        if let Some(Source { past }) = self.source.take() {
            self.is_confirmed = true;
            self.set_past(past);
        }
        self.is_recomputed = false;
        self.resume();
    }

    /// Notes that the last [`AuditStatus::on_restored`] has ended a panic. Such a copy descends from the
    /// tables that it has replaced, so it keeps their past.
    pub(crate) fn on_continued(&mut self, replaced: Claim) {
        if replaced.basis == Basis::Confirmed {
            self.set_past(Some(replaced.past));
        }
    }

    pub(super) fn on_past_of_source(&mut self, slot: Slot, past: Option<Past>) {
        if self.has_reported(slot) {
            self.source = Some(Source { past });
        }
    }

    pub(super) fn on_confirmed(&mut self, slot: Slot, past: Option<Past>) {
        let Some(answer) = self.answer.as_mut().filter(|answer| answer.slot == slot) else {
            return;
        };
        answer.keeps_choice = false;
        self.unconfirmed_panic = answer.later_panic;
        self.is_panic_inherited = false;
        self.confirmed_command = Some(answer.last_command);
        self.is_confirmed = true;
        self.set_past(past);
        self.verify();

        // Otherwise the verdict ends the choice, unless it is lost with its leader.
        if !self.is_diverged() {
            self.end_choice(Choice::None);
        }
    }

    /// Confirms the only member, which is a majority. Any slot will do, because a joiner has none.
    pub(super) fn confirm_only_member(&mut self, id: ReplicaId) {
        if !self.is_confirmed && !self.is_diverged() {
            let mut past = self.past.clone().unwrap_or_default();
            past.add(id, Slot::new(1));
            self.is_confirmed = true;
            self.set_past(Some(past));
        }
    }

    pub(super) fn on_verified(&mut self, slot: Slot) {
        if self.has_reported(slot) {
            self.verify();
        }
    }

    pub(super) fn verify(&mut self) {
        self.is_unverified = false;
    }

    fn set_past(&mut self, past: Option<Past>) {
        self.has_unrecorded_past |= self.past != past;
        self.past = past;
    }

    /// Returns whether the past must be recorded. That of an initial state is not worth a write.
    pub(crate) fn has_past_to_record(&self, last_command: Slot) -> bool {
        self.has_unrecorded_past && last_command.max(self.restored) > Slot::ZERO
    }

    pub(crate) fn past(&self) -> Option<&Past> {
        self.past.as_ref()
    }

    pub(crate) fn on_past_recorded(&mut self, past: Option<&Past>) {
        self.has_unrecorded_past = self.past() != past;
    }
}

#[cfg(test)]
mod tests;
