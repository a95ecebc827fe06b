//! Reads at bare replicas. They return no data; only the read index is checked.

use super::host::Process;
use crate::ballot::Ballot;
use crate::ids::{Epoch, ReplicaId, Slot, Time};
use crate::output::{QuorumReadLoss, ReadError, ReadTicket};
use crate::sim::check::ReadKind;
use crate::sim::cluster::Cluster;
use crate::sim::report::marks::Mark;
use crate::trace::Event;

impl Cluster {
    /// Asks a bare replica for a read index. Returns `None` while it is down or paused.
    pub fn read(&mut self, id: ReplicaId) -> Option<Result<ReadTicket, ReadError>> {
        let now = self.now;
        let node = self.node_mut(id);
        if node.paused_until > now {
            return None;
        }

        let local = node.clock.local(now);
        let replica = node.process.as_mut().and_then(Process::replica)?;
        let before = replica.counters();
        let ran_out = replica.lease_until().is_some_and(|until| until <= local);
        let asked = replica.read(local);
        if let Ok(ticket) = asked {
            self.totals.reads += 1;
            self.check.read_asked(id, ReadKind::Led, ticket);
            self.log(id, &Event::ReadAsked { ticket: ticket.number() });
        }

        self.drain(id);
        if let Some(Process::Replica(replica)) = &self.node(id).process {
            let counters = replica.counters();
            // The only pending read started no round, so it is not just waiting for another round.
            let waits = counters.read_rounds == before.read_rounds && replica.reads_waiting() == 1;
            let here = self.check.governing(replica.committed().next()).epoch();
            let moved = counters.lease_reads > before.lease_reads && here > Epoch::FIRST;
            let marks = [
                (waits, Mark::ReadsWaited),
                (moved, Mark::LeaseMoved),
                (ran_out, Mark::LeaseRanOut),
            ];

            for (met, mark) in marks {
                if met {
                    self.coverage.hit(mark);
                }
            }
        }
        Some(asked)
    }

    pub(crate) fn reads_ready(&mut self, id: ReplicaId, through: ReadTicket, point: Slot) {
        let waiting = self.check.reads_waiting(id, ReadKind::Led, through);
        if waiting > 1 {
            self.coverage.hit(Mark::ReadsShared);
        }

        self.totals.reads_ready += waiting as u64;
        self.check.point_is_promised(id, point);
        if self.lease_of(id).is_none() {
            self.check.point_is_answered(id, ReadKind::Led, through, point);
        }

        self.check.reads_ready(id, ReadKind::Led, through, point);
        self.log(id, &Event::ReadsReady { through: through.number(), point });
    }

    /// Asks a bare replica for a quorum read. Returns `None` while it is down or paused.
    pub fn read_quorum(&mut self, id: ReplicaId) -> Option<Result<ReadTicket, ReadError>> {
        let now = self.now;
        let node = self.node_mut(id);
        if node.paused_until > now {
            return None;
        }

        let local = node.clock.local(now);
        let asked = node.process.as_mut().and_then(Process::replica)?.read_quorum(local);
        if let Ok(ticket) = asked {
            self.totals.quorum_reads += 1;
            self.check.read_asked(id, ReadKind::Quorum, ticket);
            self.log(id, &Event::QuorumReadAsked { ticket: ticket.number() });
        }

        self.drain(id);
        Some(asked)
    }

    pub(crate) fn quorum_reads_ready(&mut self, id: ReplicaId, through: ReadTicket, point: Slot) {
        let waiting = self.check.reads_waiting(id, ReadKind::Quorum, through);
        self.totals.quorum_reads_ready += waiting as u64;
        if let Some(glance) = self.glance(id) {
            if glance.leader.is_none() {
                self.coverage.hit(Mark::LeaderlessRead);
            }
            // The read index is above the previously seen prefix, so the read had to wait.
            if self.node(id).seen.map_or(Slot::ZERO, |seen| seen.committed) < point {
                self.coverage.hit(Mark::QuorumReadWaited);
            }
        }

        self.check.point_is_answered(id, ReadKind::Quorum, through, point);
        self.check.reads_ready(id, ReadKind::Quorum, through, point);
        self.log(id, &Event::QuorumReadsReady { through: through.number(), point });
    }

    pub(crate) fn quorum_reads_lost(
        &mut self,
        id: ReplicaId,
        through: ReadTicket,
        reason: QuorumReadLoss,
    ) {
        self.coverage.hit(match reason {
            QuorumReadLoss::Unreached => Mark::QuorumReadUnreached,
            QuorumReadLoss::Unsettled { .. } => Mark::QuorumReadUnsettled,
        });

        let waiting = self.check.reads_waiting(id, ReadKind::Quorum, through);
        self.totals.quorum_reads_lost += waiting as u64;
        self.check.reads_lost(id, ReadKind::Quorum, through);
        self.log(id, &Event::QuorumReadsLost { through: through.number(), reason });
    }

    /// Returns the expiry time of a bare replica's lease, if it is still valid.
    pub(crate) fn lease_of(&self, id: ReplicaId) -> Option<Time> {
        let node = self.node(id);
        let Some(Process::Replica(replica)) = &node.process else { return None };
        replica.lease_until().filter(|until| node.clock.local(self.now) < *until)
    }

    /// Checks that no replica holds a valid lease for a ballot below the one that just chose a
    /// value.
    pub(crate) fn compare_leases(&mut self, slot: Slot, chosen: Ballot) {
        if self.options.lease.is_none() {
            return;
        }

        for id in self.ids() {
            let process = self.node(id).process.as_ref();
            let Some((at, until)) = process.and_then(Process::lease) else {
                continue;
            };
            if self.node(id).clock.local(self.now) < until {
                self.check.lease_held(id, at, slot, chosen);
            }
        }
    }

    pub(crate) fn reads_lost(&mut self, id: ReplicaId, through: ReadTicket) {
        self.coverage.hit(Mark::ReadsLost);
        self.totals.reads_lost += self.check.reads_waiting(id, ReadKind::Led, through) as u64;
        self.check.reads_lost(id, ReadKind::Led, through);
        self.log(id, &Event::ReadsLost { through: through.number() });
    }
}
