//! Three voters and a joiner, with their agreed log. This takes the place of the driver.
//!
//! A replica that takes no step stands for one that is down, cut off or slow, and a frame or a
//! proposal that is never delivered for one that is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use paxos_core::ids::{ReplicaId, Slot};

use super::node::{Build, Library, Node, Stop, Value};
use super::promises::{Broken, Clients};
use crate::equal_states::skips::{Entry, Next, SkipFrame};

pub(super) const IDS: [ReplicaId; 4] =
    [ReplicaId::new(1), ReplicaId::new(2), ReplicaId::new(3), ReplicaId::new(4)];
pub(super) const JOINER: ReplicaId = IDS[3];
/// A group that still changes after this many exchanges of frames counts as never idle.
const EXCHANGES_MAX: usize = 60;
/// A verdict, the check of its repair, and the same again for a copy with a panic.
const AUDITS_MAX: usize = 4;

pub(super) fn member_of(client: u64) -> ReplicaId {
    ReplicaId::new((client >> 48) as u16)
}

/// The current leader's last entry.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Proposed {
    InFlight(Entry),
    Chosen(Slot),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct World {
    /// The members that have their disks.
    pub(super) nodes: BTreeMap<ReplicaId, Rc<Node>>,
    pub(super) members: BTreeSet<ReplicaId>,
    pub(super) voters: BTreeSet<ReplicaId>,
    /// The members that have left, each with the end of the log at that time.
    pub(super) removed: Vec<(ReplicaId, Slot)>,
    pub(super) has_joined: bool,
    pub(super) log: Vec<Rc<Value>>,
    pub(super) leader: Option<ReplicaId>,
    pub(super) proposed: Proposed,
    /// The slot of the current leader's open check.
    pub(super) check: Option<Slot>,
    /// The entries of earlier leaders, which may yet be chosen in any order.
    pub(super) stale_entries: Vec<Entry>,
    /// The delayed frames, with the client ids of their senders, and their receivers.
    pub(super) frames: Vec<(u64, ReplicaId, SkipFrame)>,
    /// For the checker only: the build of all incarnations so far, and what else has happened.
    pub(super) only_build: Option<Build>,
    pub(super) has_lost_power: bool,
    pub(super) has_operator_removed: bool,
    pub(super) clients: Clients,
}

impl World {
    /// Returns voters with an empty log.
    pub(super) fn new(builds: [Build; 3]) -> Self {
        let voters: BTreeSet<_> = IDS[..3].iter().copied().collect();
        let nodes = IDS.into_iter().zip(builds);
        Self {
            nodes: nodes.map(|(id, build)| (id, Rc::new(Node::empty(id, build)))).collect(),
            members: voters.clone(),
            voters,
            removed: Vec::new(),
            has_joined: false,
            check: None,
            has_operator_removed: false,
            log: Vec::new(),
            leader: Some(IDS[0]),
            proposed: Proposed::Chosen(Slot::ZERO),
            stale_entries: Vec::new(),
            frames: Vec::new(),
            only_build: (builds == [builds[0]; 3]).then_some(builds[0]),
            has_lost_power: false,
            clients: Clients::default(),
        }
    }

    pub(super) fn node(&mut self, id: ReplicaId) -> Option<&mut Node> {
        self.nodes.get_mut(&id).map(Rc::make_mut)
    }

    pub(super) fn ids(&self) -> Vec<ReplicaId> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn end(&self) -> Slot {
        Slot::new(self.log.len() as u64)
    }

    /// Does what the driver does in each of its steps.
    pub(super) fn refresh(&mut self, id: ReplicaId) {
        let runs_old =
            |id: &ReplicaId| self.nodes.get(id).is_some_and(|one| one.runs(Library::V016));
        let node = &self.nodes[&id];
        let lacks_list = !node.rules.has_list_before(node.applied.next());
        let counts =
            |peer: &&ReplicaId| **peer == id || node.heard.contains_key(peer) || lacks_list;
        let undoes_panics = self.members.iter().filter(counts).any(runs_old);
        if undoes_panics != node.rules.undoes_panics || !node.observed.named.is_empty() {
            let view = self.view(id);
            let rules = &mut self.node(id).expect("it has its disk").rules;
            rules.undoes_panics = undoes_panics;
            rules.forget_named(&view);
        }
    }

    pub(super) fn is_quorum(&self, ids: &[ReplicaId]) -> bool {
        ids.iter().all(|id| self.nodes.contains_key(id))
            && ids.iter().filter(|id| self.voters.contains(id)).count() * 2 > self.voters.len()
    }

    pub(super) fn quorums(&self) -> impl Iterator<Item = Vec<ReplicaId>> {
        let subset =
            |mask: u8| IDS.into_iter().filter(move |id| mask >> (id.number() - 1) & 1 == 1);
        (1..16).map(move |mask| subset(mask).collect::<Vec<_>>()).filter(|ids| self.is_quorum(ids))
    }

