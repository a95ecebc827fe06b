//! Checks audits, skips, copies, changes of membership and `keep-state` together, against what the
//! clients of tables have seen. [`promises`] states the promise.

mod audits;
mod copies;
mod node;
mod operator;
mod promises;
mod steps;
#[cfg(test)]
mod tests;
mod view;
mod world;

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use self::node::{Build, Code, Library, Stop, Value};
use self::promises::Broken;
use self::steps::{Kind, Step};
use self::world::{IDS, World};
use crate::random::Random;

const CORRECT: Build = Build(Code::Correct, Library::Current);
const STRICT: Build = Build(Code::Strict, Library::Current);
const PANICS: Build = Build(Code::Panics, Library::Current);
const REBUILT: Build = Build(Code::Rebuilt, Library::Current);
const PANICS_IN_BOTH: Build = Build(Code::PanicsInBoth, Library::Current);
const PANICS_IN_INDEX: Build = Build(Code::PanicsInIndex, Library::Current);
const PANICS_ON_016: Build = Build(Code::Panics, Library::V016);
const CORRECT_ON_016: Build = Build(Code::Correct, Library::V016);

const WALK_STEPS: usize = 60;
/// A walk compares the replies at each step, and tries the service after this many.
const STEPS_PER_CHECK: usize = 30;
/// The highest weight of each kind. A walk draws its own weights, and so leaves some kinds out.
const WEIGHTS: [(Kind, usize); 20] = [
    (Kind::Command, 3),
    (Kind::Lag, 8),
    (Kind::Run, 8),
    (Kind::Copy, 6),
    (Kind::Ask, 8),
    (Kind::Delay, 8),
    (Kind::Timeout, 3),
    (Kind::Exchange, 8),
    (Kind::Settle, 2),
    (Kind::Audit, 8),
    (Kind::Entry, 6),
    (Kind::Elect, 3),
    (Kind::Restart, 5),
    (Kind::PowerLoss, 2),
    (Kind::Store, 4),
    (Kind::Forget, 1),
    (Kind::Join, 2),
    (Kind::LoseDisk, 1),
    (Kind::Replace, 3),
    (Kind::Order, 1),
];
/// The builds of one walk. With only the correct one, a machine is faulty.
const MIXES: [&[Build]; 12] = [
    &[CORRECT],
    &[PANICS],
    &[CORRECT, PANICS],
    &[PANICS, PANICS_IN_BOTH],
    &[CORRECT, PANICS_IN_INDEX],
    &[CORRECT, PANICS, PANICS_IN_BOTH],
    &[CORRECT, PANICS, REBUILT, PANICS_IN_BOTH],
    &[PANICS, STRICT],
    &[CORRECT, PANICS, STRICT],
    &[PANICS, REBUILT, CORRECT],
    &[PANICS_ON_016, PANICS, CORRECT],
    &[CORRECT_ON_016, PANICS],
];

/// A search from each mix of some builds on listed voters, which have yet to read a malformed command.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    builds: &'static [Build],
    /// The build of all voters at first, if it is not each mix.
    first: Option<Build>,
    /// A command that the voters have confirmed before.
    earlier: Option<Value>,
    steps: usize,
    bounds: &'static [(Kind, u8)],
}

/// An empty node runs a correction that also refuses an earlier command.
const REPLAYS: Part = Part {
    name: "tables-replays",
    builds: &[PANICS, STRICT],
    first: Some(PANICS),
    earlier: Some(Value::Fragile),
    steps: 4,
    bounds: &[(Kind::Join, 1), (Kind::Exchange, 2), (Kind::Restart, 1), (Kind::Order, 1)],
};
/// Release 0.1.6 has rejected a command, which the correction applies.
const UPGRADES: Part = Part {
    name: "tables-upgrades",
    builds: &[PANICS, CORRECT],
    first: Some(PANICS_ON_016),
    earlier: Some(Value::Malformed),
    steps: 3,
    bounds: &[(Kind::Join, 1), (Kind::Exchange, 2), (Kind::Restart, 1), (Kind::Order, 1)],
};
/// A member is removed, and the others restart from snapshots without the build list.
const REMOVALS: Part = Part {
    name: "tables-removals",
    builds: &[CORRECT, PANICS],
    first: None,
    earlier: None,
    steps: 4,
    bounds: &[(Kind::Run, 1), (Kind::Order, 1), (Kind::Forget, 2)],
};
const FRAMES: Part = Part {
    name: "tables-frames",
    builds: &[CORRECT, PANICS, PANICS_IN_BOTH],
    steps: 3,
    bounds: &[
        (Kind::Run, 3),
        (Kind::Exchange, 3),
        (Kind::Delay, 2),
        (Kind::Entry, 2),
        (Kind::Elect, 1),
    ],
    ..REMOVALS
};
/// Release 0.1.6 and the current one run side by side.
const OLD_MEMBERS: Part = Part {
    name: "tables-beside-0.1.6",
    builds: &[PANICS_ON_016, PANICS, CORRECT],
    steps: 3,
    bounds: &[(Kind::Run, 2), (Kind::Audit, 2), (Kind::Exchange, 2)],
    ..REMOVALS
};

