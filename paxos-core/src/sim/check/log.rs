//! Checks for commands, applied values and the status that a replica reports.

use core::hash::{Hash, Hasher};

use super::{Check, Invariant};
use crate::ids::{ClientId, ReplicaId, RequestNumber, Slot};
use crate::output::{Proposed, Status, StatusSummary};
use crate::sim::env::rng::mix;
use crate::value::{Command, Value};

/// Twice the number of messages that a replica queues behind its disk before it ignores
/// retransmissions. The margin is for messages that are not retransmissions.
const MESSAGES_WAITING_MAX: usize = 2048;

/// A hasher whose output is the same on every platform and in every release.
struct StateHasher(u64);

impl Hasher for StateHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.0 = mix(self.0.rotate_left(7) ^ u64::from_le_bytes(*word).swap_bytes());
        }
        if !rest.is_empty() {
            let word = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            self.0 = mix(self.0.rotate_left(7) ^ word);
        }
    }
}

/// Returns the state hash after applying `value`.
fn next_state(state: u64, slot: Slot, value: &Value) -> u64 {
    let mut hasher = StateHasher(mix(state ^ slot.number()));
    if let Value::Batch(batch) = value {
        for command in batch.commands() {
            hasher.write(&command.client.number().to_le_bytes());
            hasher.write(&command.request.number().to_le_bytes());
            hasher.write(&command.payload);
        }
    } else {
        value.hash(&mut hasher);
    }
    hasher.finish()
}

impl Check {
    /// Records that a client submitted a command, which may now be proposed.
    pub(crate) fn submitted(&mut self, command: &Command) {
        self.commands.of(command.client, command.request).payloads = vec![command.payload.clone()];
    }

    /// Checks that a command proposed by a host was submitted by a client and is proposed in no
    /// other slot.
    pub(crate) fn witnessed(
        &mut self,
        slot: Slot,
        command: &Command,
        is_submitted: impl FnOnce() -> bool,
    ) {
        let known = self.commands.of(command.client, command.request);
        if !known.proposed.contains(&slot) {
            known.proposed.push(slot);
        } else if known.payloads.contains(&command.payload) {
            return;
        }

        let slots = known.proposed.clone();
        if slots.len() > 1 {
            return self.fail(Invariant::AppliedOnce, || {
                format!("a command is proposed in {slots:?}: {command:?}")
            });
        }

        known.payloads.push(command.payload.clone());
        self.require(is_submitted(), Invariant::Validity, || {
            format!("{slot} holds a command that no client submitted: {command:?}")
        });
    }

    /// Records that a replica assigned commands to a slot.
    pub fn proposed(&mut self, by: ReplicaId, commands: &[Command], proposed: Proposed) {
        self.use_ballot(proposed.ballot, by);
        for command in commands {
            let known = self.commands.of(command.client, command.request);
            known.proposed.push(proposed.slot);
        }
    }

    /// Checks the in-flight limits after a replica accepted new commands. The byte limit applies to
    /// new commands only, because a new leader proposes all adopted values whatever their size.
    pub(crate) fn admitted(&mut self, by: ReplicaId, status: &Status) {
        let bytes = status.bytes_in_flight;
        let bytes_max = self.replica(by).window_bytes_max;
        self.require(bytes <= bytes_max, Invariant::WindowBound, || {
            format!("{by} accepts commands with {bytes} bytes in flight")
        });

        let slots_max = 2 * self.window() as usize;
        for flow in &status.flows {
            // A single message, such as a page of adopted values, may exceed the limit.
            let fits = flow.slots <= slots_max && (flow.bytes <= bytes_max || flow.probed);
            self.require(fits, Invariant::WindowBound, || {
                format!("{by} sent more than {bytes_max} unacknowledged bytes: {flow:?}")
            });
        }
    }

    /// Records that a client was told its command is definitely not in the log.
    pub fn rejected(&mut self, client: ClientId, request: RequestNumber) {
        let known = self.commands.of(client, request);
        known.rejected = true;
        let chosen = known.chosen;
        self.require(chosen.is_none(), Invariant::RejectedStaysOut, || {
            format!("request {request:?} of {client:?} was rejected and is in {chosen:?}")
        });
    }

    /// Returns the slot in which a command was chosen.
    pub fn slot_of(&self, client: ClientId, request: RequestNumber) -> Option<Slot> {
        self.commands.get(client, request)?.chosen
    }

    /// Returns the state hash that all replicas had after `slot`.
    pub(crate) fn state_at(&self, slot: Slot) -> u64 {
        self.slots.get(slot).and_then(|history| history.state).unwrap_or_default()
    }

    /// Checks a value that a replica delivers to its state machine.
    pub fn applied(&mut self, by: ReplicaId, slot: Slot, value: &Value) {
        let last = self.replica(by).applied;
        self.require(slot == last.next(), Invariant::AppliedInOrder, || {
            format!("{by} applies {slot} after {last}")
        });

        let chosen = self.chosen(slot) == Some(value);
        self.require(chosen, Invariant::AppliedInOrder, || {
            format!("{by} applies a value in {slot} that is not chosen there")
        });

        let before = self.replica(by).state;
        // Reuse the hash if both the previous state and the value match.
        let known = self.slots.get(slot).and_then(|history| history.state);
        let known = known.filter(|_| chosen && before == self.state_at(last));
        let state = known.unwrap_or_else(|| next_state(before, slot, value));
        let replica = self.replica(by);
        replica.applied = slot;
        replica.state = state;

        let common = *(self.slots.entry(slot, Default::default).state).get_or_insert(state);
        self.require(common == state, Invariant::EqualState, || {
            format!("the state of {by} diverges after {slot}")
        });
    }

    /// Checks the status that a replica reports after an event.
    pub fn observed(&mut self, by: ReplicaId, glance: &StatusSummary) {
        let window = self.window() as usize;
        let replica = self.replica(by);
        let before = replica.committed;
        let durable = replica.durable_promised;
        let applied = replica.applied;
        replica.committed = glance.committed;
        self.known = self.known.max(glance.committed);
        self.require(glance.committed >= before, Invariant::CommittedPrefix, || {
            format!("the committed prefix of {by} shrinks from {before} to {}", glance.committed)
        });

        self.require_prefix(by, glance.committed, "reports");
        self.require(glance.applied <= applied, Invariant::AppliedInOrder, || {
            format!("{by} reports {} as applied, but delivered only {applied}", glance.applied)
        });
        self.require(glance.promised >= durable, Invariant::PromiseMonotonic, || {
            format!("{by} reports promise {:?}, below the durable {durable:?}", glance.promised)
        });

        let slots = glance.slots_in_flight;
        self.require(slots <= window, Invariant::WindowBound, || {
            format!("{by} has {slots} slots in flight")
        });

        let votes = glance.votes_held;
        self.require(votes <= 2 * window, Invariant::WindowBound, || {
            format!("{by} holds {votes} votes, its window is {window}")
        });

        let waiting = glance.messages_waiting;
        self.require(waiting <= MESSAGES_WAITING_MAX, Invariant::WindowBound, || {
            format!("{waiting} messages of {by} wait for its disk")
        });
    }
}
