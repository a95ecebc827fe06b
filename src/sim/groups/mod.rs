//! Simulates hosts of many groups, which are created, stopped and retired under faults.
//!
//! The switch, the nodes and the shared log are the real ones. The cluster of [`paxos_core::sim`]
//! provides the network, the clocks and the faults, and checks the *main* group as it checks plain
//! nodes. Each other group has its own refinement monitor. Every group has its own clients, whose
//! history is checked.

mod course;
mod disk;
mod group;
mod process;
#[cfg(test)]
mod tests;
mod world;

use std::sync::Arc;

use paxos_core::config::Config;
use paxos_core::ids::GroupId;
use paxos_core::sim::{
    Case, Limits, Measured, Options, Outcome, Plan, Rng, preset_options, run_groups,
    run_preset_of_groups,
};

use self::course::Course;
use self::world::SharedWorld;
use crate::sim::simulation::Setting;
use crate::sim::turn::outside_runtime;
use crate::types::machine::StateMachine;

/// The group that the cluster formats its disks with.
const MAIN: GroupId = GroupId::new(1);
/// The cost of a seed grows with the square of the number of hosts.
const HOSTS_MAX: u16 = 5;

/// Adapts drawn settings to what a host requires, and to commands of any size.
fn adapt(options: &mut Options) {
    let usual = Config::default();
    for config in options.configs.iter_mut().chain([&mut options.config]) {
        config.election_timeout = config.election_timeout.max(config.heartbeat_interval * 4);
        config.batch_bytes_max = usual.batch_bytes_max;
        config.window_bytes_max = usual.window_bytes_max;
    }
}

/// Runs one seed of random faults.
pub(super) fn run_seed<M>(setting: Setting<M>, seed: u64) -> Outcome
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    let limits = Limits {
        replicas_max: setting.limits.replicas_max.min(HOSTS_MAX).max(setting.limits.replicas_min),
        clients: 1,
        leases: setting.limits.leases / 3,
        changes: false,
        ..setting.limits.clone()
    };
    let mut plan = Plan::new(seed, &limits);
    adapt(&mut plan.options);

    let setting = Arc::new(Setting { limits, ..setting });
    outside_runtime(|| {
        let world = SharedWorld::draw(&setting, &plan.options, false);
        let fleet = Box::new(world.clone());
        let rng = Rng::new(seed ^ 0x6209_0b51);
        run_groups(
            plan.options.clone(),
            |format| world.format(format),
            fleet,
            |cluster| _ = Course { cluster, world: world.clone(), rng }.run(&plan),
        )
    })
}

/// Runs one seed of a partial partition that begins while all groups are quiescent.
pub(super) fn run_preset<M>(setting: Setting<M>, seed: u64, case: Case) -> Measured
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    let options = preset_options(seed, case, &setting.limits);
    let setting = Arc::new(setting);
    outside_runtime(|| {
        let world = SharedWorld::draw(&setting, &options, true);
        let fleet = Box::new(world.clone());
        run_preset_of_groups(
            options,
            case,
            |format| world.format(format),
            fleet,
            |cluster| {
                let mut course = Course { cluster, world: world.clone(), rng: Rng::new(seed) };
                course.quiesces();
                let timeout = world.get().timeout;
                course.cluster.run_for(course.rng.duration(timeout / 2, timeout));
                world.get().cut = Some(course.cluster.now());
            },
        )
    })
}
