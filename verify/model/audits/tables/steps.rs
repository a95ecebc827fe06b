//! The steps that a world can take.

use std::rc::Rc;

use paxos_core::ids::ReplicaId;

use super::audits::Fault;
use super::node::{Build, Node, Stop, Value};
use super::world::{JOINER, Proposed, World, member_of};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Command(Value),
    Read(ReplicaId),
    Apply(ReplicaId),
    /// The replica reads and applies all that it can.
    Run(ReplicaId),
    Copy {
        id: ReplicaId,
        fails: bool,
    },
    Install {
        id: ReplicaId,
        source: ReplicaId,
    },
    /// The first replica's frames reach the second, whose answers return at once.
    Ask(ReplicaId, ReplicaId),
    /// Those frames are delayed instead.
    Send(ReplicaId, ReplicaId),
    /// A delayed frame arrives, and its answer is delayed.
    Deliver(usize),
    /// The first replica stops hearing the second.
    Timeout(ReplicaId, ReplicaId),
    Connect(Vec<ReplicaId>),
    Exchange(Vec<ReplicaId>),
    Settle(Vec<ReplicaId>),
    /// The leader asks the members that it hears for their reports.
    Check,
    Judge(Option<Fault>),
    Propose,
    Choose,
    ChooseStale(usize),
    Elect(ReplicaId),
    Restart(ReplicaId, Stop, Build),
    Record(ReplicaId),
    Trim(ReplicaId),
    /// The replica trims its log, and is killed and started again.
    Forget(ReplicaId),
    Join(Build),
    LoseDisk(ReplicaId),
    /// The leader removes a silent member without an operator. The joiner gets its vote.
    Replace(ReplicaId),
    /// An operator removes a member. That gives up its answers only if health has named it.
    Remove(ReplicaId),
    KeepState(ReplicaId),
}

/// The steps that share a bound in a search, or a weight in a walk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Command,
    Lag,
    Run,
    Copy,
    Ask,
    Delay,
    Timeout,
    Exchange,
    Settle,
    Audit,
    Entry,
    Elect,
    Restart,
    PowerLoss,
    Store,
    Forget,
    Join,
    LoseDisk,
    Replace,
    Order,
}

impl World {
    /// Lists the steps of one kind, in which replicas start with any of these builds.
    pub(super) fn steps(&self, kind: Kind, builds: &[Build]) -> Vec<Step> {
        let ids = || self.nodes.keys().copied();
        let pairs = |step: fn(ReplicaId, ReplicaId) -> Step| {
            ids().flat_map(move |id| ids().filter(move |to| *to != id).map(move |to| step(id, to)))
        };
        let restarts = |stop| {
            ids()
                .flat_map(move |id| builds.iter().map(move |build| Step::Restart(id, stop, *build)))
        };

        match kind {
            Kind::Command => {
                [Value::Malformed, Value::Ordinary, Value::Fragile].map(Step::Command).into()
            }
            Kind::Lag => ids().flat_map(|id| [Step::Read(id), Step::Apply(id)]).collect(),
            Kind::Run => ids().map(Step::Run).collect(),
            Kind::Copy => {
                let copies =
                    ids().flat_map(|id| [false, true].map(|fails| Step::Copy { id, fails }));
                copies.chain(pairs(|id, source| Step::Install { id, source })).collect()
            }
            Kind::Ask => pairs(Step::Ask).collect(),
            Kind::Delay => {
                pairs(Step::Send).chain((0..self.frames.len()).map(Step::Deliver)).collect()
            }
            Kind::Timeout => {
                pairs(Step::Timeout).chain(self.quorums().map(Step::Connect)).collect()
            }
            Kind::Exchange => self.quorums().map(Step::Exchange).collect(),
            Kind::Settle => self.quorums().map(Step::Settle).collect(),
            Kind::Audit => {
                let faults = ids().map(Fault::LostNotices).chain([Fault::LostVerdict]);
                let verdicts = faults.map(Some).chain([None]).map(Step::Judge);
                if self.check.is_some() { verdicts.collect() } else { vec![Step::Check] }
            }
            Kind::Entry => {
                let stale = (0..self.stale_entries.len()).map(Step::ChooseStale);
                stale.chain([Step::Propose, Step::Choose]).collect()
            }
            Kind::Elect => ids().map(Step::Elect).collect(),
            Kind::Restart => [Stop::Clean, Stop::Kill].into_iter().flat_map(restarts).collect(),
            Kind::PowerLoss => {
                let stops = [Stop::PowerLoss, Stop::LatePowerLoss, Stop::TornNote];
                stops.into_iter().flat_map(restarts).collect()
            }
            Kind::Store => ids().flat_map(|id| [Step::Record(id), Step::Trim(id)]).collect(),
            Kind::Forget => ids().map(Step::Forget).collect(),
            Kind::Join => builds.iter().copied().map(Step::Join).collect(),
            Kind::LoseDisk => ids().map(Step::LoseDisk).collect(),
            Kind::Replace => self.members.iter().copied().map(Step::Replace).collect(),
            Kind::Order => {
                let removals = self.members.iter().copied().map(Step::Remove);
                removals.chain(ids().map(Step::KeepState)).collect()
            }
        }
    }