pub(crate) const PARTS: [Part; 9] = [
    REPLAYS,
    UPGRADES,
    REMOVALS,
    FRAMES,
    OLD_MEMBERS,
    Part {
        name: "tables-restarts",
        steps: 3,
        bounds: &[(Kind::Run, 1), (Kind::Exchange, 2), (Kind::Restart, 1), (Kind::PowerLoss, 1)],
        ..REMOVALS
    },
    Part {
        name: "tables-leaders",
        bounds: &[(Kind::Run, 1), (Kind::Exchange, 3), (Kind::Restart, 1), (Kind::Entry, 1)],
        ..REMOVALS
    },
    Part {
        name: "tables-disks",
        bounds: &[
            (Kind::Run, 1),
            (Kind::Exchange, 2),
            (Kind::Join, 1),
            (Kind::LoseDisk, 1),
            (Kind::Replace, 1),
            (Kind::Order, 1),
        ],
        ..REMOVALS
    },
    Part {
        name: "tables-one-build",
        builds: &[PANICS],
        bounds: &[
            (Kind::Exchange, 1),
            (Kind::Store, 2),
            (Kind::Restart, 2),
            (Kind::PowerLoss, 1),
            (Kind::Join, 1),
        ],
        ..REMOVALS
    },
];

/// The first world, and the steps from there.
#[derive(Clone, Debug)]
struct Path {
    builds: [Build; 3],
    has_faulty_machine: bool,
    steps: Vec<Step>,
}

impl Path {
    fn listed(builds: [Build; 3]) -> Self {
        let steps = vec![Step::Settle(IDS[..3].to_vec()), Step::Command(Value::Malformed)];
        Self { builds, has_faulty_machine: false, steps }
    }

    /// The third voter has missed a confirmed command, and has restarted.
    fn returning(builds: [Build; 3]) -> Self {
        let steps = vec![
            Step::Command(Value::Ordinary),
            Step::Settle(IDS[..3].to_vec()),
            Step::Command(Value::Fragile),
            Step::Settle(IDS[..2].to_vec()),
            Step::Restart(IDS[2], Stop::Clean, builds[2]),
            Step::Command(Value::Malformed),
        ];
        Self { builds, has_faulty_machine: false, steps }
    }

    /// Returns `None` if a step is impossible.
    fn world(&self) -> Option<World> {
        let mut first = World::new(self.builds);
        first.node(IDS[0])?.is_faulty = self.has_faulty_machine;
        self.steps.iter().try_fold(first, |world, step| world.after(step))
    }

    /// Describes a failure, without the steps that it does not need.
    fn explain(self, broken: Broken) -> String {
        for index in (0..self.steps.len()).rev() {
            let mut shorter = self.clone();
            shorter.steps.remove(index);
            if shorter.world().is_some_and(|world| world.check() == Err(broken)) {
                return shorter.explain(broken);
            }
        }
        format!("{broken:?} after {self:?}")
    }
}

impl Part {
    fn origin(&self, builds: [Build; 3]) -> Path {
        let mut path = Path::listed(self.first.map_or(builds, |first| [first; 3]));
        let Some(earlier) = self.earlier.clone() else { return path };

        let voters = &IDS[..3];
        let settle = || Step::Settle(voters.to_vec());
        let upgrade = |id: &_| Step::Restart(*id, Stop::Clean, self.builds[0]);
        path.steps = vec![Step::Command(earlier), settle()];
        path.steps.extend(voters.iter().map(upgrade));
        path.steps.extend([settle(), Step::Command(Value::Malformed)]);
        path
    }

    /// Returns the number of worlds, or the steps that break a promise.
    pub(crate) fn search(&self) -> Result<usize, String> {
        let count = self.builds.len();
        let mix = |number| [1, count, count * count].map(|unit| self.builds[number / unit % count]);
        let bounds: Vec<_> = self.bounds.iter().map(|(_, bound)| *bound).collect();
        let origin = |number| {
            let path = self.origin(mix(number));
            (path.world().expect("a new group can settle"), path, bounds.clone(), self.steps)
        };

        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let mixes = if self.first.is_some() { 1 } else { count.pow(3) };
        let mut queue: VecDeque<_> = (0..mixes).map(origin).collect();
        let mut checked = HashSet::new();
        let mut queued = HashSet::new();
        while let Some((world, path, bounds, steps)) = queue.pop_front() {
            if checked.insert(hasher.hash_one(&world)) {
                world.check().map_err(|broken| path.clone().explain(broken))?;
            }
            for index in (0..bounds.len()).filter(|index| steps > 0 && bounds[*index] > 0) {
                let mut left = bounds.clone();
                left[index] -= 1;
                for step in world.steps(self.bounds[index].0, self.builds) {
                    if let Some(next) = world.after(&step).filter(|next| *next != world)
                        && queued.insert(hasher.hash_one((&next, &left)))
                    {
                        let mut path = path.clone();
                        path.steps.push(step);
                        queue.push_back((next, path, left.clone(), steps - 1));
                    }
                }
            }
        }
        Ok(checked.len())
    }
}

/// Takes random steps of all kinds, and returns those that break a promise.
pub(crate) fn walk(seed: u64) -> Result<(), String> {
    let mut random = Random(seed);
    let builds = MIXES[random.below(MIXES.len())];
    let mut kinds = vec![Kind::Command, Kind::Exchange];
    for (kind, weight) in WEIGHTS {
        kinds.extend(core::iter::repeat_n(kind, random.below(weight + 1)));
    }

    let mut path = Path::listed([(); 3].map(|()| builds[random.below(builds.len())]));
    path.has_faulty_machine = builds == [CORRECT];
    path.steps.truncate(random.below(8));
    if random.below(3) == 0 {
        path.steps = Path::returning(path.builds).steps;
    }
    let mut world = path.world().expect("a new group can settle");
    for number in 1..=WALK_STEPS {
        let steps = world.steps(kinds[random.below(kinds.len())], builds);
        if let Some(step) = random.pick(&steps)
            && let Some(next) = world.after(step)
        {
            world = next;
            path.steps.push(step.clone());
        }
        if number % STEPS_PER_CHECK == 0 {
            world.check().map_err(|broken| path.clone().explain(broken))?;
        }
    }
    Ok(())
}