    /// Chooses a value. The replicas that hear the leader log it, but do not learn that it is chosen.
    pub(super) fn append(&mut self, value: Value) {
        self.log.push(Rc::new(value));
        let end = self.end();
        for (id, node) in &mut self.nodes {
            if self.leader.is_some_and(|leader| leader == *id || node.heard.contains_key(&leader)) {
                let node = Rc::make_mut(node);
                node.logged = end;
                if node.held.next() == end {
                    node.held = end;
                }
            }
        }
    }

    /// Reads one slot, unless the replica lacks it and all of these peers have trimmed it.
    pub(super) fn read(&mut self, id: ReplicaId, peers: &[ReplicaId]) -> Option<()> {
        let read = self.nodes.get(&id)?.rules.last_read();
        let value = Rc::clone(self.log.get(read.number() as usize)?);
        let is_kept = |peer: &ReplicaId| *peer != id && self.nodes[peer].snapshot <= read;
        (read < self.nodes[&id].held || peers.iter().any(is_kept)).then_some(())?;
        self.node(id)?.read(&value);
        Some(())
    }

    pub(super) fn next(&self, id: ReplicaId) -> Option<Next> {
        let rules = &self.nodes.get(&id)?.rules;
        rules.waits_at().and_then(|_| rules.next(&self.view(id)))
    }

    /// Tries one slot, unless the replica must wait.
    pub(super) fn apply(&mut self, id: ReplicaId) -> Option<()> {
        self.nodes.get(&id).filter(|node| node.applied < node.rules.last_read())?;
        self.refresh(id);
        let node = self.nodes.get(&id).filter(|node| node.repair.is_none())?;
        (node.rules.waits_at().is_none() || self.next(id)? == Next::Retry).then_some(())?;

        let value = Rc::clone(&self.log[node.applied.number() as usize]);
        let node = self.nodes.get_mut(&id).map(Rc::make_mut)?;
        if node.apply(&value) {
            let slot = node.applied;
            if node.rules.undoes_panics {
                self.clients.unlisted.insert(slot);
            } else if node.tables.progress.last_panic == slot.number() {
                self.clients.on_skipped(node, slot);
            }
        } else if let Value::Markers(markers) = &*value {
            self.apply_markers(id, markers);
        } else {
            return Some(());
        }
        self.answer_clients();
        Some(())
    }

    /// Reads and applies all that the replica can, one slot at a time.
    pub(super) fn run(&mut self, id: ReplicaId, peers: &[ReplicaId]) {
        // A slot is read once, and tried at most twice for each reading.
        for _ in 0..self.log.len() * 3 {
            if self.apply(id).or_else(|| self.read(id, peers)).is_none() {
                return;
            }
        }
    }

    /// Returns the frames that a replica repeats to a peer.
    pub(super) fn due_frames(&self, from: ReplicaId, to: ReplicaId) -> Vec<SkipFrame> {
        let is_sender = |node: &&Rc<Node>| from != to && !node.runs(Library::V016);
        let Some(node) = self.nodes.get(&from).filter(is_sender) else { return Vec::new() };
        let request = node.rules.request().filter(|_| self.leader == Some(to));
        let question = node.rules.waits_at().and_then(|_| node.rules.question(&self.view(from)));
        request.into_iter().chain(question).collect()
    }

    /// Follows `Driver::on_skip_frame`. Returns the receiver's client id and its answer.
    pub(super) fn deliver(
        &mut self,
        client: u64,
        to: ReplicaId,
        frame: SkipFrame,
    ) -> Option<(u64, SkipFrame)> {
        self.nodes.get(&to).filter(|node| !node.runs(Library::V016))?;
        let view = self.view(to);
        let node = self.node(to)?;
        let is_panic = frame.is_panic();
        let response = node.rules.on_frame(&view, client, frame);
        if response.suspends {
            node.suspend(response.differs);
        }

        if let Some(slot) = response.answer.as_ref().and_then(SkipFrame::denied) {
            node.status.on_denied(slot);
        }
        let is_outvoted = response.suspends && !node.status.is_unverified();
        let answer = response.answer.map(|answer| (node.client, answer));
        let cannot_decide = node.status.is_diverged() && node.rules.panic().is_none();
        let from = member_of(client);
        let may_lead = self.voters.contains(&from) && self.nodes.contains_key(&from);
        if is_panic && cannot_decide && self.leader == Some(to) && may_lead {
            self.set_leader(Some(from));
        }
        if is_outvoted {
            self.on_outvoted(to, from);
        }
        answer
    }

    pub(super) fn ask(&mut self, from: ReplicaId, to: ReplicaId) {
        for frame in self.due_frames(from, to) {
            if let Some((client, answer)) = self.deliver(self.nodes[&from].client, to, frame) {
                self.deliver(client, from, answer);
            }
        }
    }

    pub(super) fn propose(&mut self) -> Option<()> {
        let leader = self.leader.filter(|id| !self.nodes[id].runs(Library::V016))?;
        let Proposed::Chosen(last) = self.proposed else { return None };
        self.refresh(leader);
        let view = self.view(leader);
        let end = self.end();
        let node = self.node(leader)?;
        (node.rules.last_read() >= last.max(node.committed_at_start)).then_some(())?;

        let entry = node.rules.proposal(&view)?;
        node.logged = end.next();
        if let Entry::Skip { slot, round, positions, .. } = &entry
            && !(node.rules.awaited(&view).is_empty() && node.rules.has_majority(&view))
        {
            self.on_override(*slot, *round, positions.iter().sum());
        }
        self.proposed = Proposed::InFlight(entry);
        Some(())
    }

