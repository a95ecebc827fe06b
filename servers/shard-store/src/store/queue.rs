//! The gateway's queue of transactions that share keys, of which it runs one at a time.
//!
//! A *ticket* stands for one transaction, to which other requests may add their operations until it
//! starts. It starts when no running or older ticket has one of its keys, so the oldest always can.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;

use futures::channel::oneshot;
use parking_lot::Mutex;
use paxos::sharding::clocks::Timestamp;

use crate::error::StoreError;
use crate::key::Key;
use crate::op::{Op, Outcome};

/// The size up to which requests are combined.
const COMBINED_BYTES_MAX: usize = 256 << 10;

/// A request that runs as part of a combined transaction.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) ops: Vec<Op>,
    pub(super) floor: Timestamp,
    /// No attempt may start after this monotonic time.
    pub(super) until: Duration,
    pub(super) reply: oneshot::Sender<Result<(Vec<Outcome>, Timestamp), StoreError>>,
}

/// The tickets that have one key.
#[derive(Debug, Default)]
struct Line {
    running: Option<u64>,
    waiting: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Entry {
    keys: Vec<Key>,
    /// The lowest of its keys that another request also had.
    contended: Option<Key>,
    /// Empty unless the ticket takes more of them.
    members: Vec<Member>,
    bytes: usize,
    /// `None` once it has started.
    start: Option<oneshot::Sender<()>>,
}

#[derive(Debug, Default)]
struct State {
    issued: u64,
    lines: HashMap<Key, Line>,
    entries: BTreeMap<u64, Entry>,
}

impl State {
    fn entry(&mut self, number: u64) -> &mut Entry {
        self.entries.get_mut(&number).expect("a ticket has an entry until it is dropped")
    }

    fn add_keys<'a>(&mut self, number: u64, keys: impl Iterator<Item = &'a Key>) {
        let entry = self.entries.entry(number).or_default();
        for key in keys {
            let line = self.lines.entry(key.clone()).or_default();
            if line.waiting.insert(number) {
                entry.keys.push(key.clone());
            }

            let is_shared = line.running.is_some() || line.waiting.len() > 1;
            if is_shared && entry.contended.as_ref().is_none_or(|lowest| key < lowest) {
                entry.contended = Some(key.clone());
            }
        }
    }

    fn start_if_first(&mut self, number: u64) {
        let entry = self.entries.get_mut(&number).expect("a line has only current tickets");
        let is_first =
            |line: &Line| line.running.is_none() && line.waiting.first() == Some(&number);
        if !entry.keys.iter().all(|key| is_first(&self.lines[key])) {
            return;
        }

        for key in &entry.keys {
            let line = self.lines.get_mut(key).expect("each key has a line");
            line.running = line.waiting.pop_first();
        }
        if let Some(start) = entry.start.take() {
            // Its owner may have stopped waiting.
            let _ = start.send(());
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Queue(Arc<Mutex<State>>);

impl Queue {
    /// Issues a ticket for these keys. The receiver completes when it starts.
    pub(super) fn enter<'a>(
        &self,
        keys: impl Iterator<Item = &'a Key>,
    ) -> (Ticket, oneshot::Receiver<()>) {
        let (start, started) = oneshot::channel();
        let mut state = self.0.lock();
        state.issued += 1;
        let number = state.issued;

        state.add_keys(number, keys);
        state.entry(number).start = Some(start);
        state.start_if_first(number);
        (Ticket { queue: self.clone(), number }, started)
    }
}

/// A place in the queue, which is given up when it is dropped.
#[derive(Debug)]
pub(super) struct Ticket {
    queue: Queue,
    number: u64,
}

impl Ticket {
    /// Returns a key that the ticket has had to wait for.
    pub(super) fn contended_key(&self) -> Option<Key> {
        self.queue.0.lock().entry(self.number).contended.clone()
    }

    /// Adds the ticket's request to a waiting ticket that shares a key and has room. If there is
    /// none, it returns this ticket, which now takes members itself.
    pub(super) fn combine(self, member: Member) -> Option<Self> {
        let bytes: usize = member.ops.iter().map(Op::bytes).sum();
        let mut state = self.queue.0.lock();
        let keys = || member.ops.iter().map(|op| &op.key);
        let other = keys().flat_map(|key| &state.lines[key].waiting).copied().find(|number| {
            let entry = &state.entries[number];
            !entry.members.is_empty() && entry.bytes + bytes <= COMBINED_BYTES_MAX
        });

        if let Some(other) = other {
            // Sharing a key with this ticket, which is about to go, is not contention.
            let contended = [other, self.number].map(|number| state.entry(number).contended.take());
            state.add_keys(other, keys());
            state.entry(other).contended = contended.into_iter().flatten().min();
        }

        let entry = state.entry(other.unwrap_or(self.number));
        entry.bytes += bytes;
        entry.members.push(member);
        drop(state);
        other.is_none().then_some(self)
    }

    /// Returns the members in their order of arrival. No more are added afterwards.
    pub(super) fn take_members(&self) -> Vec<Member> {
        mem::take(&mut self.queue.0.lock().entry(self.number).members)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        let entry = state.entries.remove(&self.number).unwrap_or_default();
        let mut next = BTreeSet::new();
        for key in &entry.keys {
            let line = state.lines.get_mut(key).expect("each key has a line");
            line.running.take_if(|running| *running == self.number);
            line.waiting.remove(&self.number);
            next.extend(line.waiting.first().copied());
            if line.running.is_none() && line.waiting.is_empty() {
                state.lines.remove(key);
            }
        }

        for number in next {
            state.start_if_first(number);
        }
    }
}
