//! Simulated clients of bare replicas.
//!
//! Every command is unique and is never resent once it may have been proposed. It ends as
//! committed, rejected (definitely never in the log) or unknown.

use core::time::Duration;

use bytes::Bytes;

use super::options::{Options, Workload};
use crate::ids::{ClientId, ReplicaId, RequestNumber, Slot, Time};
use crate::output::{NotProposed, Proposed};
use crate::quorum::VoterSet;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::rng::Rng;
use crate::sim::fault::inject::{ids_of, index_of};
use crate::value::{Command, Value};

/// Per-mille chance that a client's turn includes leader reads.
const READS: u32 = 400;
/// Per-mille chance that a client's turn includes quorum reads.
const QUORUM_READS: u32 = 250;
/// Minimum batch size once the faults have ended. Fault-free operation finds few bugs and would
/// otherwise take half of a run's events.
const LATE_COMMANDS: u64 = 16;

/// Commands in flight at one incarnation of one replica.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) commands: Vec<Command>,
    pub(crate) at: ReplicaId,
    pub(crate) proposed: Proposed,
    pub(crate) since: Time,
}

impl Attempt {
    /// Returns whether `value` is the batch that was proposed.
    pub(crate) fn is_in(&self, value: &Value) -> bool {
        matches!(value, Value::Batch(batch) if batch.commands() == self.commands)
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    /// Number of commands still to create.
    pub(crate) left: u64,
    pub(crate) last: u64,
    pub(crate) hint: Option<ReplicaId>,
    /// Commands that have definitely not been proposed yet.
    pub(crate) waiting: Vec<Command>,
    /// Time since which `waiting` has had commands.
    waiting_since: Time,
    /// Maximum number of waiting commands to send in one batch.
    together: usize,
    pub(crate) attempts: Vec<Attempt>,
}

impl Client {
    pub(crate) fn new(number: u64, commands: u64) -> Self {
        Self {
            id: ClientId::new(number),
            left: commands,
            last: 0,
            hint: None,
            waiting: Vec::new(),
            waiting_since: Time::ZERO,
            together: usize::MAX,
            attempts: Vec::new(),
        }
    }

    /// Returns the refused commands to retry, or else new ones, and whether they are new.
    fn next(&mut self, options: &Options, rng: &mut Rng, is_late: bool) -> (Vec<Command>, bool) {
        if !self.waiting.is_empty() {
            let count = self.together.min(self.waiting.len());
            return (self.waiting.drain(..count).collect(), false);
        }

        let drawn = rng.between(1, options.commands_max);
        let count = self.left.min(if is_late { drawn.max(LATE_COMMANDS) } else { drawn });
        self.left -= count;

        let command = |_| {
            self.last += 1;
            let size = rng.between(8, options.payload_max) as usize;
            let mut payload = vec![self.id.number() as u8; size];
            payload[..8].copy_from_slice(&self.last.to_le_bytes());
            Command::apply(self.id, RequestNumber::new(self.last), Bytes::from(payload))
        };
        ((0..count).map(command).collect(), true)
    }

    /// Picks a reachable replica, preferring the presumed leader.
    pub(crate) fn target(&self, reached: VoterSet, rng: &mut Rng) -> ReplicaId {
        let any = any_of(reached, rng);
        let hint = self.hint.filter(|hint| reached.contains(index_of(*hint)));
        if rng.chance(800) { hint.unwrap_or(any) } else { any }
    }

    /// Returns whether a command from `since` or earlier is still unproposed, or is in flight at a
    /// replica that `by` selects.
    pub(crate) fn waits_since(&self, since: Time, by: impl Fn(ReplicaId) -> bool) -> bool {
        let refused = !self.waiting.is_empty() && self.waiting_since <= since;
        refused || self.attempts.iter().any(|attempt| attempt.since <= since && by(attempt.at))
    }

    fn wait(&mut self, commands: Vec<Command>, now: Time, new: bool) {
        if new {
            self.waiting_since = now;
        }
        self.waiting.splice(..0, commands);
    }

    /// Returns whether all commands are sent and resolved.
    pub(crate) fn is_done(&self) -> bool {
        self.left == 0 && self.waiting.is_empty() && self.attempts.is_empty()
    }
}

/// Picks a random replica from `indices`.
fn any_of(indices: VoterSet, rng: &mut Rng) -> ReplicaId {
    ids_of(indices)
        .nth(rng.below(indices.len() as u64) as usize)
        .expect("at least one replica is reachable")
}

impl Cluster {
    /// Returns the indices of the replicas that clients can reach.
    fn reached(&self) -> VoterSet {
        self.core.map_or(self.provisioned, |core| core.without(self.unprovisioned()))
    }

