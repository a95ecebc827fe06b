//! One replica with its in-memory log, its store and its pending requests.
//!
//! Follows the run loop documented in paxos-core. It does no I/O: lines and time are arguments.
//!
//! # Invariants
//!
//! - Each request is answered at most once.
//! - `Unavailable` means definitely not executed: the request was never proposed, or another value
//!   was chosen in its only slot (protocol.md, V2).
//! - A request whose outcome is unknown at its deadline gets `Timeout`.
//! - A request is forwarded at most once. This relies on Maelstrom never duplicating messages; only
//!   core messages tolerate duplicates.

use std::time::Duration;

use paxos_core::codec;
use paxos_core::config::Config;
use paxos_core::ids::{
    ClientId, ClusterId, GroupId, LogClock, ReplicaId, RequestNumber, Slot, Time,
};
use paxos_core::membership::Membership;
use paxos_core::output::{NotProposed, Output, Recipients};
use paxos_core::port::{Format, Storage as _};
use paxos_core::replica::Replica;
use paxos_core::value::{Command, Value};
use paxos_storage::MemoryStorage;

use crate::store::Store;
use crate::wire::{self, Answer, Ask, Body, Code, line};

/// The request timeout. Longer than an election, so that few requests time out on a leader change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit on pending requests. Further ones are rejected.
const WAITING_MAX: usize = 1024;

/// The sender of a pending request: a client, or a forwarding peer.
#[derive(Clone, Debug)]
struct Requester {
    name: String,
    msg_id: u64,
    deadline: Time,
}

/// The location of a pending request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Place {
    Proposed(Slot, RequestNumber),
    /// Forwarded to the leader with this `msg_id`.
    Forwarded(u64),
}

/// A replica and its host state.
#[derive(Debug)]
pub(crate) struct Node {
    name: String,
    /// The names of all nodes, starting with replica 1.
    names: Vec<String>,
    replica: Replica,
    storage: MemoryStorage,
    store: Store,
    /// The client id under which this incarnation proposes.
    client: ClientId,
    /// The last number assigned to a proposed or forwarded request.
    last: u64,
    waiting: Vec<(Place, Requester)>,
    /// Output buffered until the next [`Node::settle`].
    lines: String,
}

impl Node {
    /// Creates node `name` with an empty log. `seed` must differ between nodes and between starts.
    pub(crate) fn new(name: &str, names: &[String], seed: u64, now: Time) -> Result<Self, String> {
        let own = names.iter().position(|other| other == name);
        let own = own.ok_or_else(|| format!("node_ids does not contain {name}"))?;
        let id = |index| u16::try_from(index + 1).map(ReplicaId::new);
        let voters = (0..names.len()).map(id).collect::<Result<Vec<_>, _>>();
        let voters = voters.map_err(|_| "there are too many nodes".to_owned())?;
        let replica = voters[own];
        let membership = Membership::voters_only(voters).map_err(|error| error.to_string())?;
        let format =
            Format { cluster: ClusterId::new(1), group: GroupId::default(), replica, membership };
        let mut storage = MemoryStorage::formatted(format);
        let recovered = storage.recover(seed as u32).map_err(|error| error.to_string())?;
        let recovered = recovered.into_iter().next().expect("a formatted log has one group");
        let client = ClientId::new(u64::from(replica.number()) << 32 | seed >> 32);
        let config = Config::default();
        let replica = Replica::recover(config, recovered, Slot::ZERO, seed, now);
        Ok(Self {
            name: name.to_owned(),
            names: names.to_vec(),
            replica: replica.map_err(|error| error.to_string())?,
            storage,
            store: Store::default(),
            client,
            last: 0,
            waiting: Vec::new(),
            lines: String::new(),
        })
    }

    /// Handles one message. An error is the answer to its sender.
    pub(crate) fn take(
        &mut self,
        src: &str,
        msg_id: Option<u64>,
        body: Body,
        now: Time,
    ) -> Result<(), Answer> {
        let malformed = |why| Answer::error(Code::Malformed, why);
        let deadline = now.after(REQUEST_TIMEOUT);
        let requester = || {
            let msg_id = msg_id.ok_or_else(|| malformed("the request has no msg_id"))?;
            Ok(Requester { name: src.to_owned(), msg_id, deadline })
        };
        match body {
            Body::Ask(ask) => {
                if let Some((leader, requester)) = self.propose(&ask, requester()?, now)? {
                    self.last += 1;
                    let leader = self.name_of(leader).to_owned();
                    self.tell(&leader, &wire::forward(&ask, self.last));
                    self.waiting.push((Place::Forwarded(self.last), requester));
                }
                Ok(())
            }
            Body::Forward(ask) => match self.propose(&ask, requester()?, now)? {
                None => Ok(()),
                Some(_) => Err(Answer::error(Code::Unavailable, "not the leader any more")),
            },
            Body::Paxos(bytes) => {
                let from = self.names.iter().position(|name| name == src);
                let from = from.and_then(|index| u16::try_from(index + 1).ok());
                let from = from.ok_or_else(|| malformed("only nodes may send core messages"))?;
                let message = codec::decode(&bytes.into())
                    .map_err(|error| Answer::error(Code::Malformed, &error.to_string()))?;
                self.replica.handle_message(ReplicaId::new(from), message, now);
                Ok(())
            }
            Body::Reply { in_reply_to, mut body } => {
                let place = Place::Forwarded(in_reply_to);
                // A late reply finds no waiter.
                for (_, requester) in self.take_waiting(|at, _| *at == place) {
                    body["in_reply_to"] = requester.msg_id.into();
                    self.tell(&requester.name, &body);
                }
                Ok(())
            }
            Body::Init { .. } => Err(malformed("this node is initialised already")),
        }
    }

