//! Runs one seed: founds a cluster, takes the steps under load, ends the faults, and checks the result.

use core::time::Duration;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::app::Program;
use super::operator::settle;
use super::outcome::{Check, Outcome};
use super::plan::{self, Action, Step};
use super::site::Site;
use super::world::{World, WorldFailure, WorldOptions};
use super::{Options, clients, follower, monitor, steps, surroundings, uneven_links};
use crate::sim::Rng;

/// The same as for the threads on which a real node encodes its state.
const STACK_BYTES: usize = 256 << 20;

/// The longest that a running node takes to notice a deleted file. Until then its health is good.
const DELETION_NOTICED_AFTER: Duration = Duration::from_secs(3);

/// The thread keeps the run apart from the caller's runtime, and from the records of other runs.
#[expect(clippy::disallowed_methods, reason = "this thread runs the simulated processes")]
pub(super) fn run(program: &Arc<dyn Program>, seed: u64, options: &Options) -> Outcome {
    std::thread::scope(|scope| {
        let builder =
            std::thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, || run_on_this_thread(program, seed, options));
        thread.expect("a thread can be started").join().unwrap_or_else(|panic| {
            let broken = Check::NoPanic.broken(
                "the workload or the operator panicked",
                crate::types::error::panic_message(&*panic),
            );
            let steps = plan::draw(seed, options, program.has_tables())
                .1
                .iter()
                .map(|step| step.number)
                .collect();
            Outcome { seed, broken: Some(broken), steps, ..Outcome::default() }
        })
    })
}

#[cfg(feature = "tables")]
async fn watch(site: &Site, seed: u64) {
    super::watcher::run(site, Rng::new(seed.rotate_left(32))).await;
}

#[cfg(not(feature = "tables"))]
async fn watch(_: &Site, _: u64) {
    core::future::pending().await
}

fn run_on_this_thread(program: &Arc<dyn Program>, seed: u64, options: &Options) -> Outcome {
    let (setup, steps) = plan::draw(seed, options, program.has_tables());
    let world = World::with_options(
        seed,
        WorldOptions {
            log: options.log,
            keeps_events: options.keeps_events,
            tolerates_panics: false,
            has_windows_rules: seed % 4 == 3,
        },
    );
    let site = Site::new(world.clone(), setup, Arc::clone(program));
    let mut rng = Rng::new(!seed);

    let ended = world.block_on(async {
        tokio::select! {
            biased;
            () = monitor::run_until_broken(&site) => {}
            () = operate(&site, &steps, rng.fork()) => {}
            () = clients::run_local(&site, rng.fork()) => {}
            () = clients::run_remote(&site, rng.fork()) => {}
            () = follower::run(&site, rng.fork()), if seed % 8 == 1 => {}
            () = watch(&site, seed), if seed % 4 == 1 && program.has_tables() => {}
        }
    });
    site.check(ended.map_err(|failure| {
        let class = match failure {
            WorldFailure::FileRule { .. } => "a file operation would fail on Windows",
            WorldFailure::Panic { .. } | WorldFailure::Livelock { .. } => {
                "a process panicked or spins"
            }
        };
        Check::NoPanic.broken(class, failure)
    }));
    site.check(site.history.borrow().check_commands());
    monitor::check_copies(&site);

    let mut outcome = site.outcome.take();
    // A faulty app also breaks other invariants, and this is the better explanation.
    if outcome.broken.as_ref().is_none_or(|broken| broken.check != Check::NoPanic) {
        outcome.broken = site.history.borrow().check_answers(&**program).err().or(outcome.broken);
    }
    outcome.coverage.time = world.now();
    Outcome {
        seed,
        steps: steps.iter().map(|step| step.number).collect(),
        hash: world.trace_hash(),
        events: world.events(),
        ..outcome
    }
}

async fn operate(site: &Site, steps: &[Step], mut rng: Rng) {
    // With its own generator, the other draws of a seed are the same in any surroundings.
    let mut speeds_rng = rng.clone().fork().fork();
    surroundings::change(site, &mut speeds_rng);
    site.keeps_logs.set(steps.iter().any(|step| step.action == Action::StrictCorrection));
    steps::found(site, &mut rng).await;
    if !site.setup.is_hasty {
        surroundings::check_serves(site, &mut speeds_rng).await;
    }

    let mut running = FuturesUnordered::new();
    for step in steps {
        if step.begins_healthy {
            while running.next().await.is_some() {}
            surroundings::make_fast(site);
            settle::settle(site, &mut Rng::new(!step.seed)).await;
        }
        if step.action.is_exclusive() {
            steps::take(site, step).await;
            continue;
        }

        surroundings::change(site, &mut Rng::new(!step.seed).fork());
        running.push(async move {
            steps::take(site, step).await;
            step.number
        });
        let ended = async { while running.next().await != Some(step.number) {} };
        let _overlaps = timeout(step.lead, ended).await;
    }
    while running.next().await.is_some() {}

    surroundings::make_fast(site);
    settle::settle(site, &mut rng).await;
    if site.has_begun(Action::DeleteState) {
        sleep(DELETION_NOTICED_AFTER).await;
        settle::settle(site, &mut rng).await;
    }
    steps::correct_service::restore_the_rest(site, &mut rng).await;
    settle::check_backups(site).await;

    surroundings::change(site, &mut speeds_rng);
    surroundings::check_serves(site, &mut speeds_rng).await;
    if site.setup.has_uneven_links {
        site.check(uneven_links::run(site, &mut speeds_rng).await);
    }
}
