//! `paxosctl`, for nodes with the built-in transports and log.

fn main() -> std::process::ExitCode {
    paxosctl::run(std::env::args_os().skip(1), async |settings| Ok(settings))
}
