//! Benchmarks this library against others on the same machine. See `--help` and
//! docs/performance.md.

mod cores;
mod figures;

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
}

fn main() {
    let Command::Core { quick } = <Command as clap::Parser>::parse();
    cores::measure(quick);
}
