//! The entries that an audit puts in the log. See docs/formats/app.md for the layout.
//!
//! A marker closes a session that never existed, so a release without audits skips it. It is
//! addressed to one incarnation, so a replica that replays its log skips it too.

use bytes::Bytes;
use paxos_core::ids::{ClientId, ReplicaId, RequestNumber, SessionId, Slot};
use paxos_core::value::{Batch, Command, CommandKind};

use super::{Depth, Subject};
use crate::equal_states::ids::{MARKER_CLIENT, MARKER_PREFIX};

const NO_FIELD: u16 = u16::MAX;
/// Set in the action's code for tables. Those of release 0.1.4 stop at a marker that they can read.
const TABLES: u16 = 1 << 8;

/// What a replica does at a marker's slot. A `field` is an index into the replica's report.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Action {
    /// Report the state.
    Check(Depth),
    /// Serve from the state.
    Keep,
    /// Serve from the state, which has proved to be complete.
    KeepAsComplete,
    /// Serve from the state, which all members share.
    KeepAsUnanimous,
    /// Make a snapshot for the replicas that are repaired.
    Snapshot,
    /// Stop serving.
    Withdraw { field: Option<u16> },
    /// Stop serving until there is evidence for one of the states that differ. A state is outdated
    /// if another has a confirmation that it lacks.
    Suspend { field: Option<u16>, is_outdated: bool },
    /// Stop serving: a replay has changed the state, and no voter has the earlier one.
    Refuse,
    /// Stop serving, and replace the state with a snapshot of `source`.
    Repair { field: Option<u16>, source: ReplicaId },
}

/// The function that hashes the texts and byte strings of an app's state.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum StringHash {
    /// That of every release. Each word waits for the hash of the one before, so it is slow.
    Chained,
    /// Only for quick checks, whose digests are not stored and make no replica lose (H10). If two
    /// replicas ever used different functions there, it would cost a thorough check, and no more.
    Xxh3,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Marker {
    pub(crate) subject: Subject,
    /// The client id of the incarnation that it addresses.
    pub(crate) to: ClientId,
    /// The slot of the check that a verdict is about.
    pub(crate) check: Slot,
    pub(crate) action: Action,
    /// The function of a quick check. No other action encodes it.
    pub(crate) strings: StringHash,
}

impl Marker {
    pub(crate) fn encode(self) -> Command {
        let (code, field, source) = match self.action {
            Action::Check(Depth::Quick) => (1, None, u16::from(self.strings == StringHash::Xxh3)),
            Action::Check(Depth::Thorough) => (2, None, 0),
            Action::Keep => (3, None, 0),
            Action::KeepAsComplete => (4, None, 0),
            Action::Snapshot => (5, None, 0),
            Action::Withdraw { field } => (6, field, 0),
            Action::Repair { field, source } => (7, field, source.number()),
            Action::KeepAsUnanimous => (8, None, 0),
            Action::Check(Depth::Replay) => (9, None, 0),
            Action::Suspend { field, is_outdated } => (10, field, u16::from(is_outdated)),
            Action::Refuse => (11, None, 0),
        };
        let code = if self.subject == Subject::Tables { code | TABLES } else { code };
        let words = [MARKER_PREFIX, code, field.unwrap_or(NO_FIELD), source];
        let high = words.into_iter().fold(0, |high, word| high << 16 | u128::from(word));
        let session = SessionId::new(high << 64 | u128::from(self.to.number()));

        let request = RequestNumber::new(self.check.number());
        Command {
            kind: CommandKind::CloseSession { session },
            ..Command::apply(MARKER_CLIENT, request, Bytes::new())
        }
    }

    /// Returns whether `batch` consists of markers.
    pub(crate) fn fills(batch: &Batch) -> bool {
        batch.commands().first().is_some_and(|command| command.client == MARKER_CLIENT)
    }

    pub(crate) fn decode(command: &Command) -> Option<Self> {
        let CommandKind::CloseSession { session } = command.kind else { return None };
        let [prefix, code, field, source] =
            [112, 96, 80, 64].map(|shift| (session.bits() >> shift) as u16);
        if command.client != MARKER_CLIENT || prefix != MARKER_PREFIX {
            return None;
        }

        let field = (field != NO_FIELD).then_some(field);
        let subject = if code & TABLES == 0 { Subject::App } else { Subject::Tables };
        let action = match code & !TABLES {
            1 => Action::Check(Depth::Quick),
            2 => Action::Check(Depth::Thorough),
            3 => Action::Keep,
            4 => Action::KeepAsComplete,
            5 => Action::Snapshot,
            6 => Action::Withdraw { field },
            7 => Action::Repair { field, source: ReplicaId::new(source) },
            8 => Action::KeepAsUnanimous,
            9 => Action::Check(Depth::Replay),
            10 => Action::Suspend { field, is_outdated: source == 1 },
            11 => Action::Refuse,
            _ => return None,
        };
        let is_xxh3 = action == Action::Check(Depth::Quick) && source == 1;
        let strings = if is_xxh3 { StringHash::Xxh3 } else { StringHash::Chained };
        let to = ClientId::new(session.bits() as u64);
        Some(Self { subject, to, check: Slot::new(command.request.number()), action, strings })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_pinned_and_a_client_cannot_send_a_marker() {
        let layouts = [
            (Action::Check(Depth::Quick), 0xffff_0001_ffff_0000),
            (Action::Check(Depth::Thorough), 0xffff_0002_ffff_0000),
            (Action::Keep, 0xffff_0003_ffff_0000),
            (Action::KeepAsComplete, 0xffff_0004_ffff_0000),
            (Action::Snapshot, 0xffff_0005_ffff_0000),
            (Action::Withdraw { field: None }, 0xffff_0006_ffff_0000),
            (Action::Repair { field: Some(2), source: ReplicaId::new(3) }, 0xffff_0007_0002_0003),
            (Action::KeepAsUnanimous, 0xffff_0008_ffff_0000),
            (Action::Check(Depth::Replay), 0xffff_0009_ffff_0000),
            (Action::Suspend { field: Some(2), is_outdated: false }, 0xffff_000a_0002_0000),
            (Action::Suspend { field: Some(2), is_outdated: true }, 0xffff_000a_0002_0001),
            (Action::Refuse, 0xffff_000b_ffff_0000),
        ];

        let of_apps = layouts.map(|(action, high)| (Subject::App, action, high));
        let of_tables = layouts.map(|(action, high)| (Subject::Tables, action, high | 1 << 40));
        for (subject, action, high) in of_apps.into_iter().chain(of_tables) {
            let strings = StringHash::Chained;
            let marker =
                Marker { subject, to: ClientId::new(9), check: Slot::new(5), action, strings };
            let command = marker.encode();
            let session = SessionId::new(high << 64 | 9);
            assert_eq!(command.kind, CommandKind::CloseSession { session });
            assert_eq!(Marker::decode(&command), Some(marker));
            assert_eq!(Marker::decode(&Command { client: ClientId::new(9), ..command }), None);

            let with_xxh3 = Marker { strings: StringHash::Xxh3, ..marker };
            let is_quick = action == Action::Check(Depth::Quick);
            let command = with_xxh3.encode();
            let session = SessionId::new((high | u128::from(is_quick)) << 64 | 9);
            assert_eq!(command.kind, CommandKind::CloseSession { session });
            assert_eq!(Marker::decode(&command), Some(if is_quick { with_xxh3 } else { marker }));
        }
    }
}
