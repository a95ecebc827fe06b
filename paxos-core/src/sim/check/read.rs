//! Checks that a read index covers every slot known to be committed when the read began.
//!
//! A replica that knows a slot is committed may have told a client, so no replica may answer a
//! later read from a state without that slot (protocol.md §12).

use std::collections::VecDeque;

use super::{Check, Invariant, ReplicaHistory};
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot};
use crate::output::ReadTicket;

/// The two kinds of read. Each numbers its tickets separately.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReadKind {
    /// A read through the leader.
    Led,
    /// A read through a prepare quorum.
    Quorum,
}

/// A pending read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    ticket: ReadTicket,
    /// The longest prefix that any replica knew to be committed when the read began.
    known: Slot,
    /// The first round started after the read began.
    round: u64,
}

type Waiting = VecDeque<Read>;

impl ReadKind {
    fn of(self, replica: &mut ReplicaHistory) -> &mut Waiting {
        match self {
            Self::Led => &mut replica.reads,
            Self::Quorum => &mut replica.quorum_reads,
        }
    }

    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::Led => "read",
            Self::Quorum => "quorum read",
        }
    }
}

impl Check {
    /// Records that a replica accepted a read.
    pub(crate) fn read_asked(&mut self, by: ReplicaId, kind: ReadKind, ticket: ReadTicket) {
        let known = self.known;
        let round = self.replica(by).rounds.next(kind);
        kind.of(self.replica(by)).push_back(Read { ticket, known, round });
    }

    /// Returns the first round that may serve all reads up to `through`.
    pub(super) fn first_round_for(
        &mut self,
        by: ReplicaId,
        kind: ReadKind,
        through: ReadTicket,
    ) -> Option<u64> {
        let reads = kind.of(self.replica(by));
        reads.iter().rfind(|read| read.ticket <= through).map(|read| read.round)
    }

    /// Returns the number of pending reads up to `through`.
    pub(crate) fn reads_waiting(
        &mut self,
        by: ReplicaId,
        kind: ReadKind,
        through: ReadTicket,
    ) -> usize {
        let reads = kind.of(self.replica(by));
        reads.iter().take_while(|read| read.ticket <= through).count()
    }

    /// Checks `point` as the read index of all pending reads up to `through`.
    pub(crate) fn reads_ready(
        &mut self,
        by: ReplicaId,
        kind: ReadKind,
        through: ReadTicket,
        point: Slot,
    ) {
        self.require_prefix(by, point, "reads at");
        let waiting = self.settle_reads(by, kind, through);
        self.require(!waiting.is_empty(), Invariant::ReadsFresh, || {
            format!(
                "{by} answers a {} that was never requested: {}",
                kind.words(),
                through.number()
            )
        });

        for Read { ticket, known, .. } in waiting {
            self.require(point >= known, Invariant::ReadsFresh, || {
                let kind = kind.words();
                let number = ticket.number();
                format!("{kind} {number} of {by} at {point}; {known} was committed before it began")
            });
        }
    }

    /// Records that a replica abandoned all reads up to `through`.
    pub(crate) fn reads_lost(&mut self, by: ReplicaId, kind: ReadKind, through: ReadTicket) {
        self.settle_reads(by, kind, through);
    }

    /// Checks that no value was chosen above ballot `at` while its leader held a lease.
    pub(crate) fn lease_held(&mut self, by: ReplicaId, at: Ballot, slot: Slot, chosen: Ballot) {
        self.require(at >= chosen, Invariant::LeasesDisjoint, || {
            format!("{by} holds the lease of {at} while {slot} is chosen at {chosen}")
        });
    }

    fn settle_reads(&mut self, by: ReplicaId, kind: ReadKind, through: ReadTicket) -> Waiting {
        let reads = kind.of(self.replica(by));
        let settled = reads.iter().take_while(|read| read.ticket <= through).count();
        reads.drain(..settled).collect()
    }
}
