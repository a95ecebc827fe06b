//! The entry that a migration puts in the log for each step. See docs/formats/tables.md for the layout.
//!
//! Like an audit's marker, it closes a session that never existed. Only a release that has the
//! migration's level can have it in its log.

use bytes::Bytes;
use paxos_core::ids::{ClientId, RequestNumber, SessionId, Slot};
use paxos_core::value::{Batch, Command, CommandKind};

/// The client of steps and of the commands of timers. No node has this id.
pub(crate) const SCHEDULER: ClientId = ClientId::new(u64::MAX - 1);
/// The upper bits of the session id, which no remote client may use.
const PREFIX: u128 = 0xffff_8000 << 96;

/// Returns a step over this many rows. It must be the only command of its batch.
pub(crate) fn encode(rows: u16, slot: Slot) -> Command {
    let session = SessionId::new(PREFIX | u128::from(rows));
    Command {
        kind: CommandKind::CloseSession { session },
        ..Command::apply(SCHEDULER, RequestNumber::new(slot.number()), Bytes::new())
    }
}

/// Returns the number of rows, if the batch is a step.
#[inline]
pub(crate) fn decode(batch: &Batch) -> Option<u16> {
    let [Command { client: SCHEDULER, kind: CommandKind::CloseSession { session }, .. }] =
        batch.commands()
    else {
        return None;
    };
    u16::try_from(session.bits() ^ PREFIX).ok()
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::LogClock;

    use super::*;

    /// **W4** A migration advances only by steps in the log. A step names its number of rows, and is
    /// alone in its slot.
    #[test]
    fn layout_is_pinned_and_a_client_cannot_send_a_step() {
        let step = encode(1000, Slot::new(7));
        let session = SessionId::new(0xffff_8000_0000_0000_0000_0000_0000_03e8);
        assert_eq!(step.kind, CommandKind::CloseSession { session });

        let decoded = |command| decode(&Batch::new(LogClock::default(), vec![command]));
        assert_eq!(decoded(step.clone()), Some(1000));
        assert_eq!(decoded(Command { client: ClientId::new(3), ..step }), None);
    }
}
