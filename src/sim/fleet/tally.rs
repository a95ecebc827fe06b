//! Counts how requests end and what the nodes did, so that a long run can show what it never tried.

use paxos_core::sim::RequestCounts;

use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::metrics::{Cell, Meters};

type Counted = fn(&Meters) -> &Cell;

/// Counts retries by a session client on another node.
pub(super) const SENT_ELSEWHERE: &str = "command sent again to another node";

/// Counts replies to command groups.
pub(super) const GROUP_ANSWERED: &str = "group of commands answered";

/// Node metrics that a long run must exercise.
const MET: [(&str, Counted); 9] = [
    ("command sent again in its session", |meters| &meters.requests_again),
    ("repeated command answered by the reply that was kept", |meters| &meters.replies_recalled),
    ("repeated command whose reply was not kept", |meters| &meters.replies_not_kept),
    ("command of a session that is not known", |meters| &meters.commands_astray),
    ("session expired", |meters| &meters.sessions_expired),
    ("snapshot of its own made by a node", |meters| &meters.snapshots_made),
    ("snapshot received by a node", |meters| &meters.snapshots_received),
    ("snapshot installed by a node", |meters| &meters.snapshots_restored),
    ("state compared with that of a peer", |meters| &meters.digests_compared),
];

/// Possible outcomes of a valid request when all nodes run the same release.
pub(super) const ENDINGS: [&str; 17] = [
    "answered",
    "no leader",
    "busy",
    "storage full",
    "superseded",
    "read timed out",
    "read without a quorum",
    "read of a slot not settled",
    "node stopped before",
    "timeout",
    "node stopped",
    "leader changed",
    "link lost",
    "session unknown",
    "session lost",
    "skipped by a snapshot",
    "reply not kept",
];

pub(super) fn empty_tally() -> RequestCounts {
    RequestCounts {
        endings: ENDINGS.map(|name| (name, 0)).into(),
        met: MET
            .map(|(name, _)| (name, 0))
            .into_iter()
            .chain([(SENT_ELSEWHERE, 0), (GROUP_ANSWERED, 0)])
            .collect(),
        ..RequestCounts::default()
    }
}

pub(super) fn count_met(tally: &mut RequestCounts, meters: &Meters) {
    for (name, cell) in MET {
        *tally.met.entry(name).or_default() += cell(meters).get();
    }
    if let count @ 1.. = meters.shallow_snapshots_made.get() {
        *tally.met.entry("shallow snapshot made by a node").or_default() += count;
    }
}

pub(super) fn ending<T>(told: &Result<T, ClientError>) -> &'static str {
    match told {
        Ok(_) => "answered",
        Err(ClientError::Rejected(rejection)) => match rejection {
            Rejection::NoLeader => "no leader",
            Rejection::Busy => "busy",
            Rejection::TooLarge { .. } => "too large",
            Rejection::StorageFull => "storage full",
            Rejection::Superseded => "superseded",
            Rejection::TimedOut => "read timed out",
            Rejection::NoQuorum => "read without a quorum",
            Rejection::Unsettled { .. } => "read of a slot not settled",
            Rejection::Diverged => "diverged",
            Rejection::Stopped => "node stopped before",
            Rejection::Codec(_) => "codec",
            Rejection::Panicked(_) => "panicked",
            Rejection::UnknownGroup
            | Rejection::RetiredGroup
            | Rejection::GroupRefused(_)
            | Rejection::NotLocal
            | Rejection::NotRouted => "not routed",
            Rejection::Unreachable => "unreachable",
            Rejection::Answer(_) => "answer not carried",
            Rejection::SessionUnknown => "session unknown",
            Rejection::StaleRequest => "stale",
            Rejection::Level { .. } => "of a level too high",
            Rejection::ReservedSessionId => "reserved session id",
            Rejection::Unsupported(_) => "unsupported",
            Rejection::ClusterReplaced => "cluster replaced",
            Rejection::Token(_) => "token",
        },
        Err(ClientError::ReplyNotKept { .. }) => "reply not kept",
        Err(ClientError::PartlyApplied { .. }) => "partly applied",
        Err(ClientError::Unknown(uncertainty)) => match uncertainty {
            Uncertainty::Timeout => "timeout",
            Uncertainty::Stopped => "node stopped",
            Uncertainty::LeaderChanged => "leader changed",
            Uncertainty::LinkLost => "link lost",
            Uncertainty::SessionLost => "session lost",
            Uncertainty::Skipped => "skipped by a snapshot",
        },
    }
}
