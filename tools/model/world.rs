//! A whole small world: three replicas, the messages ever sent, and what may still happen.
//!
//! Owns: [`World`], and the model that stateright walks through. The network is a set:
//! a message may be delivered at any time, any number of times, or never, so loss, repetition and
//! reordering need no action of their own.
//! Invariant: everything that bears on the future is in the world and in the nodes that it names.
//! Source: protocol.md; stateright's `Model`.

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

/// A state of the world.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct World {
    pub(crate) nodes: [NodeId; REPLICAS],
    /// In rising order.
    pub(crate) network: Vec<MessageId>,
    campaigns: [u8; REPLICAS],
    /// The changes that were asked for, as bits.
    wished: u8,
    pub(crate) proposals: [u8; REPLICAS],
    /// Where a crash may still happen.
    victim: Option<u8>,
    /// What the one that crashed said first in its new life: everybody hears that before anything else.
    greeting: Option<MessageId>,
    reads: Reads,
    /// Whether a leader was asked to make way.
    gives_way: bool,
    /// How many steps of true time are over.
    time: u8,
    /// The number of the fault, from 1.
    fault: u8,
}

impl World {
    pub(crate) fn fault(&self) -> Option<usize> {
        usize::from(self.fault).checked_sub(1)
    }
}

/// What happens next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    /// The replica at this place takes an input.
    At(usize, Input<MessageId>),
    /// Time passes. The clocks at the places in these bits are fast, the others slow.
    Time(u8),
}

/// When a message of a new life is heard.
enum Hears {
    Now,
    /// After the first heartbeat of that life, which comes before anything else.
    After(MessageId),
    /// It would wait until the life is on record, and may as well come then.
    Later,
}

/// Every world that a scope allows.
pub(crate) struct Worlds {
    scope: Scope,
    pub(crate) table: Table,
    /// The first membership, and all that may follow.
    memberships: Vec<Membership>,
    only_agreement: bool,
    /// How the text of a fault begins, if this world looks for that one alone.
    breaks: Option<&'static str>,
    faults: Mutex<Vec<String>>,
    /// Set to end a walk early.
    pub(crate) enough: AtomicBool,
}

impl Worlds {
    /// With `only_agreement` nothing is judged but that no two replicas apply different values.
    pub(crate) fn new(part: &Part, only_agreement: bool) -> Self {
        let scope = part.scope;
        let mut first = scope.first.first(scope.window);
        if let Some(clocks) = scope.clocks {
            first = first.with_lease(clocks.terms());
        }
        Self {
            scope,
            table: Table::new(scope),
            memberships: reachable(&first, scope.wishes),
            only_agreement,
            breaks: if let End::Breaks(expected) = part.end { Some(expected) } else { None },
            faults: Mutex::new(Vec::new()),
            enough: AtomicBool::new(false),
        }
    }

    /// What was wrong, in words.
    pub(crate) fn fault_text(&self, world: &World) -> Option<String> {
        let faults = self.faults.lock().expect("no thread panics while it holds the faults");
        world.fault().map(|fault| faults[fault].clone())
    }

    /// Something is wrong in a world, which ends there.
    fn note_fault(&self, world: &mut World, fault: String) {
        if self.breaks.is_some_and(|expected| !fault.starts_with(expected)) {
            return;
        }
        let mut faults = self.faults.lock().expect("no thread panics while it holds the faults");
        let place = faults.iter().position(|known| *known == fault).unwrap_or_else(|| {
            faults.push(fault);
            faults.len() - 1
        });
        world.fault = u8::try_from(place + 1).unwrap_or(u8::MAX);
    }

