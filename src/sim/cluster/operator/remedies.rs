//! Maps what a node reports to the remedies that its text names.
//!
//! A problem, a reason to wait or an error that is not listed here fails the seed. So does an error
//! without the fault that explains it.

use paxos_core::ids::{ClusterId, ReplicaId};

use self::Remedy::{
    AbandonOthers, AcceptReplay, ClearAlarm, CorrectBuild, CorrectSettings, Decommission,
    GiveUpLost, JoinChosen, KeepState, ListMembers, MakeSnapshot, Recover, RecoverGroups, Rejoin,
    RejoinIfOthersServe, RemoveMissing, RepeatRecovery, RepeatRestore, ReplaceIfNoneCurrent,
    Restart, RestartFounders, SkipCommand, StartEmpty, StartOver, Supersede, Upgrade,
};
use crate::sim::cluster::node::REMOVED;
use crate::sim::cluster::plan::Action;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Remedy {
    Restart,
    /// Restart the nodes whose peers or secret are outdated.
    CorrectSettings,
    /// Add the running members to the peers.
    ListMembers,
    /// Restart the empty nodes that remember a member which is gone.
    RestartFounders,
    /// Let empty nodes found a cluster beside the backups of an earlier one.
    StartEmpty,
    Upgrade,
    /// Restart the nodes that lack the correction of a faulty build.
    CorrectBuild,
    /// If the member that a panic waits for is lost, remove it, or else run `keep-state`.
    GiveUpLost,
    /// Run `keep-state` for a command on which the correction panics too.
    SkipCommand,
    /// Move the directory away, and start the node.
    Rejoin,
    RejoinIfOthersServe,
    /// Rejoin, if the operator has chosen another cluster than this node's.
    JoinChosen,
    /// Run the `supersede` command in the text, if the operator has chosen this node's cluster.
    Supersede,
    /// Start the nodes of all other clusters than the chosen one with empty directories.
    AbandonOthers,
    RemoveMissing,
    /// Run the `decommission` command in the text, or add the host that it needs.
    Decommission,
    RepeatRestore,
    RepeatRecovery,
    Recover,
    RecoverGroups,
    /// Restore a backup, because the host of an unfinished restore is lost.
    StartOver,
    /// If the state of every running member is damaged, incomplete or too old to catch up from a
    /// log, recover from an old one, or else restore a backup.
    ReplaceIfNoneCurrent,
    MakeSnapshot,
    ClearAlarm,
    KeepState,
    AcceptReplay,
}

impl Remedy {
    /// Returns whether it may give up acknowledged writes.
    pub(super) fn costs_writes(self) -> bool {
        matches!(
            self,
            JoinChosen
                | Supersede
                | AbandonOthers
                | Recover
                | RecoverGroups
                | StartOver
                | ReplaceIfNoneCurrent
                | KeepState
        )
    }
}

/// Remedies, each with the seconds for which the operator first lets the cluster help itself. With
/// none, the problem must end by itself.
pub(super) type Remedies = &'static [(Remedy, u64)];

/// Returns whether a warning may outlast the faults. A log's clock never goes back, the operator has
/// no further zones, `image_failed` stays for 15 minutes and a measured delay for half of one,
/// `command_panicked` stays until a restart and `release_skipped` until a raise, and backups have a
/// check of their own.
pub(super) fn may_last(name: &str) -> bool {
    matches!(
        name,
        "clock"
            | "command_panicked"
            | "groups_zone_dependent"
            | "image_failed"
            | "release_skipped"
            | "slow_disk"
            | "slow_lookups"
            | "slow_network"
            | "backup_failed"
            | "backup_slow"
            | "backup_unverified"
            | "backup_clock"
    )
}

