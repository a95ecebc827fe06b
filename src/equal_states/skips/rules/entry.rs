//! The entries that decide about panics in the log. See docs/formats/tables.md for the layout.
//!
//! Like an audit's markers, they close sessions that never existed, so earlier releases ignore them.

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, RequestNumber, SessionId, Slot};
use paxos_core::value::{Command, CommandKind, Value};
use serde::{Deserialize, Serialize};

use crate::equal_states::ids::{BUILDS, NodeClient, SKIP, SKIP_CLIENT};

/// One incarnation of a member, and the code that it runs.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Instance {
    /// The incarnation's [`NodeClient`].
    pub(crate) client: u64,
    pub(crate) build: u64,
}

impl Instance {
    pub(crate) fn member(self) -> ReplicaId {
        NodeClient(self.client).member()
    }
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Entry {
    /// The instances that may apply the following commands, and earlier ones once they have read this.
    Builds(Vec<Instance>),
    Skip {
        slot: Slot,
        /// The number of earlier skips for that slot.
        round: u32,
        /// The last slot that the leader had read. A later build list makes the entry void.
        read: Slot,
        /// The commands of that slot that are skipped, counted from one.
        positions: Vec<u32>,
    },
}

fn command(kind: u64, low: u64, request: u64, acknowledged_below: u64) -> Command {
    let session = SessionId::new(u128::from(kind) << 64 | u128::from(low));
    Command {
        kind: CommandKind::CloseSession { session },
        acknowledged_below: RequestNumber::new(acknowledged_below),
        ..Command::apply(SKIP_CLIENT, RequestNumber::new(request), Bytes::new())
    }
}

/// Returns the halves of the session id, if the command is part of an entry.
fn halves(command: &Command) -> Option<(u64, u64)> {
    let CommandKind::CloseSession { session } = command.kind else { return None };
    (command.client == SKIP_CLIENT)
        .then_some(((session.bits() >> 64) as u64, session.bits() as u64))
}

impl Entry {
    /// Returns how many instances or positions fit in this many bytes of a batch.
    pub(crate) fn items_in(bytes: usize) -> usize {
        bytes / command(SKIP, 0, 0, 0).encoded_len()
    }

    /// Returns the commands of the entry's batch.
    pub(crate) fn encode(&self) -> Vec<Command> {
        match self {
            Self::Builds(listed) => {
                listed.iter().map(|one| command(BUILDS, one.client, one.build, 0)).collect()
            }
            Self::Skip { slot, round, read, positions } => {
                let skip = |position: &u32| {
                    let low = u64::from(*round) << 32 | u64::from(*position);
                    command(SKIP, low, slot.number(), read.number())
                };
                positions.iter().map(skip).collect()
            }
        }
    }

    pub(crate) fn decode(value: &Value) -> Option<Self> {
        let Value::Batch(batch) = value else { return None };
        let first = batch.commands().first()?;
        let items = batch.commands().iter().filter_map(|own| Some((halves(own)?.1, own.request)));

        match halves(first)? {
            (BUILDS, _) => {
                let listed =
                    items.map(|(client, build)| Instance { client, build: build.number() });
                Some(Self::Builds(listed.collect()))
            }
            (SKIP, low) => Some(Self::Skip {
                slot: Slot::new(first.request.number()),
                round: (low >> 32) as u32,
                read: Slot::new(first.acknowledged_below.number()),
                positions: items.map(|(low, _)| low as u32).collect(),
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::LogClock;
    use paxos_core::value::Batch;

    use paxos_core::ids::ClientId;

    use super::*;

    #[test]
    fn layout_is_pinned_and_a_client_cannot_send_an_entry() {
        let listed = vec![Instance { client: 7, build: 8 }, Instance { client: 9, build: !0 }];
        let skip =
            Entry::Skip { slot: Slot::new(5), round: 1, read: Slot::new(6), positions: vec![2, 4] };
        let decode =
            |commands| Entry::decode(&Value::Batch(Batch::new(LogClock::default(), commands)));

        for (entry, session, numbers) in [
            (Entry::Builds(listed), 0xffff_9000 << 96 | 7, [8, 0]),
            (skip, 0xffff_9001 << 96 | 1 << 32 | 2, [5, 6]),
        ] {
            let first = entry.encode().remove(0);
            assert_eq!(first.kind, CommandKind::CloseSession { session: SessionId::new(session) });
            assert_eq!([first.request.number(), first.acknowledged_below.number()], numbers);
            assert_eq!(decode(entry.encode()), Some(entry));
            assert_eq!(decode(vec![Command { client: ClientId::new(9), ..first }]), None);
        }
    }
}
