//! Runs the raft crate with `MemStorage`, handling each `Ready` in the documented order.

use std::hint::black_box;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};

use super::{Replicas, TRIM_EACH};

struct Node {
    raw: RawNode<MemStorage>,
    inbox: Vec<Message>,
    machine: Machine,
}

#[derive(Default)]
struct Machine {
    /// The index of the last entry.
    index: u64,
    applied: u64,
    sum: u64,
}

impl Machine {
    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.index = entry.index;
            // A new leader appends an empty entry.
            if let Some(first) = black_box(&entry.data).first() {
                self.sum += u64::from(*first);
                self.applied += 1;
            }
        }
    }
}

impl Node {
    /// Handles the inbox and one `Ready`. Returns the messages to send, or `None` if nothing was
    /// ready.
    fn turn(&mut self) -> Option<Vec<Message>> {
        for message in self.inbox.drain(..) {
            self.raw.step(message).expect("the sender is a member");
        }
        if !self.raw.has_ready() {
            return None;
        }
        let store = self.raw.store().clone();
        let mut ready = self.raw.ready();
        let mut messages = ready.take_messages();
        self.machine.apply(ready.take_committed_entries());
        if !ready.entries().is_empty() {
            store.wl().append(ready.entries()).expect("the entries extend the log");
        }
        if let Some(state) = ready.hs() {
            store.wl().set_hardstate(state.clone());
        }
        messages.append(&mut ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            store.wl().mut_hard_state().commit = commit;
        }
        messages.append(&mut light.take_messages());
        self.machine.apply(light.take_committed_entries());
        self.raw.advance_apply();
        Some(messages)
    }
}

pub(super) struct Three {
    nodes: Vec<Node>,
    trimmed: u64,
}

impl Three {
    /// Delivers messages until none are left.
    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for at in 0..self.nodes.len() {
                for message in self.nodes[at].turn().into_iter().flatten() {
                    self.nodes[message.to as usize - 1].inbox.push(message);
                }
                quiet &= self.nodes.iter().all(|node| node.inbox.is_empty());
            }
            if quiet && !self.nodes.iter().any(|node| node.raw.has_ready()) {
                return;
            }
        }
    }
}

impl Replicas for Three {
    fn elected() -> Self {
        let node = |id| {
            let config = Config {
                id,
                // The documentation suggests 1 MB. This lets 1,024 commands of 1 KiB fit in one
                // message.
                max_size_per_msg: 2 << 20,
                batch_append: true,
                ..Config::default()
            };
            let store = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
            let logger = slog::Logger::root(slog::Discard, slog::o!());
            let raw = RawNode::new(&config, store, &logger).expect("the config is valid");
            Node { raw, inbox: Vec::new(), machine: Machine::default() }
        };
        let mut three = Self { nodes: [1, 2, 3].map(node).into(), trimmed: 0 };
        three.nodes[0].raw.campaign().expect("a voter may campaign");
        three.settle();
        assert_eq!(three.nodes[0].raw.raft.state, StateRole::Leader, "the only candidate wins");
        three
    }

    fn enter(&mut self, command: Bytes) {
        // The API accepts only a vector.
        self.nodes[0].raw.propose(vec![], command.to_vec()).expect("node 1 is the leader");
    }

    fn drain(&mut self) {
        self.settle();
        let index = self.nodes[0].machine.index;
        if index - self.trimmed >= TRIM_EACH {
            for node in &self.nodes {
                node.raw
                    .store()
                    .wl()
                    .compact(index)
                    .expect("every replica has applied these entries");
            }
            self.trimmed = index;
        }
    }

    fn applied(&self) -> [u64; 3] {
        [0, 1, 2].map(|at| self.nodes[at].machine.applied)
    }
}
