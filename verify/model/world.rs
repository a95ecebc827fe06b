//! The global state of three replicas and their network, as a stateright `Model`.
//!
//! The network is the set of all messages ever sent. Each may be delivered at any time, any number
//! of times or never, so loss, duplication and reordering need no actions. All state that affects
//! the future is in [`World`] and the nodes it refers to.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::Format;
use stateright::{Model, Property};

use crate::check::{Added, check, check_agreement};
use crate::marks::Mark;
use crate::members::{Votes, reachable};
use crate::node::{Input, Node};
use crate::reads::Reads;
use crate::scope::{End, Part, REPLICAS, Scope};
use crate::table::{MessageId, Move, NodeId, Table};

/// One global state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct World {
    pub(crate) nodes: [NodeId; REPLICAS],
    /// Sorted.
    pub(crate) network: Vec<MessageId>,
    campaigns: [u8; REPLICAS],
    /// A bitmask of the membership changes already requested.
    requested: u8,
    pub(crate) proposals: [u8; REPLICAS],
    /// The index of the replica that may still crash.
    victim: Option<u8>,
    /// The first heartbeat of the restarted replica. Peers receive it before its other messages.
    first_heartbeat: Option<MessageId>,
    reads: Reads,
    /// Whether a leadership transfer was requested.
    transfer_requested: bool,
    /// The number of real-time steps taken.
    time: u8,
    /// The 1-based index of the violation, or 0 if there is none.
    fault: u8,
}

impl World {
    pub(crate) fn fault(&self) -> Option<usize> {
        usize::from(self.fault).checked_sub(1)
    }
}

/// A transition between worlds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    /// The replica with this index handles an input.
    At(usize, Input<MessageId>),
    /// Time advances. The value is a bitmask of the fast clocks.
    Time(u8),
}

/// The delivery time of a message from a new incarnation.
enum Delivery {
    Now,
    /// After that incarnation's first heartbeat.
    After(MessageId),
    /// Not yet: the replica would hold the message until the incarnation is durable.
    Later,
}

/// The state space of a scope.
pub(crate) struct Worlds {
    scope: Scope,
    pub(crate) table: Table,
    /// The initial membership and all its possible successors.
    memberships: Vec<Membership>,
    only_agreement: bool,
    /// The prefix of the expected violation. If set, other violations are ignored.
    breaks: Option<&'static str>,
    faults: Mutex<Vec<String>>,
    /// Set to stop the exploration early.
    pub(crate) enough: AtomicBool,
}

impl Worlds {
    /// With `only_agreement`, checks only that no two replicas apply different values.
    pub(crate) fn new(part: &Part, only_agreement: bool) -> Self {
        let scope = part.scope;
        let mut first = scope.first.first(scope.window);
        if let Some(clocks) = scope.clocks {
            first = first.with_lease(clocks.terms());
        }
        Self {
            scope,
            table: Table::new(scope),
            memberships: reachable(&first, scope.change_requests),
            only_agreement,
            breaks: if let End::Breaks(expected) = part.end { Some(expected) } else { None },
            faults: Mutex::new(Vec::new()),
            enough: AtomicBool::new(false),
        }
    }

    /// Returns the message of the violation in `world`.
    pub(crate) fn fault_text(&self, world: &World) -> Option<String> {
        let faults = self.faults.lock().expect("the lock is not poisoned");
        world.fault().map(|fault| faults[fault].clone())
    }

    /// Records a violation, which makes `world` terminal.
    fn note_fault(&self, world: &mut World, fault: String) {
        if self.breaks.is_some_and(|expected| !fault.starts_with(expected)) {
            return;
        }
        let mut faults = self.faults.lock().expect("the lock is not poisoned");
        let place = faults.iter().position(|known| *known == fault).unwrap_or_else(|| {
            faults.push(fault);
            faults.len() - 1
        });
        world.fault = u8::try_from(place + 1).unwrap_or(u8::MAX);
    }

