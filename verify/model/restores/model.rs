//! The steps that can follow each state, for stateright.

use std::sync::{Mutex, MutexGuard};

use stateright::{Model, Property};

use crate::operator::{self, Operator, Target};
use crate::promises::{self, Promise};
use crate::recoveries;
use crate::rules::{Decision, LineageId, Rules};
use crate::service::lineage::verdict::Verdict;
use crate::world::{Backup, CLUSTERS, OLD, Origin, Set, Stage, World};

/// The bounds of one search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// The list of every node that is not in the old cluster.
    pub(crate) peers: Set,
    /// The voters that the old cluster's backups name.
    pub(crate) backup_voters: Set,
    pub(crate) bounds: Bounds,
}

#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent bounds")]
pub(crate) struct Bounds {
    pub(crate) commands: u8,
    /// Whether the old cluster may have any list, or only its voters, its seed or the new list.
    pub(crate) has_all_old_lists: bool,
    /// Whether the old cluster takes in spare and wiped machines, and a node may list only itself.
    pub(crate) is_varied: bool,
    /// Whether the search continues from every partial step. Otherwise it checks them all, but
    /// clusters stop as a whole, only listed nodes join a new one, and a node that keeps waiting
    /// remembers only the rounds in which all answered.
    pub(crate) is_fine: bool,
    /// Whether the only command is `recover`, after which old machines restart, write and report.
    pub(crate) has_writes: bool,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct State {
    world: World,
    commands_left: u8,
    broken: Option<Promise>,
}

/// A step, for the report. `up` has the machines that answer during it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    Wipe { at: usize },
    Join { at: usize, cluster: usize },
    Found { at: usize, cluster: usize },
    Restore(Target, Backup),
    Recover(Target),
    Supersede { at: usize, cluster: usize, met: Set },
    Inquire { at: usize, up: Set, decision: Decision },
    Call { from: usize, at: usize, up: Set },
    Meet { up: Set, old_peers: Set, stopping: Set },
    Contest { at: usize, other: usize },
    Restart(Set),
    Write { at: usize },
}

pub(crate) type Steps = Vec<(Step, Result<World, Promise>)>;

pub(crate) struct Restores {
    part: Part,
    caches: Mutex<(Rules, Operator)>,
}

impl Part {
    fn backup(self) -> Backup {
        Backup { cluster: OLD as u8, voters: self.backup_voters, is_later: false }
    }

    /// Returns whether nothing in this part tells a machine from the one before it.
    fn is_like_previous(self, at: usize) -> bool {
        let sets = [Set::OLD_VOTERS, self.backup_voters, self.peers];
        at > 0 && sets.iter().all(|set| set.has(at) == set.has(at - 1))
    }

    fn member_steps(self, world: &World, steps: &mut Steps) {
        for at in
            world.running(OLD).and(Set::OLD_VOTERS).filter(|at| world.nodes[at].disk == 0).iter()
        {
            steps.push((Step::Wipe { at }, Ok(world.wiped(at, self.peers))));
        }
        for cluster in (0..CLUSTERS).filter(|cluster| *cluster != OLD || self.bounds.is_varied) {
            let Some(leader) = world.leader(cluster) else { continue };
            for at in world.in_stage(Stage::Empty).iter() {
                let is_known = world.nodes[leader].peers.has(at)
                    || (self.bounds.is_fine && self.peers.meets(world.running(cluster)));
                if is_known || cluster == OLD {
                    steps.push((Step::Join { at, cluster }, Ok(world.joined(at, leader))));
                }
            }
        }
    }

    fn command_steps(self, rules: &mut Rules, state: &State, steps: &mut Steps) {
        let world = &state.world;
        let is_first = state.commands_left == self.bounds.commands;
        let cluster = world.unused_clusters().iter().next().expect("each command has a cluster");
        for at in Set::ALL.filter(|at| !(is_first && self.is_like_previous(at))).iter() {
            let lists = [self.peers, Set::of(at)];
            for &peers in &lists[..if self.bounds.is_varied { 2 } else { 1 }] {
                self.creating_steps(rules, world, Target { at, cluster, peers }, steps);
            }
        }

        for at in world.in_stage(Stage::Running).or(world.in_stage(Stage::Unstarted)).iter() {
            for cluster in Set::ALL.minus(world.unused_clusters()).iter() {
                for met in [Set::NONE, Set::ALL] {
                    let next = operator::supersede(rules, world, at, Set::of(cluster), met);
                    steps.extend(next.map(|next| (Step::Supersede { at, cluster, met }, Ok(next))));
                }
            }
        }
    }

