//! The command line: subcommands, options and help texts.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand};
use paxos::quic::Carrier;

use crate::usage::{self, Parsed};

const AFTER_HELP: &str = "\
Serves etcd 3.4's KV, Watch and Lease services, and Status, HashKV, MoveLeader and MemberList.
Everything else returns `Unimplemented`: users and roles, alarms, defragmentation, snapshots over
gRPC and membership changes (`paxosctl` can remove members; none can be added). Client connections
have no TLS.";

const PORT_DEFAULT: u16 = 2379;

/// The highest first port for which the client and peer ports of nine members fit in 16 bits.
const PORT_MAX: u16 = u16::MAX - 109;

/// A small linearizable store with leases and watches, for etcd clients
///
/// Without a subcommand, runs three durable members in this process.
#[derive(Debug, Parser)]
#[command(name = "consistent-core", after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Option<Invocation>,
    /// Directory that holds the three members
    #[arg(long, value_name = "DIR", default_value = "consistent-core-data")]
    data: PathBuf,
    /// Clients connect on ports P to P+2, and peers 100 ports higher. Stored on the first start
    #[arg(long, value_name = "P", default_value_t = PORT_DEFAULT, value_parser = up_to(PORT_MAX))]
    port: u16,
}

/// A parsed command line.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub(crate) enum Invocation {
    /// The help text to print.
    #[command(skip)]
    Print(String),
    /// No subcommand: three members in this process.
    #[command(skip)]
    Demo { data: PathBuf, port: u16 },
    /// Create the directories of a new cluster, one per member
    Init {
        /// Where to create DIR/1 to DIR/N
        dir: PathBuf,
        /// Number of members (1 to 9)
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = up_to(9))]
        replicas: u16,
        /// Client port of the first member. Peer ports are 100 higher
        #[arg(long, value_name = "P", default_value_t = PORT_DEFAULT)]
        #[arg(value_parser = up_to(PORT_MAX))]
        port: u16,
    },
    /// Run one member
    Serve {
        /// The member's directory, such as DIR/1 after `consistent-core init DIR`
        dir: PathBuf,
        /// Transport between members: `quic`, `tcp` or `tcp-plain` (no authentication or encryption)
        ///
        /// Given a comma-separated list, the member dials with the first and listens on all.
        #[arg(long = "transport", value_name = "LIST", default_value = "quic")]
        #[arg(value_delimiter = ',', action = clap::ArgAction::Set)]
        carriers: Vec<Carrier>,
    },
}

/// Parses the arguments that follow the program name. The error is one line.
pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Invocation, String> {
    Ok(match usage::parse(arguments.into_iter().collect())? {
        Parsed::Print(text) => Invocation::Print(text),
        Parsed::Run(Cli { command, data, port }) => {
            command.unwrap_or(Invocation::Demo { data, port })
        }
    })
}

fn up_to(max: u16) -> RangedU64ValueParser<u16> {
    (1..=u64::from(max)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Invocation, String> {
        parse(line.split_whitespace().map(ToOwned::to_owned))
    }

    #[test]
    fn parses_each_subcommand_and_its_options() {
        let demo = Invocation::Demo { data: "x".into(), port: 5000 };
        assert_eq!(parsed("--data x --port 5000"), Ok(demo));
        let init = Invocation::Init { dir: "x".into(), replicas: 3, port: PORT_DEFAULT };
        assert_eq!(parsed("init x"), Ok(init));
        let serve =
            Invocation::Serve { dir: "x/1".into(), carriers: vec![Carrier::Tcp, Carrier::Quic] };
        assert_eq!(parsed("serve x/1 --transport tcp,quic"), Ok(serve));
        assert_eq!(parsed("--port 1 --port 5 init x"), parsed("init x --port 5"));
        let help = parsed("serve x --help");
        assert!(matches!(help, Ok(Invocation::Print(text)) if text.contains("--transport")));
    }

    #[test]
    fn rejects_invalid_command_lines() {
        for line in [
            "serve",
            "init",
            "what",
            "--port",
            "--port 0",
            "--port x",
            "--what",
            "serve x --port 5",
            "init x --replicas 10",
            "init x --data y",
            "--replicas 3",
            "serve x --transport pigeon",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