    /// Describes a step for a counterexample.
    pub(crate) fn describe(&self, step: Step) -> String {
        let (place, input) = match step {
            Step::At(place, input) => (place, input),
            Step::Time(fast) => {
                let seconds = (0..REPLICAS).map(|place| self.seconds(place, fast));
                return format!("the clocks advance by {:?} seconds", seconds.collect::<Vec<_>>());
            }
        };
        let id = ReplicaId::new(place as u16 + 1);
        match input {
            Input::Deliver(message) => {
                let (_, message) = &*self.table.message(message);
                let incarnation = message.origin.incarnation.boot();
                format!(
                    "{id} receives {:?} from {}, incarnation {incarnation}",
                    message.body, message.origin.replica
                )
            }
            Input::Sync => format!("{id} learns that its oldest write is durable"),
            Input::Crash => format!("{id} crashes and restarts"),
            Input::Campaign => format!("{id} campaigns"),
            Input::Moment => format!("{id} sees its short timers fire"),
            Input::Tick(seconds) => format!("{id} sees {seconds} seconds pass"),
            Input::Propose(request) => format!("{id} is given request {request}"),
            Input::Read => format!("{id} is asked for a read index"),
            Input::ReadQuorum => format!("{id} is asked for a quorum read"),
            Input::Transfer(target) => {
                format!("{id} is asked to transfer leadership to r{}", target + 1)
            }
            Input::Change(requested_change) => {
                let Votes { voters, prepare, accept, .. } =
                    self.scope.change_requests[usize::from(requested_change)].into;
                format!(
                    "{id} is asked to change to voters {voters:?}, prepare quorum {prepare}, \
                     accept quorum {accept}"
                )
            }
        }
    }

    /// Returns how far the clock with this index advances.
    fn seconds(&self, place: usize, fast: u8) -> u8 {
        let clocks = self.scope.clocks.expect("time advances only in scopes with clocks");
        if fast >> place & 1 == 1 { clocks.fast } else { clocks.slow }
    }

    /// Returns the initial world in which `victim` may crash.
    fn begin(&self, victim: Option<u8>) -> World {
        let crashes = victim.map(|place| ReplicaId::new(u16::from(place) + 1));
        let changes = !self.scope.change_requests.is_empty();
        let nodes = [1, 2, 3].map(|id| {
            let format = Format {
                cluster: ClusterId::new(7),
                group: GroupId::default(),
                replica: ReplicaId::new(id),
                membership: self.memberships[0].clone(),
            };
            self.table.number(Node::new(format, changes, crashes))
        });
        World {
            nodes,
            network: Vec::new(),
            campaigns: [0; REPLICAS],
            requested: 0,
            proposals: [0; REPLICAS],
            victim,
            first_heartbeat: None,
            reads: Reads::default(),
            transfer_requested: false,
            time: 0,
            fault: 0,
        }
    }

    /// Lists a replica's possible inputs, including those without effect.
    fn inputs(&self, world: &World, place: usize, add: &mut impl FnMut(Input<MessageId>)) {
        let scope = &self.scope;
        for id in world.network.iter().filter(|id| id.is_for(place)) {
            add(Input::Deliver(*id));
        }
        add(Input::Sync);
        if world.proposals[place] < scope.requests {
            add(Input::Propose(world.proposals[place] + 1));
        }
        for requested_change in 0..scope.change_requests.len() as u8 {
            if world.requested >> requested_change & 1 == 0 {
                add(Input::Change(requested_change));
            }
        }
        if world.campaigns[place] < scope.campaigns[place]
            && world.campaigns.iter().sum::<u8>() < scope.campaigns_all
            && scope.is_turn_of(place, world.campaigns.iter().sum::<u8>())
        {
            add(Input::Campaign);
        }
        if world.victim == Some(place as u8) {
            add(Input::Crash);
        }
        if scope.moments[place] {
            add(Input::Moment);
        }
        if world.reads.may_ask(place, false, scope) {
            add(Input::Read);
        }
        if world.reads.may_ask(place, true, scope) {
            add(Input::ReadQuorum);
        }
        for target in scope.transfer_targets.iter().filter(|_| !world.transfer_requested) {
            add(Input::Transfer(*target));
        }
    }

