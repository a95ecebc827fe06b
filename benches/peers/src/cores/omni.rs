//! Runs omnipaxos with its authors' memory storage.
//!
//! As its guide describes, each round forwards the outgoing messages and then reads the decided
//! suffix. Entries appended between rounds share one message, even without the `batch_size` option.

use std::hint::black_box;

use bytes::Bytes;
use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, NoSnapshot};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, OmniPaxosConfig, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;

use super::{Replicas, TRIM_EACH};

#[derive(Clone, Debug)]
struct Command(Bytes);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

struct Node {
    paxos: OmniPaxos<Command, MemoryStorage<Command>>,
    /// The number of log entries read so far.
    read: usize,
    applied: u64,
    sum: u64,
}

impl Node {
    fn apply(&mut self) {
        for entry in self.paxos.read_decided_suffix(self.read).unwrap_or_default() {
            let LogEntry::Decided(Command(payload)) = entry else {
                unreachable!("the decided suffix has only decided entries");
            };
            self.sum += u64::from(black_box(&payload)[0]);
            self.applied += 1;
            self.read += 1;
        }
    }
}

pub(super) struct Three {
    nodes: Vec<Node>,
    leader: usize,
    messages: Vec<Message<Command>>,
    trimmed: usize,
}

impl Three {
    /// Delivers messages until none are left.
    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for at in 0..self.nodes.len() {
                self.nodes[at].paxos.take_outgoing_messages(&mut self.messages);
                for message in self.messages.drain(..) {
                    quiet = false;
                    let to = message.get_receiver() as usize - 1;
                    self.nodes[to].paxos.handle_incoming(message);
                }
            }
            if quiet {
                return;
            }
        }
    }
}

impl Replicas for Three {
    fn elected() -> Self {
        let ids = vec![1, 2, 3];
        let node = |pid: &u64| {
            let config = OmniPaxosConfig {
                cluster_config: ClusterConfig {
                    configuration_id: 1,
                    nodes: ids.clone(),
                    ..ClusterConfig::default()
                },
                server_config: ServerConfig { pid: *pid, ..ServerConfig::default() },
            };
            let paxos = config.build(MemoryStorage::default()).expect("the config is valid");
            Node { paxos, read: 0, applied: 0, sum: 0 }
        };
        let nodes = ids.iter().map(node).collect();
        let mut three = Self { nodes, leader: 0, messages: Vec::new(), trimmed: 0 };
        loop {
            let leader = three.nodes[0].paxos.get_current_leader();
            let follows = |node: &Node| node.paxos.get_current_leader() == leader;
            if let Some((id, true)) = leader
                && three.nodes.iter().all(follows)
            {
                three.leader = id as usize - 1;
                return three;
            }
            for node in &mut three.nodes {
                node.paxos.tick();
            }
            three.settle();
        }
    }

    fn enter(&mut self, command: Bytes) {
        let appended = self.nodes[self.leader].paxos.append(Command(command));
        appended.expect("no reconfiguration is in progress");
    }

    fn drain(&mut self) {
        self.settle();
        for node in &mut self.nodes {
            node.apply();
        }
        let read = self.nodes[self.leader].read;
        if (read - self.trimmed) as u64 >= TRIM_EACH {
            self.nodes[self.leader]
                .paxos
                .trim(Some(read))
                .expect("every replica has decided these entries");
            self.trimmed = read;
            self.settle();
        }
    }

    fn applied(&self) -> [u64; 3] {
        [0, 1, 2].map(|at| self.nodes[at].applied)
    }
}
