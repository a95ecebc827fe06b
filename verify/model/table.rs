//! Interns replica states and messages, and memoizes transitions.
//!
//! A world is then only a few ids. A replica's response depends only on its own state, so the
//! production code computes each transition once for all worlds.
//!
//! # Invariants
//!
//! - Equal nodes share one id, as do equal messages.
//! - An interned node never changes.
//! - Nodes that compare equal but differ in ignored fields (*twins*) respond identically.
//!   [`Table::check_twins`] verifies this.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use paxos_core::ids::{Epoch, Slot};
use paxos_core::message::Message;
use paxos_core::value::Value;

use crate::marks::{Mark, Marks};
use crate::node::{Input, Node};
use crate::observe::observe;
use crate::reads::{Point, Ticket};
use crate::scope::Scope;

/// The id of an interned node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct NodeId(u32);

/// The id of an interned message. The lowest three bits are the recipient mask.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct MessageId(u32);

impl MessageId {
    /// Returns whether the replica with this index is a recipient.
    pub(crate) fn is_for(self, place: usize) -> bool {
        self.0 >> place & 1 == 1
    }

    fn index(self) -> usize {
        (self.0 >> 3) as usize
    }
}

/// The observable effects of a move, other than messages.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Facts {
    /// The values or prefixes that the replica reports or believes to be chosen.
    pub(crate) claims: Vec<(Slot, Option<Value>)>,
    pub(crate) applied: Vec<Slot>,
    /// The slots in which a vote became durable.
    pub(crate) voted: Vec<Slot>,
    /// The epoch whose predecessors the replica retired, or that removed the replica.
    pub(crate) gave_up: Option<Epoch>,
    /// The epoch whose membership the replica proposed to change.
    pub(crate) changes: Option<Epoch>,
    /// The ticket of a newly requested read.
    pub(crate) asked: Option<Ticket>,
    /// The results of pending reads.
    pub(crate) points: Vec<Point>,
}

/// The transition of one node on one input.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Move {
    pub(crate) next: NodeId,
    pub(crate) sent: Vec<MessageId>,
    /// The first heartbeat of a new incarnation.
    pub(crate) first_heartbeat: Option<MessageId>,
    pub(crate) facts: Facts,
    pub(crate) fault: Option<String>,
}

impl Move {
    /// Returns whether the move has any observable effect.
    fn matters(&self, from: NodeId) -> bool {
        self.next != from || !self.sent.is_empty() || self.fault.is_some()
    }
}

/// An interning table.
struct Numbered<T> {
    items: Vec<Arc<T>>,
    by_hash: HashMap<u64, Vec<usize>>,
}

impl<T: Eq> Numbered<T> {
    fn new() -> Self {
        Self { items: Vec::new(), by_hash: HashMap::new() }
    }

    fn find(&self, hash: u64, item: &T) -> Option<usize> {
        let places = self.by_hash.get(&hash)?;
        places.iter().copied().find(|place| *self.items[*place] == *item)
    }

    fn insert(&mut self, hash: u64, item: T) -> usize {
        if let Some(place) = self.find(hash, &item) {
            return place;
        }
        let place = self.items.len();
        self.items.push(Arc::new(item));
        self.by_hash.entry(hash).or_default().push(place);
        place
    }
}

type Moves = HashMap<(NodeId, Input<MessageId>), Option<Arc<Move>>>;

const SHARDS: usize = 64;

/// All nodes, messages and transitions.
pub(crate) struct Table {
    scope: Scope,
    hasher: RandomState,
    /// The marks observed, including those of moves without effect.
    marks: Mutex<Marks>,
    nodes: RwLock<Numbered<Node>>,
    /// For some nodes, another that compares equal but is not identical.
    twins: RwLock<HashMap<NodeId, Node>>,
    messages: RwLock<Numbered<(u8, Message)>>,
    moves: Vec<RwLock<Moves>>,
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().expect("the lock is not poisoned")
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().expect("the lock is not poisoned")
}