    fn step(&self, world: &World, step: Step) -> Option<World> {
        let mut next: Option<World> = None;
        let mut take = |place: usize, input| {
            let nodes = next.as_ref().unwrap_or(world).nodes;
            if let Some(answer) = self.table.answer(nodes[place], input) {
                let next = next.get_or_insert_with(|| world.clone());
                self.apply_move(next, place, input, &answer);
            }
        };
        match step {
            Step::At(place, input) => {
                match self.delivery(world, place, input) {
                    Delivery::Now => {}
                    Delivery::After(first_heartbeat) => {
                        take(place, Input::Deliver(first_heartbeat));
                    }
                    Delivery::Later => return None,
                }
                take(place, input);
            }
            Step::Time(fast) => {
                let holds = |id| self.table.node(id).lease.is_some();
                let apart = |place| self.seconds(place, fast) != self.seconds(0, fast);
                if world.nodes.into_iter().any(holds) && (0..REPLICAS).any(apart) {
                    self.table.mark(Mark::ClocksDrift);
                }
                for place in 0..REPLICAS {
                    take(place, Input::Tick(self.seconds(place, fast)));
                }
                next.as_mut()?.time += 1;
            }
        }
        next
    }

    /// Decides when a message from the restarted replica is delivered.
    fn delivery(&self, world: &World, place: usize, input: Input<MessageId>) -> Delivery {
        let (Some(first_heartbeat), Input::Deliver(message)) = (world.first_heartbeat, input)
        else {
            return Delivery::Now;
        };
        let origin = self.table.message(message).1.origin;
        if self.table.message(first_heartbeat).1.origin != origin {
            return Delivery::Now;
        }
        let node = self.table.node(world.nodes[place]);
        if !node.has_met(origin) {
            Delivery::After(first_heartbeat)
        } else if node.incarnation(origin.replica).is_some() {
            Delivery::Now
        } else {
            Delivery::Later
        }
    }

    /// Applies a replica's move to `world` and checks the invariants.
    fn apply_move(&self, world: &mut World, place: usize, input: Input<MessageId>, answer: &Move) {
        world.nodes[place] = answer.next;
        match input {
            Input::Campaign => world.campaigns[place] += 1,
            Input::Crash => {
                world.victim = None;
                world.first_heartbeat = answer.first_heartbeat;
                world.reads.forget(place);
            }
            Input::Propose(request) => world.proposals[place] = request,
            Input::Change(requested_change) => world.requested |= 1 << requested_change,
            Input::Transfer(_) => world.transfer_requested = true,
            Input::Deliver(_)
            | Input::Sync
            | Input::Moment
            | Input::Tick(_)
            | Input::Read
            | Input::ReadQuorum => {}
        }
        let mut fresh = Vec::new();
        for id in &answer.sent {
            if let Err(at) = world.network.binary_search(id) {
                world.network.insert(at, *id);
                fresh.push(*id);
            }
        }
        if self.scope.asks_reads() {
            let committed = self.table.node(answer.next).replica.committed();
            if let Err(fault) = world.reads.after(place, &answer.facts, committed, &self.scope) {
                self.note_fault(world, fault);
            }
        }
        let added = Added {
            table: &self.table,
            memberships: &self.memberships,
            world,
            place,
            answer,
            fresh: &fresh,
        };
        let judge = if self.only_agreement { check_agreement } else { check };
        if let Err(fault) = judge(&added) {
            self.note_fault(world, fault);
        }
    }
}

impl Model for Worlds {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        if self.scope.victims.is_empty() {
            return vec![self.begin(None)];
        }
        self.scope.victims.iter().map(|victim| self.begin(Some(*victim))).collect()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Step>) {
        if world.fault != 0 || self.enough.load(Ordering::Relaxed) {
            return;
        }
        // Partial-order reduction: if no crash can intervene, a proof that only releases messages
        // to peers is delivered at once. It commutes with every other step, and the network can
        // still delay those messages.
        for place in 0..REPLICAS {
            if world.victim != Some(place as u8)
                && self.table.node(world.nodes[place]).is_proof_for_others()
            {
                actions.push(Step::At(place, Input::Sync));
                return;
            }
        }
        for place in 0..REPLICAS {
            self.inputs(world, place, &mut |input| actions.push(Step::At(place, input)));
        }
        if let Some(clocks) = self.scope.clocks.filter(|clocks| world.time < clocks.steps) {
            actions.extend(clocks.rates.iter().copied().map(Step::Time));
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        self.step(world, step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no fault", |_: &Self, world: &World| world.fault == 0)]
    }
}