    /// Returns `None` if the step is impossible.
    pub(super) fn after(&self, step: &Step) -> Option<Self> {
        let mut next = self.clone();
        next.take(step).map(|()| next)
    }

    fn take(&mut self, step: &Step) -> Option<()> {
        match *step {
            Step::Command(ref value) => self.append(value.clone()),
            Step::Read(id) => self.read(id, &self.ids())?,
            Step::Apply(id) => self.apply(id)?,
            Step::Run(id) => self.run(id, &self.ids()),
            Step::Copy { id, fails } => self.copy(id, fails)?,
            Step::Install { id, source } => self.install(id, source)?,
            Step::Ask(from, to) => self.ask(from, to),
            Step::Send(from, to) => {
                let frames = self.due_frames(from, to);
                let client = self.nodes.get(&from)?.client;
                self.frames.extend(frames.into_iter().map(|frame| (client, to, frame)));
            }
            Step::Deliver(index) => {
                self.frames.get(index)?;
                let (from, to, frame) = self.frames.remove(index);
                let answer = self.deliver(from, to, frame);
                self.frames.extend(answer.map(|(client, frame)| (client, member_of(from), frame)));
            }
            Step::Timeout(id, peer) => drop(self.node(id)?.heard.remove(&peer)),
            Step::Connect(ref running) => self.is_quorum(running).then(|| self.connect(running))?,
            Step::Exchange(ref running) => {
                self.is_quorum(running).then(|| self.connect(running))?;
                self.exchange(running);
            }
            Step::Settle(ref running) => {
                self.is_quorum(running).then(|| self.settle(running, true))?;
            }
            Step::Check => self.begin_check()?,
            Step::Judge(fault) => self.judge(fault)?,
            Step::Propose => self.propose()?,
            Step::Choose => self.choose()?,
            Step::ChooseStale(index) => {
                self.stale_entries.get(index)?;
                let entry = self.stale_entries.remove(index);
                self.append(Value::Entry(entry));
            }
            Step::Elect(id) => {
                self.nodes.get(&id).and(self.voters.get(&id))?;
                self.set_leader(Some(id));
            }
            Step::Restart(id, manner, build) => self.restart(id, manner, build)?,
            Step::Record(id) => self.node(id)?.write_record(),
            Step::Trim(id) => self.node(id)?.trim(),
            Step::Forget(id) => {
                self.node(id)?.trim();
                self.restart(id, Stop::Kill, self.nodes[&id].build)?;
            }
            Step::Join(build) => (!self.has_joined).then(|| self.join(build))?,
            Step::LoseDisk(id) => self.lose_disk(id)?,
            Step::Replace(id) => self.replace(id)?,
            Step::Remove(id) => self.remove_on_order(id)?,
            Step::KeepState(id) => match self.node(id)?.rules.order_skip() {
                Some(slot) => drop(self.clients.ordered.insert(slot)),
                None => self.node(id)?.status.choose().then_some(())?,
            },
        }
        Some(())
    }

    fn remove_on_order(&mut self, id: ReplicaId) -> Option<()> {
        let named = self.nodes.values().flat_map(|node| &node.observed.named);
        if let Some((slot, _)) = named.filter(|(_, named)| *named == id).min() {
            self.clients.give_up(*slot, |witness| witness != id && self.members.contains(&witness));
        }
        self.has_operator_removed = true;
        self.remove(id)
    }

    fn join(&mut self, build: Build) {
        self.has_joined = true;
        self.only_build.take_if(|only| *only != build);
        self.members.insert(JOINER);
        let mut node = Node::empty(JOINER, build);
        node.rules.epoch = self.nodes.values().next().map_or(0, |peer| peer.rules.epoch);
        self.nodes.insert(JOINER, Rc::new(node));
    }

    fn replace(&mut self, id: ReplicaId) -> Option<()> {
        let leader = self.leader.filter(|leader| *leader != id)?;
        let node = &self.nodes[&leader];
        let is_needed = node.rules.last_read() < self.end()
            || matches!(self.proposed, Proposed::InFlight(_))
            || node.rules.needs(&self.view(leader), id, node.applied);
        // If a running member leaves before the leader panics, the driver still waits for it.
        if is_needed || node.heard.contains_key(&id) && node.rules.panic().is_none() {
            return None;
        }

        if self.voters.contains(&id) {
            (self.nodes.contains_key(&JOINER) && self.voters.insert(JOINER)).then_some(())?;
        }
        self.remove(id)
    }
}
