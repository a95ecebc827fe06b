//! How time passes for one replica: only when the model wants it to.
//!
//! Owns: the tunables of the replicas, and everything that the model does to a clock or says in the
//! name of a peer so that a timer of the replica is up. Every short timer is up after a [`MOMENT`], of
//! which a second holds more than a walk can use; nothing else is ever up by itself.
//! Source: protocol.md §10.

use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{Priority, ReplicaId, Slot};
use paxos_core::message::{Body, Connectivity, Echo, Heartbeat, Message, Origin};
use paxos_core::output::Role;

use crate::node::{Node, Outcome};

/// The short timers.
const SHORT: Duration = Duration::from_micros(1);
/// Longer than any of them, also than an election that was hastened as often as it may be.
pub(crate) const MOMENT: Duration = Duration::from_micros(20);
/// What is heard is recent for as long, and no silence is noticed.
const ELECTION: Duration = Duration::from_secs(1_000_000);
/// Never, in these worlds: the network repeats every message anyway.
const NEVER: Duration = Duration::from_secs(1_000_000_000);

pub(crate) fn config() -> Config {
    Config {
        heartbeat_interval: SHORT,
        election_timeout: ELECTION,
        election_jitter: SHORT,
        disk_stall: NEVER,
        retransmit_interval: NEVER,
        fetch_timeout: SHORT,
        quorum_read_timeout: NEVER,
        ..Config::default()
    }
}

impl Node {
    /// Whatever is due by then happens.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.replica.handle_timeout(self.now);
    }

    /// Its clock goes on. It is told what it knows already, to let it look at the time.
    pub(crate) fn tick(&mut self, seconds: u8) {
        self.now = self.now.after(Duration::from_secs(u64::from(seconds)));
        self.replica.handle_applied(self.applied, self.now);
    }

    /// Heartbeats are kept without what tells their age: one that is delivered is a new one.
    pub(crate) fn timely(&mut self, mut message: Message) -> Message {
        if let Body::Heartbeat(heartbeat) = &mut message.body {
            self.peer_pulse += 1;
            heartbeat.sequence = self.peer_pulse;
        }
        message
    }

    /// Its election timer is up, and it reaches its peers. Nothing happens if it may not campaign.
    pub(crate) fn campaign(&mut self, out: &mut Outcome) -> Option<()> {
        if self.replica.role() == Role::Leader {
            return None;
        }
        let campaigns = self.replica.counters().campaigns;
        // Whoever hears of a leader that it lost its quorum hurries. This one led before all others.
        let ballot = |peer| Some(Ballot::new(0, peer));
        self.hear_peers(|peer| (ballot(peer), Connectivity::Quorum));
        self.hear_peers(|_| (None, Connectivity::Partial));
        self.drain(out);
        self.pass(MOMENT);
        (self.replica.counters().campaigns > campaigns).then_some(())
    }

    /// It is asked to make way for a voter that could lead. Nothing happens if it does not lead.
    pub(crate) fn make_way(&mut self, heir: ReplicaId) -> Option<()> {
        if self.replica.role() != Role::Leader {
            return None;
        }
        self.hear_peers(|_| (None, Connectivity::Quorum));
        self.replica.transfer(heir, self.now).ok()
    }

    /// Whoever is told to take over hears the leader that says so, and reaches its peers.
    pub(crate) fn prepare_for(&mut self, message: &Message) {
        if let Body::Transfer(transfer) = message.body {
            let leader = |peer| Some(transfer.ballot).filter(|ballot| ballot.leader() == peer);
            self.hear_peers(|peer| (leader(peer), Connectivity::Quorum));
        }
    }

    /// A heartbeat of each peer whose life is known, which echoes this replica's last one and says this
    /// of a leader and of whom the peer reaches.
    fn hear_peers(&mut self, says: impl Fn(ReplicaId) -> (Option<Ballot>, Connectivity)) {
        self.peer_pulse += 1;
        for peer in self.replica.peers().to_vec() {
            let Some(incarnation) = self.life(peer) else {
                continue;
            };
            let echo = Echo {
                peer: self.id(),
                incarnation: self.replica.incarnation(),
                sequence: self.pulse,
            };
            let (leader, connectivity) = says(peer);
            let heartbeat = Heartbeat {
                sequence: self.peer_pulse,
                echoes: vec![echo],
                promised: None,
                leader,
                connectivity,
                committed: Slot::ZERO,
                durable: Slot::ZERO,
                held: Slot::ZERO,
                released: 0,
                priority: Priority::default(),
            };
            let origin = Origin {
                cluster: self.format.cluster,
                group: self.format.group,
                epoch: self.format.membership.epoch(),
                membership: self.format.membership.foundation(),
                replica: peer,
                incarnation,
            };
            let message = Message { origin, body: heartbeat.into() };
            self.replica.handle_message(peer, message, self.now);
        }
    }
}
