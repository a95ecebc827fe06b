//! Three voters and a joiner, with their agreed log. This takes the place of the driver.
//!
//! A replica that takes no step stands for one that is down, cut off or slow, and a frame or a
//! proposal that is never delivered for one that is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use paxos_core::ids::{ReplicaId, Slot};

use super::node::{Build, Node, Stop, Value};
use super::promises::{Broken, Clients};
use super::rules::{Entry, Members, Next, SkipFrame};

pub(super) const IDS: [ReplicaId; 4] =
    [ReplicaId::new(1), ReplicaId::new(2), ReplicaId::new(3), ReplicaId::new(4)];
pub(super) const JOINER: ReplicaId = IDS[3];
/// A group that still changes after this many exchanges of frames counts as never idle.
const EXCHANGES_MAX: usize = 60;

/// The current leader's last entry.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Proposed {
    InFlight(Entry),
    Chosen(Slot),
}

/// What one replica knows of the others.
pub(super) struct View {
    /// Whether each member votes, and its client id if it is heard.
    members: [Option<(bool, Option<u64>)>; 4],
}

impl View {
    fn member(&self, id: ReplicaId) -> Option<(bool, Option<u64>)> {
        self.members[usize::from(id.number()) - 1]
    }
}

impl Members for View {
    fn all(&self) -> impl Iterator<Item = ReplicaId> {
        IDS.into_iter().filter(|id| self.member(*id).is_some())
    }

    fn votes(&self, id: ReplicaId) -> bool {
        self.member(id).is_some_and(|(votes, _)| votes)
    }