pub(super) fn for_problem(name: &str, text: &str) -> Option<Remedies> {
    Some(match name {
        "restoring" if text.contains("paxosctl restore") => &[(StartOver, 10)],
        "stuck_at_panic" if awaited_member(text).is_some() => &[(GiveUpLost, 5)],
        "stuck_at_panic" if text.contains("a corrected one") => {
            &[(CorrectBuild, 2), (SkipCommand, 8)]
        }
        "restoring"
        | "stuck_at_panic"
        | "catching_up"
        | "copy_needs_quorum"
        | "behind"
        | "driver_stuck"
        | "apply_stuck"
        | "replicas_catching_up"
        | "replicas_blocked"
        | "log_repair"
        | "state_repair"
        | "storage_damaged"
        | "scrub_failed"
        | "stopping"
        | "group_no_leader"
        | "history_conflict"
        | "disk_full"
        | "disk_low"
        | "disk_stalled"
        | "memory_filling"
        | "memory_low"
        | "state_not_recorded"
        | "state_not_compared"
        | "link_refused"
        | "transport_mismatch"
        | "port_unreachable"
        | "carrier_failed"
        | "overloaded"
        | "slow_application"
        | "migrating"
        | "migration_waiting"
        | "release_skipped"
        | "timer_late"
        | "state_pauses" => &[],
        "snapshot_failed" => &[(MakeSnapshot, 12)],
        "stopped" if text.contains("cannot be downgraded") => &[(Upgrade, 0)],
        "stopped" | "settings_not_stored" | "replay_not_checked" => &[(Restart, 3)],
        "address" | "secret_change" | "secret_mismatch" => &[(CorrectSettings, 2)],
        "no_leader" => &[(CorrectSettings, 5), (Recover, 12)],
        "quorum_lost" => &[(Recover, 4)],
        "removed" => &[(RejoinIfOthersServe, 3)],
        "members_missing"
        | "hosts_dead"
        | "repair_paused"
        | "awaiting_replacement"
        | "groups_under_replicated" => &[(RemoveMissing, 3)],
        "groups_unavailable" => &[(RecoverGroups, 6)],
        "state_damaged" | "state_incomplete" => &[(RecoverGroups, 6), (ReplaceIfNoneCurrent, 15)],
        "recovery_interrupted" => &[(RepeatRecovery, 1)],
        "other_cluster" => &[(Supersede, 9), (AbandonOthers, 10)],
        "contested" => &[(Supersede, 2), (AbandonOthers, 10)],
        "divergence_alarm" => &[(ClearAlarm, 1)],
        "state_diverged" if text.contains("accept_changed_replay") => &[(AcceptReplay, 8)],
        "state_diverged" if text.contains("keep-state") => &[(KeepState, 8)],
        "state_diverged" | "state_disputed" => &[(Rejoin, 20)],
        _ => return None,
    })
}

pub(super) fn for_waiting(name: &str, text: &str) -> Option<Remedies> {
    Some(match name {
        "not_added" if host_to_decommission(text).is_some() => &[(Decommission, 10)],
        "starting" | "sibling_starts" | "conflict" | "cannot_record" | "no_leader"
        | "quorum_lost" | "not_added" => &[],
        "cannot_found" if text.contains("restore the backup again") => {
            &[(CorrectSettings, 2), (StartOver, 10)]
        }
        "cannot_found" if text.contains("To start empty") => {
            &[(CorrectSettings, 2), (RestartFounders, 4), (StartEmpty, 6)]
        }
        "cannot_found" => &[(CorrectSettings, 2), (RestartFounders, 4)],
        "other_settings" => &[(CorrectSettings, 2), (ListMembers, 4)],
        "unknown_address" => &[(CorrectSettings, 2)],
        "several_clusters" => &[(CorrectSettings, 10), (AbandonOthers, 11)],
        "superseded" | "copied_directory" => &[(Rejoin, 2)],
        "other_data" => &[(JoinChosen, 3), (Supersede, 3), (AbandonOthers, 10)],
        "no_majority" => &[(CorrectSettings, 3), (Supersede, 5)],
        "old_voter_silent" => &[(CorrectSettings, 3), (JoinChosen, 5), (Supersede, 5)],
        _ => return None,
    })
}

