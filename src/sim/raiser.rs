//! Raises the log's command level during a seed, as an operator would.
//!
//! All simulated nodes run the same state machine, so the check that every member knows the level
//! is skipped: it would never pass in seeds that permanently lose a member.
//!
//! # Invariants
//!
//! - Nothing is raised unless a command needs it or the simulation asks for it.
//! - At most one request to raise is in flight per node.

use core::pin::Pin;
use core::task::Context;
use std::collections::BTreeMap;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::sim::Rng;
use paxos_core::value::{CommandKind, Level};

use crate::low_level::node::client::Client;
use crate::sim::ledger::Ledger;
use crate::sim::turn::Flag;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;

type Request = (Pin<Box<dyn Future<Output = ()> + Send>>, Arc<Flag>);

pub(super) struct Raiser {
    /// The level that the log is to reach.
    wanted: u32,
    /// The level that the simulation asks for, and how many client requests come before it.
    planned: (u32, u64),
    requests: BTreeMap<ReplicaId, Request>,
}

impl Raiser {
    /// Plans to raise to `level` within the first half of a seed's `commands` requests.
    pub(super) fn new(level: u32, seed: u64, commands: u64) -> Self {
        let delay = Rng::new(seed ^ 0x001e_7e15).below(commands / 2 + 1);
        Self { wanted: 0, planned: (level, delay), requests: BTreeMap::new() }
    }

    /// Notes the level that a rejected command needs.
    pub(super) fn on_outcome<T>(&mut self, outcome: &Result<T, ClientError>) {
        if let Err(ClientError::Rejected(Rejection::Level { needed, .. })) = outcome {
            self.wanted = self.wanted.max(*needed);
        }
    }

    /// Asks the node at `at` to raise the log if it is behind the wanted level.
    pub(super) fn before_request<M: StateMachine, N: StateMachine>(
        &mut self,
        at: ReplicaId,
        client: &Client<N>,
        ledger: &Ledger<M>,
    ) {
        match &mut self.planned {
            (level, 0) => self.wanted = self.wanted.max(*level),
            (_, delay) => *delay -= 1,
        }

        if client.level().machine >= self.wanted || self.requests.contains_key(&at) {
            return;
        }
        if !ledger.require_level(self.wanted) {
            return;
        }

        let client = client.clone();
        let level = Level::known(self.wanted);
        let request = Box::pin(async move {
            // After a failure, the next client request to this node tries again.
            let _ = client.execute_control(CommandKind::Raise { level }).await;
        });
        self.requests.insert(at, (request, Flag::raised()));
        self.poll();
    }

    /// Drives the requests in flight, and forgets those that have ended.
    pub(super) fn poll(&mut self) {
        self.requests.retain(|_, (request, flag)| {
            if !flag.lower() {
                return true;
            }
            let waker = Arc::clone(flag).into();
            request.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
    }

    /// Gives up requests to nodes other than these.
    pub(super) fn reach(&mut self, ids: &[ReplicaId]) {
        self.requests.retain(|id, _| ids.contains(id));
    }

    pub(super) fn in_flight(&self) -> usize {
        self.requests.len()
    }
}
