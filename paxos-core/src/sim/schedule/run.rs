//! Executes one random run: a fault phase followed by a liveness phase.
//!
//! # Invariants
//!
//! - The same seed gives the same run, event for event.
//! - Safety is checked throughout.
//! - Progress is required only after the faults end, within limits measured in election timeouts.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::liveness::demand_progress;
use super::plan::{Plan, Profile};
use crate::ids::Time;
use crate::port::Format;
use crate::sim::check::{Invariant, Violation};
use crate::sim::cluster::client::Client;
use crate::sim::cluster::drive::count_running;
use crate::sim::cluster::host::Fleet;
use crate::sim::cluster::options::Options;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::disk::{CrashStorage, SimDisk};
use crate::sim::fault::inject::index_of;
use crate::sim::report::Totals;
use crate::sim::report::trace::Trace;

/// The size and features of random runs.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The fault scheduler.
    pub profile: Profile,
    /// Minimum number of replicas: 1 to 9.
    pub replicas_min: u16,
    /// Maximum number of replicas: `replicas_min` to 9.
    pub replicas_max: u16,
    /// Number of clients.
    pub clients: u64,
    /// Total number of commands from all clients.
    pub commands: u64,
    /// Clusters that use leases, per thousand.
    pub leases: u32,
    /// Whether some clusters change their membership.
    pub changes: bool,
    /// Whether each sent message is encoded, decoded and compared with the original.
    pub codec: bool,
    /// Number of events that the trace keeps, besides a hash of all events. `None` disables both
    /// and is about 5% faster.
    pub trace_capacity: Option<usize>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            profile: Profile::Mixed,
            replicas_min: 1,
            replicas_max: 9,
            clients: 3,
            commands: 100,
            leases: 300,
            changes: true,
            codec: true,
            trace_capacity: Some(0),
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first invariant violation.
    pub violation: Option<Violation>,
    /// The run's statistics.
    pub totals: Totals,
    /// The trace hash, which is the same for every run of this seed. `None` if the limits disable
    /// it.
    pub hash: Option<u128>,
    /// The last events, as many as the limits keep.
    pub trace: Trace,
}

/// Runs a seed on simulated disks.
pub fn run_seed(seed: u64, limits: &Limits) -> Outcome {
    run_seed_on(seed, limits, |format| Box::new(SimDisk::new(format)))
}

/// Runs a seed on storages formatted by `make`.
pub fn run_seed_on(
    seed: u64,
    limits: &Limits,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
) -> Outcome {
    run_plan_on(&Plan::new(seed, limits), limits, make)
}

/// Runs a plan on storages formatted by `make`. Only `clients` and `commands` of `limits` apply.
pub fn run_plan_on(
    plan: &Plan,
    limits: &Limits,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
) -> Outcome {
    let cluster = Cluster::with_storage(plan.options.clone(), make);
    run_cluster(cluster, plan, limits)
}

/// Runs a seed with whole nodes. `fleet` may adjust the cluster options, and returns the [`Fleet`]
/// that builds the hosts and drives their clients.
pub fn run_seed_of_hosts(
    seed: u64,
    limits: &Limits,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    fleet: impl FnOnce(&mut Options) -> Box<dyn Fleet>,
) -> Outcome {
    let mut plan = Plan::new(seed, &Limits { changes: false, ..limits.clone() });
    if limits.changes {
        plan = plan.with_moves();
    }
    let fleet = fleet(&mut plan.options);
    let cluster = Cluster::with_fleet(plan.options.clone(), make, fleet);
    run_cluster(cluster, &plan, limits)
}

fn run_cluster(cluster: Cluster, plan: &Plan, limits: &Limits) -> Outcome {
    run_course(cluster, |cluster| course(cluster, plan, limits))
}

/// Runs `course` on a cluster and collects the outcome.
pub(crate) fn run_course(mut cluster: Cluster, course: impl FnOnce(&mut Cluster)) -> Outcome {
    let course = || course(&mut cluster);
    // Report a panic as a violation, with the trace that led to it.
    let panic = catch_unwind(AssertUnwindSafe(course)).err();
    if let Some(panic) = panic {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let detail = || text.unwrap_or_else(|| "a panic without a message".to_owned());
        cluster.check.fail(Invariant::NoPanic, detail);
    } else {
        count_running(&mut cluster);
        cluster.count_fleet();
    }

    cluster.totals.seeds = 1;
    Outcome {
        seed: cluster.options.seed,
        violation: cluster.check.violation().cloned(),
        hash: cluster.trace.hash(),
        trace: cluster.trace,
        totals: cluster.totals,
    }
}

fn course(cluster: &mut Cluster, plan: &Plan, limits: &Limits) {
    let hosted = cluster.fleet.as_ref().map(|fleet| fleet.clients());
    for client in 0..hosted.unwrap_or_default() {
        cluster.queue(Time::ZERO, Due::Client(client));
    }

    let bare = if hosted.is_some() { 0 } else { limits.clients };
    for number in 0..bare {
        let share = limits.commands / limits.clients;
        let first = if number == 0 { limits.commands % limits.clients } else { 0 };
        cluster.clients.push(Client::new(number + 1, share + first));
        cluster.queue(Time::ZERO, Due::Client(number as usize));
    }

    for (kind, lose_after, repeat_after) in &plan.forced {
        cluster.network.force(*kind, *lose_after, *repeat_after);
    }
    for id in &plan.doomed {
        cluster.fault_state.doomed.insert(index_of(*id));
    }

    cluster.under_faults = true;
    for (at, fault) in &plan.faults {
        cluster.run_until(*at);
        if cluster.violation().is_some() {
            // Stop here so that the trace ends with the violation.
            break;
        }
        cluster.inject(fault);
    }

    cluster.run_until(plan.end);
    cluster.under_faults = false;
    if cluster.violation().is_none() {
        demand_progress(cluster);
    }

    if let Some(fleet) = &mut cluster.fleet
        && let Err(wrong) = fleet.verdict(true)
    {
        cluster.check.fail(Invariant::Answers, || wrong);
    }
}
