//! The command line: subcommands, options and help texts.

use std::path::{Path, PathBuf};

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand};
use paxos::quic::Carrier;
use server_kit::usage::{self, Parsed};

use crate::api::cluster::ETCD_VERSION;
use crate::backup::import::Source;
use crate::backup::restore::Target;
use crate::config::flags::sources::{Line, Setting};
use crate::config::flags::{self, Flags};
use crate::config::options::Options;

const AFTER_HELP: &str = "\
Given etcd's flags or ETCD_* variables, or installed under the name `etcd`, the subcommand is `run`.";

const RUN_HELP: &str = "\
Each flag is also a variable: --data-dir is ETCD_DATA_DIR. etcd's other flags are ignored with a log
line if that is harmless, and otherwise refused.
Members talk to each other over UDP, or over TCP with PAXOS_TRANSPORT=tcp.";

const DEMO_DIR: &str = "consistent-core-data";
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
    #[arg(long, value_name = "DIR", default_value = DEMO_DIR)]
    data: PathBuf,
    /// Clients connect on ports P to P+2, and peers 100 ports higher. Stored on the first start
    #[arg(long, value_name = "P", default_value_t = PORT_DEFAULT, value_parser = up_to(PORT_MAX))]
    port: u16,
    #[command(flatten)]
    options: Options,
}

/// A parsed command line.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub(crate) enum Invocation {
    /// The help text to print.
    #[command(skip)]
    Print(String),
    /// No subcommand: three members in this process.
    #[command(skip)]
    Demo { data: PathBuf, port: u16, options: Options },
    /// Run one member of a cluster, configured with etcd's flags
    #[command(after_help = RUN_HELP)]
    Run(Box<Flags>),
    /// Create the first member of a new cluster from a backup
    Restore {
        /// A file from `etcdctl snapshot save` on this store or `paxosctl export`, or a backup URL
        file: PathBuf,
        /// Take the URL's newest backup from before this time, such as 2027-01-08T17:00 (UTC)
        #[arg(long, value_name = "TIME", value_parser = paxos::operations::backup_store::parse_time)]
        before: Option<std::time::SystemTime>,
        #[command(flatten)]
        target: Target,
    },
    /// Create the first member of a new cluster from the keys and leases of a running etcd
    Import {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        target: Target,
    },
    /// Create a cluster of fixed size on this machine, with one directory per member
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
    /// Run one member that `init` created
    Serve {
        /// The member's directory, such as DIR/1 after `consistent-core init DIR`
        dir: PathBuf,
        /// Transport between members: `quic`, `tcp` or `tcp-plain` (no authentication or encryption)
        ///
        /// Given a comma-separated list, the member dials with the first and listens on all.
        #[arg(long = "transport", value_name = "LIST", default_value = "quic")]
        #[arg(value_delimiter = ',', action = clap::ArgAction::Set)]
        carriers: Vec<Carrier>,
        #[command(flatten)]
        options: Options,
    },
}

/// Parses the arguments that follow the program name, and the environment. The error is one line.
pub(crate) fn parse(
    program: &str,
    arguments: impl IntoIterator<Item = String>,
    variables: &[(String, String)],
) -> Result<Invocation, String> {
    let arguments: Vec<_> = arguments.into_iter().collect();
    if flags::normalize(&arguments).iter().any(|argument| argument == "--version") {
        // Installers look for the first line.
        let own = env!("CARGO_PKG_VERSION");
        return Ok(Invocation::Print(format!(
            "etcd Version: {ETCD_VERSION}\nconsistent-core {own}"
        )));
    }

    let line = run_arguments(program, &arguments, variables)?;
    let parsed = match &line {
        Some(line) => usage::parse(line.arguments.clone())
            .map_err(|error| error.replace("consistent-core --help", "consistent-core run --help")),
        None => usage::parse(arguments),
    };
    let mut invocation = match parsed? {
        Parsed::Print(text) => Invocation::Print(text),
        Parsed::Run(Cli { command, data, port, options }) => {
            command.unwrap_or(Invocation::Demo { data, port, options })
        }
    };

    match &mut invocation {
        Invocation::Demo { options, .. } | Invocation::Serve { options, .. } => options.check()?,
        Invocation::Run(flags) => {
            flags.options.check()?;
            flags.notes = line.unwrap_or_default().notes;
        }
        _ => {}
    }
    Ok(invocation)
}

/// Returns the complete command line of `run`, with the variables as flags, if `run` is meant.
fn run_arguments(
    program: &str,
    arguments: &[String],
    variables: &[(String, String)],
) -> Result<Option<Line>, String> {
    let mut given = flags::normalize(arguments);
    let inherited = variables.iter().filter_map(|(name, value)| Setting::of_variable(name, value));
    let inherited: Vec<_> = inherited.collect();
    let is_run = if let Some(&first) = usage::positionals(&given).first() {
        given.remove(first) == "run"
    } else {
        // The three-member demo ignores the environment once it has data here.
        let is_configured = given.is_empty()
            && inherited.iter().any(|setting| flags::implies_run(&setting.flag))
            && !Path::new(DEMO_DIR).exists();
        is_configured
            || Path::new(program).ends_with("etcd")
            || given.iter().any(|flag| flags::implies_run(flag))
    };

    is_run.then(|| Line::new(inherited, given)).transpose()
}

fn up_to(max: u16) -> RangedU64ValueParser<u16> {
    (1..=u64::from(max)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Invocation, String> {
        parse("consistent-core", line.split_whitespace().map(ToOwned::to_owned), &[])
    }

    #[test]
    fn parses_each_subcommand_and_its_options() {
        let options = Options::default();
        let demo = Invocation::Demo { data: "x".into(), port: 5000, options: options.clone() };
        assert_eq!(parsed("--data x --port 5000"), Ok(demo));

        let init = Invocation::Init { dir: "x".into(), replicas: 3, port: PORT_DEFAULT };
        assert_eq!(parsed("init x"), Ok(init));

        let carriers = vec![Carrier::Tcp, Carrier::Quic];
        let serve = Invocation::Serve { dir: "x/1".into(), carriers, options };
        assert_eq!(parsed("serve x/1 --transport tcp,quic"), Ok(serve));
        assert_eq!(parsed("--port 1 --port 5 init x"), parsed("init x --port 5"));

        let help = parsed("serve x --help");
        assert!(matches!(help, Ok(Invocation::Print(text)) if text.contains("--transport")));
    }

    #[test]
    fn only_run_reads_the_variables_of_etcd() {
        let variables =
            [("ETCD_NAME", "a"), ("ETCD_WAL_DIR", "b")].map(|(a, b)| (a.into(), b.into()));
        for line in ["init x", "serve x/1", "--port 5000", "--data-dir d restore f"] {
            let arguments = line.split_whitespace().map(ToOwned::to_owned);
            assert_eq!(parse("consistent-core", arguments, &variables), parsed(line));
            assert!(parsed(line).is_ok(), "{line}");
        }
        assert!(matches!(parse("/usr/bin/etcd", [], &[]), Ok(Invocation::Run(_))));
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
            "serve x --auto-compaction-retention soon",
            "restore f",
            "import --data-dir d",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
