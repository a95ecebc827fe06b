//! Controls a replica's clock, so that timers fire only when the model chooses (protocol.md §10).
//!
//! Every short timer fires after a [`MOMENT`]. No exploration takes enough moments to add up to a
//! second, so no other timer fires by itself. Campaigns are triggered by synthetic heartbeats.

use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{Priority, ReplicaId, Slot};
use paxos_core::message::{Body, Connectivity, Echo, Heartbeat, Message, Origin};
use paxos_core::output::Role;

use crate::node::{Node, Outcome};

/// The duration of the short timers.
const SHORT: Duration = Duration::from_micros(1);
/// Longer than any short timer, including a fully expedited election.
pub(crate) const MOMENT: Duration = Duration::from_micros(20);
/// Long enough that no peer ever times out.
const ELECTION: Duration = Duration::from_secs(1_000_000);
/// Disables a timer. Retransmission is unnecessary, since the network may redeliver any message.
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
    /// Advances the clock and fires due timers.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.replica.handle_timeout(self.now);
    }

    /// Advances the clock, and repeats `handle_applied` so that the replica sees the new time.
    pub(crate) fn tick(&mut self, seconds: u8) {
        self.now = self.now.after(Duration::from_secs(u64::from(seconds)));
        self.replica.handle_applied(self.applied, self.now);
    }

    /// Gives a heartbeat a fresh sequence number, since heartbeats are stored without one.
    pub(crate) fn timely(&mut self, mut message: Message) -> Message {
        if let Body::Heartbeat(heartbeat) = &mut message.body {
            self.peer_pulse += 1;
            heartbeat.sequence = self.peer_pulse;
        }
        message
    }

    /// Triggers a campaign. Returns `None` if the replica may not campaign.
    pub(crate) fn campaign(&mut self, out: &mut Outcome) -> Option<()> {
        if self.replica.role() == Role::Leader {
            return None;
        }
        let campaigns = self.replica.counters().campaigns;
        // A replica campaigns early when its leader reports losing its quorum. Ballot 0 fakes a
        // leader that precedes all others.
        let ballot = |peer| Some(Ballot::new(0, peer));
        self.hear_peers(|peer| (ballot(peer), Connectivity::Quorum));
        self.hear_peers(|_| (None, Connectivity::Partial));
        self.drain(out);
        self.pass(MOMENT);
        (self.replica.counters().campaigns > campaigns).then_some(())
    }

    /// Requests a leadership transfer to an eligible voter. Returns `None` if the replica does not
    /// lead.
    pub(crate) fn request_transfer(&mut self, target: ReplicaId) -> Option<()> {
        if self.replica.role() != Role::Leader {
            return None;
        }
        self.hear_peers(|_| (None, Connectivity::Quorum));
        self.replica.transfer(target, self.now).ok()
    }

    /// Before a Transfer arrives, makes its target see the sender as leader and its peers as
    /// reachable.
    pub(crate) fn prepare_for(&mut self, message: &Message) {
        if let Body::Transfer(transfer) = message.body {
            let leader = |peer| Some(transfer.ballot).filter(|ballot| ballot.leader() == peer);
            self.hear_peers(|peer| (leader(peer), Connectivity::Quorum));
        }
    }

    /// Delivers a heartbeat from each known peer that echoes this replica's last one. `says`
    /// supplies the peer's leader and connectivity.
    fn hear_peers(&mut self, says: impl Fn(ReplicaId) -> (Option<Ballot>, Connectivity)) {
        self.peer_pulse += 1;
        for peer in self.replica.peers().to_vec() {
            let Some(incarnation) = self.incarnation(peer) else {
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
                membership: self.format.membership.initial_digest(),
                replica: peer,
                incarnation,
            };
            let message = Message { origin, body: heartbeat.into() };
            self.replica.handle_message(peer, message, self.now);
        }
    }
}
