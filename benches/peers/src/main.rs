//! Benchmarks this library against others on the same machine. See `--help` and
//! docs/performance.md.

mod cores;
mod figures;
mod hosts;

/// Benchmarks this library against other consensus libraries.
#[derive(clap::Parser)]
#[command(name = "peers", args_override_self = true)]
enum Command {
    /// Compare the protocol core with the omnipaxos and raft crates, and print medians
    Core {
        /// Run one short round
        #[arg(long)]
        quick: bool,
    },
    /// Compare in-process nodes with openraft, and print medians
    Host {
        /// Run one short round
        #[arg(long)]
        quick: bool,
    },
}

fn main() {
    match <Command as clap::Parser>::parse() {
        Command::Core { quick } => cores::measure(quick),
        Command::Host { quick } => hosts::measure(quick),
    }
}
