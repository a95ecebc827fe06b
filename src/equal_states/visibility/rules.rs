//! Decides up to which slot a replica may show its state, without I/O.
//!
//! The promise is that nothing which has left a node is contradicted later. [`Facts::decide`] has a
//! row for each reason to doubt the state, and [`Use`] a variant for each way out.
//! verify/model/audits compiles this file, and checks the promise.

use core::fmt;

use paxos_core::ids::Slot;

/// A way in which the state leaves the replica, or counts for something.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Use {
    /// Taking a client's command or read.
    Request,
    /// The result of a command, or of a query that has just run.
    Reply,
    Read,
    /// A read that needs no leader, because the replica has its read index.
    StaleRead,
    /// A command of a local stream. The state says whether it has failed.
    Stream,
    /// A page of a change feed. Unlike a stream, its consumer can turn to another replica.
    Page,
    /// A timer's command, or a step of a migration.
    Timer,
    Backup,
    /// A backup of the state as it is, which must work without any peer.
    Export,
    /// A copy for a peer, which is compared before it serves.
    Copy,
    /// A snapshot on this replica's disk, or a digest by which a majority may stop a replica (H2).
    Snapshot,
    /// A digest that lets a peer's answers leave (H28).
    Vouch,
    /// Counting as an intact copy, for which a peer may discard its own (N15).
    Witness,
    /// Keeping the leadership.
    Lead,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Visible {
    /// What the slots up to this one have produced. Later ones must wait.
    Through(Slot),
    /// Nothing for now. Take from the state only once this has ended, since a repair may come first.
    Wait,
    Refuse(Refusal),
}

impl Visible {
    pub(crate) const ALL: Self = Self::Through(Slot::MAX);
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Refusal {
    RivalCluster,
    Damaged,
    Incomplete,
    Stuck,
    Diverged,
    ReplayPending,
    ReplayChanged,
    Replaced,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RivalCluster => "a second cluster claims to be this one",
            Self::Damaged => "the state is damaged",
            Self::Incomplete => "the state is incomplete",
            Self::Stuck => "the replica waits before a command that panics",
            Self::Diverged => "the state differs from the cluster's",
            Self::ReplayPending => "the replay has not reached the recorded state yet",
            Self::ReplayChanged => "replaying the log has changed the state",
            Self::Replaced => "a peer's copy has replaced the state",
        })
    }
}

impl core::error::Error for Refusal {}

/// How the replay since the start compares with the record of the earlier state. Rules H15 and H27.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum ReplayCheck {
    /// It has passed, or there is no record.
    #[default]
    Passed,
    Pending,
    Failed,
}

/// Whether a peer has compared tables that have started, or were copied. Rule H18.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Verification {
    #[default]
    Done,
    Awaited,
    /// No leader has appeared in time, so none can be expected.
    Leaderless,
}

/// What the replica's audit has found. It replaces them as a whole.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct AuditFacts {
    /// The state has lost a verdict, is disputed, or is a changed replay. Rule H12.
    pub(crate) is_diverged: bool,
    /// An operator has chosen these disputed tables.
    pub(crate) is_chosen: bool,
    pub(crate) replay: ReplayCheck,
    pub(crate) verification: Verification,
    /// The first slot with a panic that most voters are not known to share. Rule H22.
    pub(crate) panic: Option<Slot>,
}

/// All that the rule knows. Each field has one writer, which its comment names first.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Facts {
    /// The audit. Without one, the apply task writes `replay`.
    pub(crate) audit: AuditFacts,
    /// The service: a second cluster claims to be this one.
    pub(crate) has_rival: bool,
    /// The service: parts of the state's files await their repair.
    pub(crate) has_damaged_parts: bool,
    /// Set by the service, and cleared by the apply task once it has deleted the files. Rule X6.
    pub(crate) is_damaged: bool,
    /// The apply task: a peer's copy is not complete yet. Rule N13.
    pub(crate) is_incomplete: bool,
    /// The apply task: a verdict has ordered a repair, which is under way.
    pub(crate) is_repairing: bool,
    /// The driver: a panic has stopped the replica for so long that clients should try another.
    pub(crate) is_stuck: bool,
    /// The driver: it knows a leader.
    pub(crate) has_leader: bool,
    /// The driver: a voter's last digest has differed from this replica's.
    pub(crate) is_contradicted: bool,
    /// The driver: the last slot at which most voters have had this state.
    agreed: Slot,
    /// Set by any task, and taken by the apply task: a sign that builds differ.
    has_hint: bool,
    /// The apply task: the voters' builds may differ in the next slot, or have since the start.
    do_builds_differ: bool,
    have_builds_differed: bool,
    /// The apply task: the last slot that has changed the state while they did.
    changed: Slot,
    /// The apply task: the last slot of the state that a copy has replaced.
    replaced: Option<Slot>,
}

