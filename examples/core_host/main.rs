//! `paxos-core` on threads, UDP and `paxos-storage`, without tokio. docs/core.md explains [`host`].
//!
//! `core_host ID DIR ADDRESS...` runs one replica. Without arguments, it runs three as processes,
//! kills and restarts them, and checks their counters.

#![allow(clippy::print_stdout, reason = "an example shows what happens")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod demo;
mod host;

use paxos_core::ids::ReplicaId;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

fn main() -> Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => demo::run(),
        [id, dir, addresses @ ..] => {
            let addresses = addresses.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
            host::run(ReplicaId::new(id.parse()?), dir.as_ref(), addresses)
        }
        [_] => Err("usage: core_host [ID DIR ADDRESS...]".into()),
    }
}