    /// Resolves the commands that `id` proposed in `slot`, which it has just applied.
    pub(crate) fn resolve_attempts(&mut self, id: ReplicaId, slot: Slot, value: &Value) {
        for client in &mut self.clients {
            let here = |attempt: &mut Attempt| attempt.at == id && attempt.proposed.slot == slot;
            for attempt in client.attempts.extract_if(.., here) {
                let count = attempt.commands.len() as u64;
                if attempt.is_in(value) {
                    self.totals.committed += count;
                } else {
                    self.totals.rejected += count;
                    for command in &attempt.commands {
                        self.check.rejected(command.client, command.request);
                    }
                }
            }
        }
    }

    /// Marks the commands that `id` proposed up to `through` as unknown, after it installed a
    /// snapshot.
    pub(crate) fn give_up_attempts(&mut self, id: ReplicaId, through: Slot) {
        for client in &mut self.clients {
            let here = |attempt: &mut Attempt| attempt.at == id && attempt.proposed.slot <= through;
            for attempt in client.attempts.extract_if(.., here) {
                self.totals.unknown += attempt.commands.len() as u64;
            }
        }
    }

    /// Marks the commands in flight at a crashed replica as unknown.
    pub(crate) fn forget_attempts(&mut self, id: ReplicaId) {
        for client in &mut self.clients {
            let here = |attempt: &mut Attempt| attempt.at == id;
            for attempt in client.attempts.extract_if(.., here) {
                self.totals.unknown += attempt.commands.len() as u64;
            }
        }
    }

    /// Returns the number of clients that have unsent or unresolved commands.
    pub(crate) fn open_clients(&self) -> usize {
        match &self.fleet {
            Some(fleet) => fleet.open(),
            None => self.clients.iter().filter(|client| !client.is_done()).count(),
        }
    }

    /// Returns the number of commands that the busiest client has yet to create.
    pub(crate) fn commands_left(&self) -> u64 {
        let left = self.clients.iter().map(|client| client.left).max().unwrap_or_default();
        self.fleet.as_ref().map_or(left, |fleet| fleet.left())
    }

    pub(crate) fn client_acts(&mut self, index: usize) {
        if self.fleet.is_some() {
            return self.fleet_acts(index);
        }

        let now = self.now;
        let config = &self.options.config;
        let patience = (config.election_timeout + config.election_jitter) * 8;
        let core = self.core;
        let chosen = self.check.chosen_prefix();

        // Core members must report the outcome of a chosen slot. Other commands time out as
        // unknown.
        let late = |attempt: &mut Attempt| {
            let owed = core.is_some_and(|core| core.contains(index_of(attempt.at)))
                && attempt.proposed.slot <= chosen;
            now.since(attempt.since) > patience && !owed
        };

        let client = &mut self.clients[index];
        for attempt in client.attempts.extract_if(.., late) {
            self.totals.unknown += attempt.commands.len() as u64;
        }

        self.trim();
        let client = &mut self.clients[index];
        let (commands, new) = client.next(&self.options, &mut self.rng, !self.under_faults);
        if !commands.is_empty() {
            self.totals.commands += if new { commands.len() as u64 } else { 0 };
            let at = self.clients[index].target(self.reached(), &mut self.rng);
            self.client_asks(index, at, commands, new);
        }

        if self.rng.chance(READS) {
            let at = self.clients[index].target(self.reached(), &mut self.rng);
            for _ in 0..self.rng.between(1, 3) {
                self.read(at);
            }
        }

        if self.rng.chance(QUORUM_READS) {
            // Any replica can serve a quorum read.
            let at = any_of(self.reached(), &mut self.rng);
            for _ in 0..self.rng.between(1, 3) {
                self.read_quorum(at);
            }
        }

        if !self.clients[index].is_done() {
            let pause_max = match self.options.temper {
                _ if !self.under_faults => 40,
                Workload::Hurried => 70,
                Workload::Leisurely => 250,
            };
            let pause = Duration::from_millis(self.rng.between(5, pause_max));
            self.queue(now.after(pause), Due::Client(index));
        }
    }

    fn client_asks(&mut self, index: usize, at: ReplicaId, commands: Vec<Command>, new: bool) {
        let since = self.now;
        // In a third of the runs, each client's commands count as forwarded by a replica of its own.
        let forwarder = self.ids().nth(index).filter(|_| self.options.seed % 3 == 2);

        match self.propose_for(at, &commands, forwarder) {
            None => {
                self.clients[index].hint = None;
                self.clients[index].wait(commands, since, new);
            }
            Some(Ok(proposed)) => {
                if self.under_faults {
                    self.totals.commands_under_faults += commands.len() as u64;
                }
                self.clients[index].attempts.push(Attempt { commands, at, proposed, since });
            }
            Some(Err(error)) => {
                let client = &mut self.clients[index];
                if let NotProposed::NotLeader { hint } = error.reason {
                    client.hint = hint;
                }
                if let NotProposed::TooLarge { .. } = error.reason {
                    client.together = (error.commands.len() / 2).max(1);
                }
                client.wait(error.commands, since, new);
            }
        }
    }
}