    /// Proposes a request. On a follower, returns the leader to forward to, and the requester.
    fn propose(
        &mut self,
        ask: &Ask,
        requester: Requester,
        now: Time,
    ) -> Result<Option<(ReplicaId, Requester)>, Answer> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(Answer::error(Code::Unavailable, "too many pending requests"));
        }
        self.last += 1;
        let request = RequestNumber::new(self.last);
        let payload = serde_json::to_vec(ask).expect("a request is plain JSON");
        let command = Command::apply(self.client, request, payload.into());
        // Nothing in the store expires, so the log clock is unused.
        let error = match self.replica.propose(vec![command], LogClock::default(), now) {
            Ok(proposed) => {
                self.waiting.push((Place::Proposed(proposed.slot, request), requester));
                return Ok(None);
            }
            Err(error) => error,
        };
        if let NotProposed::NotLeader { hint: Some(leader) } = error.reason {
            return Ok(Some((leader, requester)));
        }
        let never = matches!(error.reason, NotProposed::TooLarge { .. });
        let code = if never { Code::Malformed } else { Code::Unavailable };
        Err(Answer::error(code, &error.to_string()))
    }

    /// Fires timers, executes all outputs and appends the outgoing lines to `output`. Returns the
    /// deadline for the next call, or the reason the replica halted.
    pub(crate) fn settle(
        &mut self,
        now: Time,
        output: &mut String,
    ) -> Result<Option<Time>, String> {
        self.replica.handle_timeout(now);
        let wake_at = loop {
            match self.replica.poll_output() {
                Output::Send { to, message } => {
                    let chunks = codec::encode(&message);
                    let body = wire::paxos(chunks.iter().map(|chunk| &chunk[..]));
                    let recipients = match to {
                        Recipients::One(peer) => vec![peer],
                        Recipients::AllPeers => self.replica.peers().to_vec(),
                    };
                    for peer in recipients {
                        self.lines.push_str(&line(&self.name, self.name_of(peer), &body));
                    }
                }
                Output::Persist(batch) => {
                    let proofs = self.storage.persist(vec![batch]);
                    for proof in proofs.map_err(|error| error.to_string())? {
                        self.replica.handle_durable(proof, now);
                    }
                }
                Output::Load { ticket, range } => {
                    let loaded = self.storage.load(range).map_err(|error| error.to_string())?;
                    self.replica.handle_loaded(ticket, loaded, now);
                }
                Output::Apply { slot, value } => {
                    self.apply(slot, &value);
                    self.replica.handle_applied(slot, now);
                }
                Output::ReadsReady { .. }
                | Output::ReadsLost { .. }
                | Output::QuorumReadsReady { .. }
                | Output::QuorumReadsLost { .. } => {
                    unreachable!("reads go through the log")
                }
                Output::SnapshotWanted { .. } => unreachable!("the log is never trimmed"),
                Output::Halt(why) => return Err(why.to_string()),
                Output::Idle { wake_at } => break wake_at,
            }
        };
        let deadline = self.give_up(now);
        output.push_str(&std::mem::take(&mut self.lines));
        Ok([wake_at, deadline].into_iter().flatten().min())
    }

    /// Applies a chosen value and answers the requests proposed in its slot.
    fn apply(&mut self, slot: Slot, value: &Value) {
        let mut answers = Vec::new();
        if let Value::Batch(batch) = value {
            for command in batch.commands() {
                let answer = match serde_json::from_slice(&command.payload) {
                    Ok(ask) => self.store.apply(ask),
                    Err(error) => Answer::error(Code::Crash, &error.to_string()),
                };
                if command.client == self.client {
                    answers.push((command.request, answer));
                }
            }
        }
        let here =
            self.take_waiting(|at, _| matches!(at, Place::Proposed(other, _) if *other == slot));
        for (place, requester) in here {
            let answer =
                answers.iter().find(|(request, _)| place == Place::Proposed(slot, *request));
            let overtaken =
                Answer::error(Code::Unavailable, "another value was chosen in its slot");
            let answer = answer.map_or(&overtaken, |(_, answer)| answer);
            self.tell(&requester.name, &answer.body(requester.msg_id));
        }
    }

    /// Times out expired requests and returns the next deadline.
    fn give_up(&mut self, now: Time) -> Option<Time> {
        for (_, requester) in self.take_waiting(|_, requester| requester.deadline <= now) {
            let answer =
                Answer::error(Code::Timeout, "timed out; the request may still be executed");
            self.tell(&requester.name, &answer.body(requester.msg_id));
        }
        self.waiting.iter().map(|(_, requester)| requester.deadline).min()
    }

    fn take_waiting(
        &mut self,
        is_it: impl Fn(&Place, &Requester) -> bool,
    ) -> Vec<(Place, Requester)> {
        self.waiting.extract_if(.., |(place, requester)| is_it(place, requester)).collect()
    }

    fn tell(&mut self, dest: &str, body: &serde_json::Value) {
        self.lines.push_str(&line(&self.name, dest, body));
    }

    fn name_of(&self, replica: ReplicaId) -> &str {
        &self.names[usize::from(replica.number()) - 1]
    }
}
