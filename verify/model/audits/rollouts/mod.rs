//! Checks that nothing which has left a node is contradicted later, in a rollout on tables whose
//! builds disagree. It adds the library's rule on showing state and its agreement of builds to the
//! worlds of audits.
//!
//! The rollout has begun, and ends with the first build list that has all voters on one build.
//! All voters hear each other, and a replica that restarts reads the earlier build lists again.
//! docs/protocol/equal-states.md says what is not promised otherwise.

use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;

use paxos_core::ids::{ReplicaId, Slot};
use stateright::{Checker as _, HasDiscoveries, Model, Property};

use crate::equal_states::agreement::{Agreement, TablesDigest, Tally, Voters};
use crate::equal_states::audit::Subject;
use crate::equal_states::visibility::{Facts, Use, Visible};
use crate::node::{Bug, Effects, Node, Release, State};
use crate::random::Random;
use crate::world::{self, Counts, Event, Fault, World};
use crate::{NONE, operator};

const VOTERS: [ReplicaId; 3] = [ReplicaId::new(1), ReplicaId::new(2), ReplicaId::new(3)];
/// The first voter leads if it runs, so it is once in the minority and twice in the majority.
const MIXES: [[Release; 3]; 3] = [[0, 0, 1], [0, 1, 1], [0, 1, 0]];
const WAYS_OUT: [Use; 7] =
    [Use::Reply, Use::Read, Use::StaleRead, Use::Stream, Use::Page, Use::Timer, Use::Backup];

/// A search, with its bounds. An exchange of digests counts only as a step.
pub(crate) const PARTS: [(&str, Counts); 3] = [
    ("rollouts-ends", Counts { steps: 5, commands: 1, restarts: 2, ..NONE }),
    (
        "rollouts-repairs",
        Counts { steps: 4, commands: 1, audits: 2, faults: 1, restarts: 1, ..NONE },
    ),
    ("rollouts-copies", Counts { steps: 5, commands: 1, audits: 2, trims: 1, ..NONE }),
];

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Step {
    /// A build list, which may omit a voter, and then a command.
    Command(Option<ReplicaId>),
    /// These replicas apply the log, and their digests reach each other, or else all voters.
    Exchange {
        senders: Vec<ReplicaId>,
        reach_all: bool,
    },
    Other(world::Step),
}

/// What one incarnation of a replica has in memory.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Side {
    facts: Facts,
    agreement: Agreement,
    committed_at_start: Slot,
    sends_digests: bool,
    /// All that it has sent, because a frame may arrive at any time.
    sent: Vec<(Slot, TablesDigest)>,
    /// For the checker only: the last digest from each peer, the commands that it may have taken from
    /// clients, and the state that reads may have captured before a copy.
    received: BTreeMap<ReplicaId, (Slot, TablesDigest)>,
    taken: Vec<Slot>,
    former: State,
    /// Also for the checker, and kept through restarts: whether both peers have sent one other digest.
    has_heard_majority: bool,
}

impl Side {
    /// Returns the peers' last digests that differ from this replica's.
    fn differing(&self) -> impl Iterator<Item = (Slot, TablesDigest)> {
        let differs = |(slot, theirs): &(Slot, TablesDigest)| {
            let is_current = *slot > self.former.slot;
            is_current && self.sent.iter().any(|(at, own)| at == slot && own != theirs)
        };
        self.received.values().copied().filter(differs)
    }
}

struct Group(ReplicaId);

impl Voters for Group {
    fn own(&self) -> ReplicaId {
        self.0
    }

    fn all(&self) -> &[ReplicaId] {
        &VOTERS
    }

    fn hears(&self, _: ReplicaId) -> bool {
        true
    }

    fn is_accept_quorum(&self, _: &[ReplicaId]) -> bool {
        false
    }
}