impl Table {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            scope,
            hasher: RandomState::new(),
            marks: Mutex::new(Marks::default()),
            nodes: RwLock::new(Numbered::new()),
            twins: RwLock::new(HashMap::new()),
            messages: RwLock::new(Numbered::new()),
            moves: (0..SHARDS).map(|_| RwLock::new(HashMap::new())).collect(),
        }
    }

    pub(crate) fn mark(&self, mark: Mark) {
        self.known_marks().add(mark);
    }

    pub(crate) fn marks(&self) -> Marks {
        *self.known_marks()
    }

    fn known_marks(&self) -> MutexGuard<'_, Marks> {
        self.marks.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn number(&self, node: Node) -> NodeId {
        let hash = self.hasher.hash_one(&node);
        let found = read(&self.nodes).find(hash, &node);
        let place = match found {
            Some(place) => {
                let known = self.node(NodeId(place as u32));
                if known.replica != node.replica {
                    write(&self.twins).entry(NodeId(place as u32)).or_insert(node);
                }
                place
            }
            None => write(&self.nodes).insert(hash, node),
        };
        NodeId(u32::try_from(place).expect("node ids fit in 32 bits"))
    }

    pub(crate) fn node(&self, id: NodeId) -> Arc<Node> {
        Arc::clone(&read(&self.nodes).items[id.0 as usize])
    }

    fn number_message(&self, places: u8, message: Message) -> MessageId {
        let item = (places, message);
        let hash = self.hasher.hash_one(&item);
        let index = write(&self.messages).insert(hash, item);
        let index = u32::try_from(index).ok().filter(|index| *index < 1 << 29);
        MessageId(index.expect("message ids fit in 29 bits") << 3 | u32::from(places))
    }

    pub(crate) fn message(&self, id: MessageId) -> Arc<(u8, Message)> {
        Arc::clone(&read(&self.messages).items[id.index()])
    }

    /// Returns the numbers of nodes, messages and transitions.
    pub(crate) fn sizes(&self) -> (usize, usize, usize) {
        let moves = self.moves.iter().map(|shard| read(shard).len()).sum();
        (read(&self.nodes).items.len(), read(&self.messages).items.len(), moves)
    }

    /// Returns the transition of a node on `input`, or `None` if it has no effect.
    pub(crate) fn answer(&self, id: NodeId, input: Input<MessageId>) -> Option<Arc<Move>> {
        let key = (id, input);
        let shard = &self.moves[self.hasher.hash_one(key) as usize % SHARDS];
        if let Some(known) = read(shard).get(&key) {
            return known.clone();
        }
        let node = self.node(id);
        let answer = self.compute(&node, input);
        let answer = answer.filter(|answer| answer.matters(id)).map(Arc::new);
        write(shard).entry(key).or_insert(answer).clone()
    }

    fn compute(&self, node: &Node, input: Input<MessageId>) -> Option<Move> {
        let input = self.resolve(input);
        let mut next = node.clone();
        ANSWERING.set(true);
        let taken = catch_unwind(AssertUnwindSafe(|| next.take(&input, &self.scope)));
        ANSWERING.set(false);
        let mut out = match taken {
            Ok(Some(out)) => out,
            Ok(None) => {
                if matches!(input, Input::Campaign) && node.is_voteless() {
                    self.mark(Mark::CampaignForbidden);
                }
                return None;
            }
            Err(panic) => {
                return Some(Move {
                    next: self.number(node.clone()),
                    sent: Vec::new(),
                    first_heartbeat: None,
                    facts: Facts::default(),
                    fault: Some(format!("{} panics: {}", node.id(), text_of(&*panic))),
                });
            }
        };
        observe(node, &next, &input, &mut out);
        self.known_marks().0 |= out.marks.0;
        let mut sent: Vec<_> = out
            .sent
            .into_iter()
            .map(|(to, message)| {
                let from = usize::from(message.origin.replica.number()) - 1;
                (self.scope.reached(from, to, message.body.name()), message)
            })
            .filter(|(to, _)| *to != 0)
            .map(|(to, message)| self.number_message(to, message))
            .collect();
        sent.sort_unstable();
        sent.dedup();
        let first_heartbeat =
            out.first_heartbeat.map(|(to, message)| self.number_message(to, message));
        Some(Move {
            next: self.number(next),
            sent,
            first_heartbeat,
            facts: out.facts,
            fault: out.fault,
        })
    }

    pub(crate) fn resolve(&self, input: Input<MessageId>) -> Input<Message> {
        match input {
            Input::Deliver(id) => Input::Deliver(self.message(id).1.clone()),
            Input::Sync => Input::Sync,
            Input::Crash => Input::Crash,
            Input::Campaign => Input::Campaign,
            Input::Moment => Input::Moment,
            Input::Propose(request) => Input::Propose(request),
            Input::Change(requested_change) => Input::Change(requested_change),
            Input::Read => Input::Read,
            Input::ReadQuorum => Input::ReadQuorum,
            Input::Transfer(place) => Input::Transfer(place),
            Input::Tick(seconds) => Input::Tick(seconds),
        }
    }

    /// Replays every recorded input on the twin of its node. Returns the number of transitions
    /// compared, or the first difference.
    pub(crate) fn check_twins(&self) -> Result<usize, String> {
        let twins = core::mem::take(&mut *write(&self.twins));
        let moves: Vec<_> = self
            .moves
            .iter()
            .flat_map(|shard| {
                let known = read(shard);
                let known = known.iter().filter(|((id, _), _)| twins.contains_key(id));
                known.map(|(key, answer)| (*key, answer.clone())).collect::<Vec<_>>()
            })
            .collect();
        for ((id, input), known) in &moves {
            let answer = self.compute(&twins[id], *input).filter(|answer| answer.matters(*id));
            if answer.as_ref() != known.as_deref() {
                let input = self.resolve(*input);
                return Err(format!("two nodes that compare equal answer {input:?} differently"));
            }
        }
        Ok(moves.len())
    }
}

thread_local! {
    /// Whether this thread is inside a replica, whose panics are reported as violations.
    static ANSWERING: Cell<bool> = const { Cell::new(false) };
}

/// Suppresses the output of replica panics, which are reported later with the steps to them.
pub(crate) fn silence_panics_of_nodes() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !ANSWERING.get() {
            usual(info);
        }
    }));
}

fn text_of(panic: &(dyn core::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_else(|| "without a message".to_owned())
}