    pub(super) fn choose(&mut self) -> Option<()> {
        let Proposed::InFlight(entry) = &self.proposed else { return None };
        self.append(Value::Entry(entry.clone()));
        self.proposed = Proposed::Chosen(self.end());
        Some(())
    }

    pub(super) fn set_leader(&mut self, leader: Option<ReplicaId>) {
        self.leader = leader;
        self.check = None;
        let last = core::mem::replace(&mut self.proposed, Proposed::Chosen(Slot::ZERO));
        if let Proposed::InFlight(entry) = last {
            self.stale_entries.push(entry);
        }
    }

    fn end_leadership(&mut self, id: ReplicaId) {
        if self.leader == Some(id) {
            self.set_leader(None);
        }
    }

    pub(super) fn restart(&mut self, id: ReplicaId, stop: Stop, build: Build) -> Option<()> {
        self.node(id)?.restart(stop, build);
        self.only_build.take_if(|only| *only != build || stop == Stop::TornNote);
        self.has_lost_power |= !matches!(stop, Stop::Clean | Stop::Kill);
        self.end_leadership(id);
        Some(())
    }

    /// Returns `None` if that has lost the quorum.
    pub(super) fn lose_disk(&mut self, id: ReplicaId) -> Option<()> {
        self.nodes.remove(&id);
        self.on_disk_lost();
        self.end_leadership(id);
        self.is_quorum(&self.ids()).then_some(())
    }

    pub(super) fn remove(&mut self, id: ReplicaId) -> Option<()> {
        self.lose_disk(id)?;
        self.voters.remove(&id);
        self.removed.push((id, self.end()));
        for node in self.nodes.values_mut() {
            Rc::make_mut(node).rules.epoch += 1;
        }
        self.members.remove(&id).then_some(())
    }

    /// Lets a quorum hear each other and nobody else, and elect a leader if they have none.
    pub(super) fn connect(&mut self, running: &[ReplicaId]) {
        let clients: BTreeMap<_, _> =
            running.iter().map(|id| (*id, self.nodes[id].client)).collect();
        for (id, node) in &mut self.nodes {
            let heard = &mut Rc::make_mut(node).heard;
            if running.contains(id) {
                heard.clone_from(&clients);
            } else {
                heard.clear();
            }
        }

        // A voter cannot lead while it needs a copy.
        let may_lead = |id: &ReplicaId| self.voters.contains(id) && !self.is_behind(*id);
        if self.leader.is_none_or(|leader| !running.contains(&leader) || !may_lead(&leader)) {
            let voter = running.iter().copied().find(|id| self.voters.contains(id));
            self.set_leader(running.iter().copied().find(may_lead).or(voter));
        }
    }

    /// Lets each of these replicas catch up and send its frames, and then the leader propose.
    pub(super) fn exchange(&mut self, running: &[ReplicaId]) {
        self.choose();
        for &id in running {
            self.run(id, running);
        }
        for &id in running {
            for &peer in running {
                self.install(id, peer);
                self.ask(id, peer);
            }
            self.copy(id, false);
        }
        self.propose();
    }

    fn exchange_until_idle(&mut self, running: &[ReplicaId]) {
        for _ in 0..EXCHANGES_MAX {
            let before = self.nodes.clone();
            self.exchange(running);
            if self.nodes == before && matches!(self.proposed, Proposed::Chosen(_)) {
                return;
            }
        }
        self.clients.broken.get_or_insert(Broken::NeverIdle);
    }

    /// Returns whether all of these replicas serve one state, of the whole log.
    pub(super) fn is_in_service(&self, running: &[ReplicaId]) -> bool {
        let first = &self.nodes[&running[0]].tables.outcomes;
        let mut nodes = running.iter().map(|id| &self.nodes[id]);
        nodes.all(|node| {
            node.applied == self.end() && node.serves() && node.tables.outcomes == *first
        })
    }

    /// Runs a quorum without faults until nothing changes. Without `is_routine`, a group that is in
    /// service has no check.
    pub(super) fn settle(&mut self, running: &[ReplicaId], is_routine: bool) {
        self.connect(running);
        self.exchange_until_idle(running);
        for round in 0..AUDITS_MAX {
            let is_stuck = running.iter().all(|id| self.nodes[id].rules.panic().is_some());
            if is_stuck || self.is_in_service(running) && !(is_routine && round == 0) {
                break;
            }
            self.begin_check();
            self.exchange_until_idle(running);
            self.judge(None);
            self.exchange_until_idle(running);
        }

        for &id in running {
            if self.nodes[&id].applied == self.end() && self.nodes[&id].status.is_unverified() {
                self.end_verification(id, running);
            }
            self.advise(id);
        }
    }
}