impl Facts {
    /// Returns what a use may have now.
    pub(crate) fn decide(&self, usage: Use) -> Visible {
        use Refusal as Why;
        use Use::{Backup, Copy, Export, Lead, Page, Read, Reply, Request, Snapshot, StaleRead};
        use Use::{Stream, Timer, Vouch, Witness};

        let AuditFacts { is_diverged, is_chosen, replay, verification, panic } = self.audit;
        let refusals: [(bool, Refusal, &[Use]); _] = [
            (self.has_rival, Why::RivalCluster, &[Request, Page]),
            // The call that has just returned may itself have found the damage.
            (self.is_damaged, Why::Damaged, &[Reply]),
            (self.lacks_state(), Why::Incomplete, &[Request, Page, Snapshot, Witness, Lead]),
            (self.has_damaged_parts, Why::Damaged, &[Witness]),
            (self.is_stuck, Why::Stuck, &[Request, Page, Lead]),
            (is_diverged, Why::Diverged, &[Reply, Page, Backup, Export, Witness]),
            // Reads that have been taken wait for a copy that is on its way.
            (is_diverged && !self.lacks_state(), Why::Diverged, &[Read, StaleRead]),
            // A repair takes moments, so requests wait for it.
            (is_diverged && !self.is_repairing, Why::Diverged, &[Request, Lead]),
            // The verdict on chosen tables may need the vote of a peer that must copy them first.
            (is_diverged && !is_chosen, Why::Diverged, &[Copy]),
            // A snapshot would trim the log, from which the previous release can rebuild the state.
            (replay == ReplayCheck::Pending, Why::ReplayPending, &[Snapshot]),
            (replay == ReplayCheck::Failed, Why::ReplayChanged, &[Snapshot]),
        ];

        let has_met_other_build = self.have_builds_differed || self.has_hint;
        let waits: [(bool, &[Use]); _] = [
            (self.has_rival, &[Timer]),
            (self.lacks_state(), &[Read, StaleRead, Timer, Vouch]),
            (is_diverged, &[Stream, Timer, Vouch]),
            (replay == ReplayCheck::Pending, &[Read, StaleRead, Timer, Vouch]),
            // A has answered a command. B and C replay it under a build that refuses it, and agree
            // with each other. Only a check shows that A's state is the confirmed one. Commands wait
            // before they enter the log, so their replies need not.
            (verification != Verification::Done, &[Request, Timer, Vouch]),
            (verification == Verification::Awaited, &[Read, StaleRead, Backup]),
            // C has stored its own outcome of a command, and restarts. Its streams must not show that.
            // Outside a rollout they do not wait, or a long backlog would be trimmed under them.
            (verification != Verification::Done && has_met_other_build, &[Stream, Page]),
            (panic.is_some(), &[Request, Read, StaleRead, Timer]),
        ];

        // The wait outlasts the rollout. C has refused a command that A and B have applied and stored.
        // Restarting them on C's build makes the builds equal, but not the tables.
        let agreed = (self.agreed < self.changed).then_some(self.agreed);
        let limits: [(Option<Slot>, &[Use]); _] = [
            (panic.map(Slot::previous), &[Reply, Stream, Page, Backup]),
            (agreed, &[Reply, Read, Stream, Page, Timer, Backup]),
            // Stale reads are meant to work on a node that is cut off, and silence is no evidence.
            (agreed.filter(|_| self.has_leader || self.is_contradicted), &[StaleRead]),
        ];

        let applies = |holds: bool, uses: &[Use]| holds && uses.contains(&usage);
        if let Some((_, why, _)) = refusals.iter().find(|(holds, _, uses)| applies(*holds, uses)) {
            return Visible::Refuse(*why);
        }
        if waits.iter().any(|(holds, uses)| applies(*holds, uses)) {
            return Visible::Wait;
        }
        let limits = limits.iter().filter(|(_, uses)| uses.contains(&usage));
        Visible::Through(limits.filter_map(|(last, _)| *last).min().unwrap_or(Slot::MAX))
    }

    /// Decides about something that was taken from the state of `slot`. `None` means to wait.
    pub(crate) fn judge(&self, usage: Use, slot: Slot) -> Option<Result<(), Refusal>> {
        match self.decide(usage) {
            // What is agreed later is the copy, and not the state that this came from.
            _ if Some(slot) <= self.replaced => Some(Err(Refusal::Replaced)),
            Visible::Through(last) => (slot <= last).then_some(Ok(())),
            Visible::Wait => None,
            Visible::Refuse(refusal) => Some(Err(refusal)),
        }
    }

    /// Returns false if every use may have all slots, and the next slot cannot change that.
    pub(crate) fn is_guarded(&self) -> bool {
        // These only qualify other facts. Any new one counts as a guard until it is listed here.
        let Self { has_leader, is_contradicted, have_builds_differed, .. } = *self;
        let Self { agreed, changed, replaced, .. } = *self;
        let usual = Self { has_leader, is_contradicted, have_builds_differed, ..Self::default() };
        *self != Self { agreed, changed, replaced, ..usual } || agreed < changed
    }

    pub(crate) fn lacks_state(&self) -> bool {
        self.is_damaged || self.is_incomplete
    }

    /// Notes a sign that builds differ, for a replica that may have missed that build list.
    pub(crate) fn on_hint(&mut self) {
        self.has_hint = true;
    }

    /// Takes what the build list says of the next slot. Returns whether the replica must send that
    /// slot's digest, because it or its peers wait for an agreement.
    pub(crate) fn on_build_list(&mut self, has_two_builds: bool, omits_voter: bool) -> bool {
        // A list omits a voter that is down, and which may return with the other build.
        let did_differ = core::mem::take(&mut self.has_hint) || self.do_builds_differ;
        self.do_builds_differ = has_two_builds || did_differ && omits_voter;
        self.have_builds_differed |= self.do_builds_differ;
        self.do_builds_differ || self.agreed < self.changed
    }

    /// Call it before the slot is published as applied.
    pub(crate) fn on_changed(&mut self, slot: Slot) {
        if self.do_builds_differ {
            self.changed = slot;
        }
    }

    /// Returns whether a slot has yet to be agreed.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        slot > self.agreed
    }

    pub(crate) fn on_agreed(&mut self, slot: Slot) {
        self.agreed = self.agreed.max(slot);
    }

    /// Notes that a copy of a later slot has replaced the state of `applied`.
    pub(crate) fn on_replaced(&mut self, applied: Slot) {
        self.replaced = Some(applied);
    }
}