    fn creating_steps(self, rules: &mut Rules, world: &World, target: Target, steps: &mut Steps) {
        let Target { at, cluster, peers } = target;
        let mut backups = vec![self.backup()];
        for (index, other) in world.clusters.iter().enumerate().skip(1) {
            if other.origin == Origin::Restored(self.backup()) {
                backups.push(Backup { is_later: true, ..self.backup() });
            }
            if world.leader(index).is_some() {
                backups.push(Backup {
                    cluster: index as u8,
                    voters: other.voters,
                    is_later: false,
                });
            }
        }
        for backup in backups {
            steps.push((
                Step::Restore(target, backup),
                Ok(operator::restore(rules, world, target, backup)),
            ));
        }

        let stage = world.nodes[at].stage;
        if matches!(stage, Stage::Running | Stage::Stopped) {
            steps.push((Step::Recover(target), Ok(operator::recover(rules, world, target))));
        } else if stage == Stage::Empty && peers == Set::of(at) {
            let mut next = world.wiped(at, peers);
            next.begin(at, cluster, Origin::Founded, None);
            steps.push((Step::Found { at, cluster }, Ok(next)));
        }
    }
}

fn start_steps(bounds: Bounds, rules: &mut Rules, world: &World, at: usize, steps: &mut Steps) {
    for up in world.alive().subsets().filter(|up| up.has(at)) {
        let (next, decision) = rules.inquire(world, at, up);
        let has_seen_data = !rules.lineage(&next, at).seen.is_empty();
        let checked = promises::check_start(world, at, up, decision, has_seen_data);
        let is_partial = matches!(decision, Decision::Wait(_)) && up != world.alive();
        if bounds.is_fine || !is_partial || checked.is_err() {
            steps.push((Step::Inquire { at, up, decision }, checked.map(|()| next)));
        }
    }
    if !bounds.is_fine {
        return;
    }

    for up in (0..CLUSTERS).flat_map(|cluster| world.running(cluster).subsets()) {
        for from in up.iter() {
            steps.push((Step::Call { from, at, up }, Ok(rules.call(world, from, at, up))));
        }
    }
}

fn meeting_steps(bounds: Bounds, rules: &mut Rules, world: &World, steps: &mut Steps) {
    let is_mixed = |up: &Set| up.iter().map(|at| world.cluster_at(at)).collect::<Set>().count() > 1;
    for up in world.in_stage(Stage::Running).subsets().filter(is_mixed) {
        for meeting in &*rules.meetings(world, up) {
            let step = |stopping| Step::Meet { up, old_peers: meeting.old_peers, stopping };
            let verdicts = meeting.verdicts.iter();
            let final_verdicts =
                verdicts.filter(|(.., verdict)| matches!(verdict, Verdict::Obey | Verdict::Yield));
            let stopping: Set = final_verdicts.map(|(at, ..)| *at).collect();
            if let Err(promise) = promises::check_meeting(world, up, meeting) {
                steps.push((step(stopping), Err(promise)));
                continue;
            }

            // A member tells the connected ones, but the notices may be lost.
            for at in stopping.iter() {
                let all = world.running(world.cluster_at(at));
                let choices = if bounds.is_fine { &[Set::of(at), all.and(up)][..] } else { &[all] };
                for &told in choices {
                    steps.push((step(told), Ok(recoveries::without_reports(world, told))));
                    let winner = meeting.verdicts.iter().find(|(own, _, verdict)| {
                        *own == at && *verdict == Verdict::Obey && bounds.has_writes
                    });
                    if let Some(&(_, winner, _)) = winner {
                        let next = recoveries::after_reports(rules, world, told, winner);
                        steps.push((step(told), Ok(next)));
                    }
                }
            }
            recoveries::contest_steps(rules, world, up, meeting, steps);
        }
    }
}

