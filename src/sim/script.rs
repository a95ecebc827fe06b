//! Runs a test of this project as a simulated process.

use futures::future::LocalBoxFuture;

use super::cluster::world::{World, WorldOptions};

/// Runs `script` on simulated time, with a simulated disk and network, and prints logs from the
/// level `log` on. Not part of the public API.
pub fn run_script(seed: u64, log: Option<tracing::Level>, script: LocalBoxFuture<'_, ()>) {
    // Some tests make a state machine panic. A panic of the script itself is passed on.
    let options = WorldOptions { log, tolerates_panics: true, ..WorldOptions::default() };

    if let Err(failure) = World::with_options(seed, options).block_on(script) {
        panic!("seed {seed}: {failure}");
    }
}