fn digest_of(effects: &[u8]) -> u128 {
    effects.iter().fold(1, |digest, effect| digest * 3 + u128::from(*effect))
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Rollout {
    world: World,
    /// The build list before each command.
    lists: Vec<BTreeMap<ReplicaId, Release>>,
    sides: BTreeMap<ReplicaId, Side>,
    /// For the checker only: the longest history that has left a node, and the way out of the first
    /// that contradicted it.
    shown: Effects,
    contradiction: Option<String>,
    /// Whether a verdict may have had to guess. See [`Rollout::is_tied`].
    was_tied: bool,
}

impl Rollout {
    pub(crate) fn new(bug: Bug, releases: [Release; 3], left: Counts) -> Self {
        let mut world = World::new(Subject::Tables, bug, releases, left);
        world.events = Some(Vec::new());
        let list: BTreeMap<_, _> = VOTERS.into_iter().zip(releases).collect();
        let side = Side { taken: world.commands.clone(), ..Side::default() };
        let sides = VOTERS.map(|id| (id, side.clone())).into();
        Self {
            world,
            lists: vec![list; 2],
            sides,
            shown: Effects::new(),
            contradiction: None,
            was_tied: false,
        }
    }

    fn side(&mut self, id: ReplicaId) -> &mut Side {
        self.sides.get_mut(&id).expect("each voter has a side")
    }

    fn has_ended(&self) -> bool {
        let list = self.lists.last().expect("a rollout begins with a list");
        list.len() == VOTERS.len() && list.values().all(|build| *build == list[&VOTERS[0]])
    }

    fn list_steps(&self, steps: &mut Vec<Step>) {
        steps.extend(VOTERS.map(Some).into_iter().chain([None]).map(Step::Command));
        for senders in self.world.subsets() {
            let exchange = |reach_all| Step::Exchange { senders: senders.clone(), reach_all };
            steps.extend([true, false].map(exchange));
        }

        let mut others = Vec::new();
        self.world.list_steps(&mut others);
        others.retain(|step| {
            if let world::Step::Audit(running, _) = step {
                self.world.is_quorum(running)
            } else if let world::Step::Restart { id, release, .. } = step {
                !self.has_ended() || *release == self.world.nodes[id].release
            } else {
                matches!(step, world::Step::Record(_) | world::Step::Trim)
            }
        });
        steps.extend(others.into_iter().map(Step::Other));
    }

    fn after(&self, step: &Step) -> Option<Self> {
        let mut next = self.clone();
        match step {
            Step::Command(_) => next.world.left.spend(&world::Step::Command)?,
            Step::Exchange { .. } => {
                next.world.left.steps = next.world.left.steps.checked_sub(1)?;
            }
            Step::Other(step) => next.world.left.spend(step)?,
        }
        let left = core::mem::replace(&mut next.world.left, self.world.left);
        next.take(step)?;
        let has_effect = next != *self;
        next.world.left = left;
        has_effect.then_some(next)
    }

    pub(crate) fn take(&mut self, step: &Step) -> Option<()> {
        match step {
            Step::Command(omitted) => self.propose(*omitted),
            Step::Exchange { senders, reach_all } => {
                self.exchange(senders, if *reach_all { &VOTERS } else { senders });
            }
            Step::Other(step) => {
                let releases = VOTERS.map(|id| self.world.nodes[&id].release);
                self.world.take(step)?;
                if let world::Step::Restart { id, release, .. } = *step {
                    self.restart(id, release != releases[usize::from(id.number()) - 1]);
                }
                self.follow_events();
            }
        }
        self.show_all();
        self.was_tied |= self.is_tied();
        Some(())
    }

    /// Returns whether a replica lacks what has left, and nothing may show that: it has not heard that
    /// it was outvoted, and all three states differ, or a peer needs a copy, or neither peer has been
    /// confirmed since its start.
    fn is_tied(&self) -> bool {
        let current = |node: &Node| {
            let mut state = node.state.clone();
            state.advance(&self.world.commands, self.world.end, node.effect);
            state.effects
        };
        let states = VOTERS.map(|id| current(&self.world.nodes[&id]));
        let is_unaware = |history: &[u8]| {
            let mut states = VOTERS.iter().zip(&states);
            states.any(|(id, state)| {
                !state.starts_with(history) && !self.sides[id].has_heard_majority
            })
        };
        // What two replicas have in common may yet leave, when a delayed digest arrives.
        let mut histories = states.iter().flat_map(|all| (1..=all.len()).map(|len| &all[..len]));
        let is_common =
            |history| states.iter().filter(|state| state.starts_with(history)).count() > 1;
        if states.iter().collect::<HashSet<_>>().len() == VOTERS.len()
            && histories.any(|history| is_common(history) && is_unaware(history))
        {
            return true;
        }

        let mut confirmed = self.world.nodes.values().filter(|node| node.status.is_confirmed());
        let is_proven = confirmed.any(|node| current(node).starts_with(&self.shown));
        is_unaware(&self.shown) && (!is_proven || VOTERS.iter().any(|id| self.world.is_behind(*id)))
    }

    fn propose(&mut self, omitted: Option<ReplicaId>) {
        let listed = self.world.nodes.iter().filter(|(id, _)| Some(**id) != omitted);
        self.lists.push(listed.map(|(id, node)| (*id, node.release)).collect());
        self.world.take(&world::Step::Command);
        for side in self.sides.values_mut() {
            if side.facts.decide(Use::Request) == Visible::ALL {
                side.taken.push(self.world.end);
            }
        }
    }

    fn restart(&mut self, id: ReplicaId, is_new_build: bool) {
        let State { slot, effects } = self.world.nodes[&id].state.clone();
        let has_heard_majority = self.sides[&id].has_heard_majority;
        *self.side(id) = Side { committed_at_start: slot, has_heard_majority, ..Side::default() };
        self.side(id).facts.audit = self.world.nodes[&id].status.facts();
        if is_new_build {
            self.side(id).facts.on_hint();
        }
        (0..effects.len()).for_each(|list| self.read_list(id, list));
    }

    fn read_list(&mut self, id: ReplicaId, list: usize) {
        let own = self.world.nodes[&id].release;
        let has_two_builds = self.lists[list].values().any(|build| *build != own);
        let omits_voter = self.lists[list].len() < VOTERS.len();
        let side = self.side(id);
        side.sends_digests = side.facts.on_build_list(has_two_builds, omits_voter);
    }

    /// Does what the apply task and the driver do beside the audits.
    fn follow_events(&mut self) {
        for event in self.world.events.replace(Vec::new()).unwrap_or_default() {
            match event {
                Event::Applied(id, effects) => self.on_applied(id, &effects),
                Event::Confirmed(id, slot) => self.side(id).facts.on_agreed(slot),
                Event::Replaced(id, former, slot) => {
                    let side = self.side(id);
                    side.facts.on_changed(slot);
                    side.facts.on_replaced(former.slot.min(slot.previous()));
                    side.received.clear();
                    side.has_heard_majority = false;
                    side.former = former;
                }
            }
        }

        for id in VOTERS {
            if self.sides[&id].sends_digests {
                self.world.node(id).write_snapshot();
            }
            self.side(id).facts.audit = self.world.nodes[&id].status.facts();

            let side = self.side(id);
            side.sent.extend(side.agreement.take_own(&side.facts));
            for (slot, _) in side.sent.clone() {
                self.judge(id, slot);
            }
        }
    }

    /// Takes the last command of `effects`, and the slot of the build list before it.
    fn on_applied(&mut self, id: ReplicaId, effects: &[u8]) {
        let index = effects.len() - 1;
        let slot = self.world.commands[index];
        for (list, slot, effects) in
            [(index - 1, slot.previous(), &effects[..index]), (index, slot, effects)]
        {
            self.read_list(id, list);
            let side = self.side(id);
            if side.sends_digests && slot > side.committed_at_start {
                if list == index {
                    side.facts.on_changed(slot);
                }
                let tally = side.agreement.on_own(slot, Some(digest_of(effects)));
                self.act_on(id, slot, tally);
                let side = self.side(id);
                side.sent.extend(side.agreement.take_own(&side.facts));
            }
        }
    }

    fn judge(&mut self, id: ReplicaId, slot: Slot) {
        let side = self.side(id);
        let differing = side.differing().collect::<Vec<_>>();
        side.has_heard_majority |= matches!(differing[..], [one, other] if one == other);
        let tally = side.agreement.judge(slot, &Group(id), &mut side.facts);
        self.act_on(id, slot, tally);
    }

    fn act_on(&mut self, id: ReplicaId, slot: Slot, tally: Tally) {
        if tally == Tally::Outvoted {
            let status = &mut self.world.node(id).status;
            status.on_outvoted(slot, "");
            let audit = status.facts();
            self.side(id).facts.audit = audit;
        }
    }

    fn exchange(&mut self, senders: &[ReplicaId], receivers: &[ReplicaId]) {
        for &id in senders {
            if !self.world.is_behind(id) && self.world.nodes[&id].markers.is_empty() {
                self.world.advance(id, self.world.end);
            }
        }
        self.follow_events();

        let pairs = |from: &[ReplicaId], to: &[ReplicaId]| -> Vec<_> {
            from.iter().flat_map(|from| to.iter().map(|to| (*from, *to))).collect()
        };
        for (from, to) in pairs(senders, receivers).into_iter().filter(|(from, to)| from != to) {
            for (slot, digest) in self.sides[&from].sent.clone() {
                self.deliver(from, to, slot, digest);
                let answer = self.sides[&to].agreement.last_before(slot, &self.sides[&to].facts);
                if let Some((slot, digest)) = answer.filter(|_| self.has_ended()) {
                    self.deliver(to, from, slot, digest);
                }
            }
        }
        for &id in receivers {
            let is_behind = self.world.is_behind(id);
            let Side { agreement, facts, .. } = self.side(id);
            let is_unusable = || is_behind || facts.decide(Use::Witness) != Visible::ALL;
            if let Some(slot) = agreement.take_abstention(is_unusable) {
                for &to in receivers.iter().filter(|to| **to != id) {
                    self.deliver(id, to, slot, None);
                }
            }
        }
    }

    fn deliver(&mut self, from: ReplicaId, to: ReplicaId, slot: Slot, digest: TablesDigest) {
        let side = self.side(to);
        side.facts.on_hint();
        if digest.is_some() {
            side.received.insert(from, (slot, digest));
        }
        side.agreement.on_peer(from, slot, digest);
        self.judge(to, slot);
    }

    /// Lets each replica give out all that the rule allows, with and without a leader.
    fn show_all(&mut self) {
        for (id, side) in &self.sides {
            let states = [&self.world.nodes[id].state.effects, &side.former.effects];
            let histories =
                states.into_iter().flat_map(|all| (1..=all.len()).map(|len| &all[..len]));
            for (history, usage) in histories.flat_map(|one| WAYS_OUT.map(|usage| (one, usage))) {
                let slot = self.world.commands[history.len() - 1];
                let leaves = |has_leader: bool| {
                    let mut facts = side.facts;
                    facts.has_leader = has_leader;
                    // A stale read is not meant to wait for peers that have merely fallen silent.
                    let is_bound =
                        has_leader || usage != Use::StaleRead || side.differing().next().is_some();
                    is_bound && facts.judge(usage, slot) == Some(Ok(()))
                };
                let is_asked = usage != Use::Reply || side.taken.contains(&slot);
                if !(is_asked && (leaves(true) || leaves(false))) {
                    continue;
                }

                if history.starts_with(&self.shown) {
                    self.shown = history.to_vec();
                } else if !self.shown.starts_with(history) {
                    self.contradiction.get_or_insert_with(|| format!("{usage:?} of {id}"));
                }
            }
        }
    }

    /// Returns whether the audits that follow keep what has left. A dispute replaces no state.
    fn keeps_promise(&self) -> bool {
        let mut world = self.world.clone();
        world.events = None;
        operator::settles(&mut world, &VOTERS);
        let mut serving =
            world.nodes.values().filter(|node| node.serves() && node.state.slot == world.end);
        serving.all(|node| node.state.effects.starts_with(&self.shown))
    }

    /// Returns whether verified replicas answer the next commands without another audit.
    fn needs_no_audit(&self) -> bool {
        let is_current = |id: &ReplicaId| {
            let node = &self.world.nodes[id];
            node.serves() && node.markers.is_empty() && !self.world.is_behind(*id)
        };
        if !VOTERS.iter().all(is_current) {
            return true;
        }

        let mut next = self.clone();
        for _ in 0..2 {
            next.take(&Step::Command(None));
            next.take(&Step::Exchange { senders: VOTERS.to_vec(), reach_all: true });
        }
        let shows_all = |side: &Side| side.facts.judge(Use::Read, next.world.end) == Some(Ok(()));
        next.sides.values().all(shows_all)
    }

    /// `passed` has the worlds that are known to keep the promise, with what has left them.
    fn is_right(&self, passed: &mut HashSet<(u64, Effects)>) -> bool {
        if self.world.bug == Bug::None {
            return self.needs_no_audit();
        }
        let key = (self.world.hash_of(&VOTERS), self.shown.clone());
        self.was_tied
            || self.contradiction.is_none()
                && (passed.contains(&key) || self.keeps_promise() && passed.insert(key))
    }
}

struct Search(Counts, Mutex<HashSet<(u64, Effects)>>);

impl Model for Search {
    type State = Rollout;
    type Action = Step;

    fn init_states(&self) -> Vec<Rollout> {
        let faulty = MIXES.map(|mix| Rollout::new(Bug::ReleasesDiffer, mix, self.0));
        faulty.into_iter().chain([Rollout::new(Bug::None, MIXES[0], self.0)]).collect()
    }

    fn actions(&self, rollout: &Rollout, steps: &mut Vec<Step>) {
        if rollout.world.left.steps > 0 && !rollout.was_tied {
            rollout.list_steps(steps);
        }
    }

    fn next_state(&self, rollout: &Rollout, step: Step) -> Option<Rollout> {
        rollout.after(&step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let promise = "nothing that has left is contradicted, and a correct service is not held up";
        vec![Property::<Self>::always(promise, |search, rollout| {
            rollout.is_right(&mut search.1.lock().expect("no check has panicked"))
        })]
    }
}

fn describe(first: &Rollout, steps: &[Step], last: &Rollout) -> String {
    let Rollout { shown, contradiction, .. } = last;
    let builds = first.lists[0].values().collect::<Vec<_>>();
    format!("{:?} {builds:?} shows {shown:?} {contradiction:?} after {steps:?}", first.world.bug)
}

/// Returns the number of worlds, or the steps that break the promise.
pub(crate) fn search(bounds: Counts) -> Result<usize, String> {
    let checker =
        Search(bounds, Mutex::default()).checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_dfs().join();
    let Some(path) = checker.discoveries().into_iter().next().map(|(_, path)| path) else {
        return Ok(checker.unique_state_count());
    };
    let states = path.clone().into_states();
    Err(describe(&states[0], &path.into_actions(), &states[states.len() - 1]))
}

/// Takes random steps, and returns those that break the promise.
pub(crate) fn walk(seed: u64) -> Result<(), String> {
    let mut random = Random(seed);
    let bug = if seed.is_multiple_of(4) { Bug::None } else { Bug::ReleasesDiffer };
    let first = Rollout::new(bug, MIXES[random.below(MIXES.len())], crate::WALK);
    let mut rollout = first.clone();
    let mut path = Vec::new();

    for _ in 0..12 {
        let mut steps = Vec::new();
        rollout.list_steps(&mut steps);
        // Most steps are audits with a fault.
        let kind = random.below(6);
        steps.retain(|step| match step {
            Step::Command(_) => kind == 0,
            Step::Exchange { .. } => kind == 1 || kind == 2,
            Step::Other(world::Step::Audit(_, None | Some(Fault::LostFrames(_)))) => kind == 3,
            Step::Other(world::Step::Audit(..)) => kind == 4,
            Step::Other(_) => kind == 5,
        });

        let step = steps.swap_remove(random.below(steps.len()));
        let Some(next) = rollout.after(&step) else { continue };
        rollout = next;
        path.push(step);
        if !rollout.is_right(&mut HashSet::new()) {
            return Err(describe(&first, &path, &rollout));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
