//! Runs a test of this project as a simulated process.

use std::env;

use futures::future::LocalBoxFuture;

use super::cluster::world::{World, WorldOptions};

/// Runs `test` as one simulated process. It must use `paxos_env` for files and clocks, and may
/// neither block nor start a program. Not part of the public API.
///
/// `SEED` chooses other delays, `LOG=info` prints the nodes' logs, and `REAL_TIME=1` runs the same
/// test with real threads, files and QUIC.
pub fn simulate(test: impl Future<Output = ()>) {
    run_as_told(Box::pin(test));
}

fn run_as_told(test: LocalBoxFuture<'_, ()>) {
    if env::var_os("REAL_TIME").is_some() {
        return tokio::runtime::Runtime::new().expect("a runtime starts").block_on(test);
    }

    let seed = env::var("SEED").map_or(0, |seed| seed.parse().expect("SEED is a number"));
    let log = env::var("LOG").ok().map(|level| level.parse().expect("LOG is a level"));
    run_script(seed, log, test);
}

/// Runs `script` on simulated time, with a simulated disk and network, and prints logs from the
/// level `log` on. Not part of the public API.
pub fn run_script(seed: u64, log: Option<tracing::Level>, script: LocalBoxFuture<'_, ()>) {
    // Some tests make a state machine panic. A panic of the script itself is passed on.
    let options = WorldOptions { log, tolerates_panics: true, ..WorldOptions::default() };

    if let Err(failure) = World::with_options(seed, options).block_on(script) {
        panic!("seed {seed}: {failure}");
    }
}