    /// What a step did, in words.
    pub(crate) fn describe(&self, step: Step) -> String {
        let (place, input) = match step {
            Step::At(place, input) => (place, input),
            Step::Time(fast) => {
                let seconds = (0..REPLICAS).map(|place| self.seconds(place, fast));
                return format!("the clocks go on by {:?} seconds", seconds.collect::<Vec<_>>());
            }
        };
        let id = ReplicaId::new(place as u16 + 1);
        match input {
            Input::Deliver(message) => {
                let (_, message) = &*self.table.message(message);
                let life = message.origin.incarnation.boot();
                format!("{id} gets {:?} of {}, life {life}", message.body, message.origin.replica)
            }
            Input::Sync => format!("{id} hears that its oldest write is durable"),
            Input::Crash => format!("{id} crashes and starts again"),
            Input::Campaign => format!("{id} campaigns"),
            Input::Moment => format!("{id} sees its short timers fire"),
            Input::Tick(seconds) => format!("{id} sees {seconds} seconds pass"),
            Input::Propose(request) => format!("{id} is given request {request}"),
            Input::Read => format!("{id} is asked for a read point"),
            Input::ReadQuorum => format!("{id} is asked for the read point of a quorum"),
            Input::MakeWay(heir) => format!("{id} is asked to make way for r{}", heir + 1),
            Input::Change(wish) => {
                let Votes { voters, prepare, accept, .. } =
                    self.scope.wishes[usize::from(wish)].into;
                format!("{id} is asked for {voters:?}, {prepare} prepare and {accept} accept")
            }
        }
    }

    /// By how much the clock at this place goes on.
    fn seconds(&self, place: usize, fast: u8) -> u8 {
        let clocks = self.scope.clocks.expect("time passes where there are clocks");
        if fast >> place & 1 == 1 { clocks.fast } else { clocks.slow }
    }

    /// The world before anything happens, in which the replica at this place may crash.
    fn begin(&self, victim: Option<u8>) -> World {
        let crashes = victim.map(|place| ReplicaId::new(u16::from(place) + 1));
        let changes = !self.scope.wishes.is_empty();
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
            wished: 0,
            proposals: [0; REPLICAS],
            victim,
            greeting: None,
            reads: Reads::default(),
            gives_way: false,
            time: 0,
            fault: 0,
        }
    }

    /// The inputs that a replica may get, whether or not they change anything.
    fn inputs(&self, world: &World, place: usize, add: &mut impl FnMut(Input<MessageId>)) {
        let scope = &self.scope;
        for id in world.network.iter().filter(|id| id.is_for(place)) {
            add(Input::Deliver(*id));
        }
        add(Input::Sync);
        if world.proposals[place] < scope.requests {
            add(Input::Propose(world.proposals[place] + 1));
        }
        for wish in 0..scope.wishes.len() as u8 {
            if world.wished >> wish & 1 == 0 {
                add(Input::Change(wish));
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
        for heir in scope.heirs.iter().filter(|_| !world.gives_way) {
            add(Input::MakeWay(*heir));
        }
    }

    fn step(&self, world: &World, step: Step) -> Option<World> {
        let mut next: Option<World> = None;
        let mut take = |place: usize, input| {
            let nodes = next.as_ref().unwrap_or(world).nodes;
            if let Some(answer) = self.table.answer(nodes[place], input) {
                let next = next.get_or_insert_with(|| world.clone());
                self.happen(next, place, input, &answer);
            }
        };
        match step {
            Step::At(place, input) => {
                match self.hear(world, place, input) {
                    Hears::Now => {}
                    Hears::After(greeting) => take(place, Input::Deliver(greeting)),
                    Hears::Later => return None,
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

    /// When a replica hears this, if it is a message of the one that crashed.
    fn hear(&self, world: &World, place: usize, input: Input<MessageId>) -> Hears {
        let (Some(greeting), Input::Deliver(message)) = (world.greeting, input) else {
            return Hears::Now;
        };
        let origin = self.table.message(message).1.origin;
        if self.table.message(greeting).1.origin != origin {
            return Hears::Now;
        }
        let node = self.table.node(world.nodes[place]);
        if !node.has_met(origin) {
            Hears::After(greeting)
        } else if node.life(origin.replica).is_some() {
            Hears::Now
        } else {
            Hears::Later
        }
    }

    /// A replica has taken an input: what that adds to the world, and whether anything is wrong then.
    fn happen(&self, world: &mut World, place: usize, input: Input<MessageId>, answer: &Move) {
        world.nodes[place] = answer.next;
        match input {
            Input::Campaign => world.campaigns[place] += 1,
            Input::Crash => {
                world.victim = None;
                world.greeting = answer.greeting;
                world.reads.forget(place);
            }
            Input::Propose(request) => world.proposals[place] = request,
            Input::Change(wish) => world.wished |= 1 << wish,
            Input::MakeWay(_) => world.gives_way = true,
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
        // Where no crash can come between, a proof that only lets go of messages to others is taken
        // at once: it commutes with everything else, and the network may keep what it lets go.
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