/// A phrase of an error, its remedies, and the steps of which one must have caused it, if any.
type Exit = (&'static str, Remedies, &'static [Action]);

const DAMAGE: &[Action] = &[Action::CorruptDisk];
const DISK_FAULTS: &[Action] = &[Action::FullDisk, Action::FailingDisk, Action::CorruptDisk];
const STATE_DAMAGE: &[Action] =
    &[Action::CorruptDisk, Action::DeleteState, Action::DamageState, Action::Diverge];

const EXITS: &[Exit] = &[
    ("a restore into it has not finished", &[(RepeatRestore, 0)], &[]),
    ("run `paxosctl recover` on it again", &[(RepeatRecovery, 0)], &[]),
    ("To join the other side", &[(Rejoin, 0)], &[]),
    (REMOVED, &[(Rejoin, 0)], &[]),
    ("cannot be downgraded", &[(Upgrade, 0)], &[Action::RollBack]),
    ("but this release cannot run it", &[(Upgrade, 0)], &[Action::RollBack]),
    ("they need level", &[(Upgrade, 0)], &[Action::RollBack]),
    ("may have forgotten votes", &[(Rejoin, 0)], &[Action::OldCopy, Action::CorruptDisk]),
    ("the state diverged", &[(Rejoin, 0)], &[Action::Diverge]),
    ("restart this node, and it is rebuilt", &[(Restart, 0)], STATE_DAMAGE),
    ("this node cannot be rebuilt now", &[(RejoinIfOthersServe, 2), (Recover, 13)], STATE_DAMAGE),
    ("move the directory away, and this node joins again", &[(Rejoin, 0)], DAMAGE),
    ("replace this replica", &[(Rejoin, 0)], DAMAGE),
    ("on an intact node, or restore a backup", &[(RejoinIfOthersServe, 2), (Recover, 13)], DAMAGE),
];

/// Returns the phrase that identifies an error, and its remedies.
pub(super) fn for_exit(
    error: &str,
    has_begun: impl Fn(Action) -> bool,
) -> Option<(&'static str, Remedies)> {
    let (phrase, remedies, causes) = *EXITS.iter().find(|(phrase, ..)| error.contains(phrase))?;
    (causes.is_empty() || causes.iter().copied().any(has_begun)).then_some((phrase, remedies))
}

/// Returns whether a node may exit with this error while the faults last.
pub(crate) fn is_explained(error: &str, has_begun: impl Fn(Action) -> bool) -> bool {
    error == "the node was shut down"
        || (error.contains("a copy of") && has_begun(Action::CloneDirectory))
        || DISK_FAULTS.iter().copied().any(&has_begun)
        || for_exit(error, has_begun).is_some()
}

pub(crate) fn clusters_in(text: &str) -> Vec<ClusterId> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    words.filter(|word| word.len() == 32).filter_map(|word| word.parse().ok()).collect()
}

/// Returns the arguments of the `supersede` command that a text gives for its own node.
pub(crate) fn supersede_command(text: &str) -> Option<Vec<ClusterId>> {
    let (_, rest) = text.split_once("`paxosctl supersede /")?;
    Some(clusters_in(rest.split_once('`')?.0))
}

pub(super) fn host_to_decommission(text: &str) -> Option<ReplicaId> {
    let (_, rest) = text.split_once("`paxosctl decommission --replica ")?;
    rest.split_once(' ')?.0.parse().ok().map(ReplicaId::new)
}

/// Returns the silent member that a panic waits for.
pub(super) fn awaited_member(text: &str) -> Option<ReplicaId> {
    let (_, rest) = text.split_once("`paxosctl remove --replica ")?;
    rest.split_once('`')?.0.parse().ok().map(ReplicaId::new)
}
