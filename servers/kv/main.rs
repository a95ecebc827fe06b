//! A replicated key-value server that speaks the Redis protocol.
//!
//! Without a subcommand, `kv` runs three replicas in one process. `kv run` runs one replica that
//! finds its cluster by itself; `kv init` and `kv serve` do the same with explicit ids and keys.
//! See `kv --help`.

use std::process::ExitCode;

/// Threads here often free memory that other threads allocated; see
/// docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    kv_server::main()
}