    fn heard(&self, id: ReplicaId) -> Option<u64> {
        self.member(id)?.1
    }
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct World {
    /// The members that have their disks.
    pub(super) nodes: BTreeMap<ReplicaId, Rc<Node>>,
    pub(super) members: BTreeSet<ReplicaId>,
    pub(super) voters: BTreeSet<ReplicaId>,
    pub(super) has_joined: bool,
    pub(super) log: Vec<Rc<Value>>,
    pub(super) leader: Option<ReplicaId>,
    pub(super) proposed: Proposed,
    /// The entries of earlier leaders, which may yet be chosen in any order.
    pub(super) stale_entries: Vec<Entry>,
    /// The delayed frames, with their senders and receivers.
    pub(super) frames: Vec<(ReplicaId, ReplicaId, SkipFrame)>,
    /// For the checker only: the build of all incarnations so far, and what else has happened.
    pub(super) only_build: Option<Build>,
    pub(super) has_lost_power: bool,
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
            has_joined: false,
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

    pub(super) fn view(&self, id: ReplicaId) -> View {
        let node = &self.nodes[&id];
        let heard =
            |peer| if peer == id { Some(node.client) } else { node.heard.get(&peer).copied() };
        // A listed member that has left still counts, unless health had named it.
        let has_departed = |peer| {
            (peer != JOINER || self.has_joined)
                && node.rules.panic().is_some_and(|(slot, _)| !node.named.contains(&(slot, peer)))
                && node.rules.listed_for_panic().contains(&peer)
        };
        let counts = |peer| self.members.contains(&peer) || has_departed(peer);
        let member = |peer| counts(peer).then(|| (self.voters.contains(&peer), heard(peer)));
        View { members: IDS.map(member) }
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
                Rc::make_mut(node).logged = end;
            }
        }
    }

    /// Reads one slot, unless the replica lacks it and all of these peers have trimmed it.
    pub(super) fn read(&mut self, id: ReplicaId, peers: &[ReplicaId]) -> Option<()> {
        let read = self.nodes.get(&id)?.rules.read();
        let value = Rc::clone(self.log.get(read.number() as usize)?);
        let is_kept = |peer: &ReplicaId| *peer != id && self.nodes[peer].snapshot <= read;
        (read < self.nodes[&id].logged || peers.iter().any(is_kept)).then_some(())?;
        self.node(id)?.read(&value);
        Some(())
    }

    pub(super) fn next(&self, id: ReplicaId) -> Option<Next> {
        let rules = &self.nodes.get(&id)?.rules;
        rules.waits_at().and_then(|_| rules.next(&self.view(id)))
    }

    /// Tries one slot, unless the replica must wait.
    pub(super) fn apply(&mut self, id: ReplicaId) -> Option<()> {
        let node = self.nodes.get(&id).filter(|node| node.applied < node.rules.read())?;
        (node.rules.waits_at().is_none() || self.next(id)? == Next::Retry).then_some(())?;

        let value = Rc::clone(&self.log[node.applied.number() as usize]);
        self.node(id)?.apply(&value);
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

    fn restore(&mut self, id: ReplicaId, source: ReplicaId) -> Option<()> {
        let source = Rc::clone(self.nodes.get(&source)?);
        (source.has_reached_record() && source.applied > self.nodes[&id].applied).then_some(())?;
        self.node(id)?.restore(&source);
        self.answer_clients();
        Some(())
    }

    /// Takes the copy that the rules ask for, or abandons it.
    pub(super) fn copy(&mut self, id: ReplicaId, fails: bool) -> Option<()> {
        let Next::Copy(source) = self.next(id)? else { return None };
        let slot = self.nodes[&id].applied.next();
        if fails || self.restore(id, source).is_none() {
            self.node(id)?.rules.forget_source(source);
            return Some(());
        }

        let earlier = core::mem::replace(&mut self.node(id)?.copied_for, slot);
        if earlier >= slot || *self.log[slot.number() as usize - 1] != Value::Malformed {
            self.clients.broken.get_or_insert(Broken::SecondCopy);
        }
        Some(())
    }

    /// Takes the tables of a peer that has trimmed the next slot.
    pub(super) fn install(&mut self, id: ReplicaId, source: ReplicaId) -> Option<()> {
        (self.nodes.get(&id)?.rules.read() < self.nodes.get(&source)?.snapshot).then_some(())?;
        self.restore(id, source)
    }

    /// Returns the frames that a replica repeats to a peer.
    pub(super) fn due_frames(&self, from: ReplicaId, to: ReplicaId) -> Vec<SkipFrame> {
        let Some(node) = self.nodes.get(&from).filter(|_| from != to) else { return Vec::new() };
        let request = node.rules.request().filter(|_| self.leader == Some(to));
        request.into_iter().chain(node.rules.question()).collect()
    }

    /// Returns the receiver's answer.
    pub(super) fn deliver(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        frame: SkipFrame,
    ) -> Option<SkipFrame> {
        let node = self.node(to)?;
        node.rules.on_frame(from, frame).filter(|_| node.has_reached_record())
    }

    pub(super) fn ask(&mut self, from: ReplicaId, to: ReplicaId) {
        for frame in self.due_frames(from, to) {
            if let Some(answer) = self.deliver(from, to, frame) {
                self.deliver(to, from, answer);
            }
        }
    }

    pub(super) fn propose(&mut self) -> Option<()> {
        let leader = self.leader?;
        let Proposed::Chosen(last) = self.proposed else { return None };
        let view = self.view(leader);
        let end = self.end();
        let voters = self.voters.clone();
        let node = self.node(leader)?;
        (node.rules.read() >= last.max(node.committed_at_start)).then_some(())?;

        let entry = node.rules.proposal(&view)?;
        node.logged = end.next();
        let reports = voters.iter().filter(|id| node.rules.has_reported(**id)).count();
        if let Entry::Skip { slot, .. } = entry
            && (!node.rules.awaited(&view).is_empty() || reports * 2 <= voters.len())
        {
            self.clients.on_override(slot);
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
        self.end_leadership(id);
        self.is_quorum(&self.ids()).then_some(())
    }

    pub(super) fn remove(&mut self, id: ReplicaId) -> Option<()> {
        self.lose_disk(id)?;
        self.voters.remove(&id);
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
        if self.leader.is_none_or(|leader| !running.contains(&leader)) {
            self.set_leader(running.iter().copied().find(|id| self.voters.contains(id)));
        }
    }

    /// Lets each of these replicas catch up and send its frames, and then the leader propose.
    pub(super) fn exchange(&mut self, running: &[ReplicaId]) {
        self.choose();
        for &id in running {
            self.run(id, running);
            for &peer in running {
                self.install(id, peer);
                self.ask(id, peer);
            }
            self.copy(id, false);
        }
        self.propose();
    }

    /// Lets a replica wait at its panic for so long that health names the silent members.
    pub(super) fn note_overdue(&mut self, id: ReplicaId) -> Option<()> {
        let (slot, _) = self.nodes.get(&id)?.rules.panic()?;
        let view = self.view(id);
        let mut awaited = self.nodes[&id].rules.awaited(&view);
        awaited.retain(|peer| view.heard(*peer).is_none() && self.members.contains(peer));
        self.node(id)?.named.extend(awaited.into_iter().map(|peer| (slot, peer)));
        Some(())
    }

    /// Runs a quorum without faults until nothing changes.
    pub(super) fn settle(&mut self, running: &[ReplicaId]) {
        self.connect(running);
        for _ in 0..EXCHANGES_MAX {
            let before = self.nodes.clone();
            self.exchange(running);
            if self.nodes == before && matches!(self.proposed, Proposed::Chosen(_)) {
                for &id in running {
                    self.note_overdue(id);
                }
                return;
            }
        }
        self.clients.broken.get_or_insert(Broken::NeverIdle);
    }
}