impl State {
    /// Forgets the callers that empty nodes have recorded, once no node can ask for them.
    fn normalized(mut self) -> Self {
        if self.commands_left == 0 && self.world.in_stage(Stage::Unstarted) == Set::NONE {
            for at in self.world.in_stage(Stage::Empty).iter() {
                self.world.nodes[at].lineage = LineageId::default();
            }
            for cluster in &mut self.world.clusters {
                cluster.history.started_among = Set::NONE;
            }
        }
        self
    }
}

impl Restores {
    pub(crate) fn new(part: Part) -> Self {
        let mut old_lists = vec![Set::OLD_VOTERS];
        let is_tried =
            |list: &Set| part.bounds.has_all_old_lists || [Set::SEED, part.peers].contains(list);
        old_lists
            .extend(Set::ALL.subsets().filter(|list| *list != Set::OLD_VOTERS).filter(is_tried));
        let operator = Operator::new(part.backup(), part.peers);
        Self { part, caches: Mutex::new((Rules::new(old_lists), operator)) }
    }

    fn caches(&self) -> MutexGuard<'_, (Rules, Operator)> {
        self.caches.lock().expect("no search has panicked")
    }

    /// Tries the way back with all machines, and without those that are still in the old cluster.
    fn has_way_back(&self, state: &State) -> bool {
        let (rules, operator) = &mut *self.caches();
        let world = state.world;
        let without_old = world.only(Set::ALL.minus(world.running(OLD)));
        operator.reaches_service(rules, world) && operator.reaches_service(rules, without_old)
    }
}

impl Model for Restores {
    type State = State;
    type Action = (Step, State);

    fn init_states(&self) -> Vec<State> {
        let world = World::new(self.part.peers);
        let world = if self.part.bounds.has_writes { recoveries::linked(world) } else { world };
        vec![State { world, commands_left: self.part.bounds.commands, broken: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        if state.broken.is_some() {
            return;
        }
        let (rules, _) = &mut *self.caches();
        let world = &state.world;
        let mut steps = Vec::new();
        if state.commands_left > 0 {
            self.part.command_steps(rules, state, &mut steps);
        }
        let has_writes = self.part.bounds.has_writes;
        steps.retain(|(step, _)| !has_writes || matches!(step, Step::Recover(_)));
        let commands = steps.len();

        self.part.member_steps(world, &mut steps);
        if has_writes {
            steps.retain(|(step, _)| !matches!(step, Step::Wipe { .. }));
            recoveries::old_cluster_steps(world, &mut steps);
        }
        for at in world.in_stage(Stage::Unstarted).iter() {
            start_steps(self.part.bounds, rules, world, at, &mut steps);
        }
        meeting_steps(self.part.bounds, rules, world, &mut steps);

        for (index, (step, result)) in steps.into_iter().enumerate() {
            let commands_left = state.commands_left - u8::from(index < commands);
            let next =
                State { world: result.unwrap_or(*world), commands_left, broken: result.err() }
                    .normalized();
            if next != *state && actions.iter().all(|(_, known)| *known != next) {
                actions.push((step, next));
            }
        }
    }

    fn next_state(&self, _: &State, (_, next): Self::Action) -> Option<State> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // A property is a function pointer, so it cannot capture its promise.
        macro_rules! keeps {
            ($promise:ident) => {
                Property::always(promises::$promise, |_, state: &State| {
                    state.broken != Some(promises::$promise)
                })
            };
        }
        vec![
            keeps!(ONLY_BY_CHOICE),
            keeps!(RESTORE_WAITS),
            keeps!(ONE_RESTORE),
            keeps!(ONE_READY),
            keeps!(ONE_STOPS),
            keeps!(RESTORE_STARTS),
            keeps!(RESTORE_PREVAILS),
            keeps!(RECOVERY_STARTS),
            keeps!(RECOVERY_PREVAILS),
            Property::always(promises::REFUSAL_LASTS, |model: &Self, state: &State| {
                !model.part.bounds.has_writes
                    || recoveries::refusal_outlasts_a_write(&model.caches().0, &state.world)
            }),
            Property::always(promises::REFUSAL_ENDS, |model: &Self, state: &State| {
                recoveries::refusal_ends_without_a_write(&model.caches().0, &state.world)
            }),
            Property::always(promises::NO_DEAD_END, Self::has_way_back),
        ]
    }
}
