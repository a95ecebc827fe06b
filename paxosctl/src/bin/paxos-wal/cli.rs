//! Parses the command line.

use std::ops::RangeInclusive;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum, value_parser};
use paxos_core::ids::Slot;

const AFTER_HELP: &str = "\
Examples:
  paxos-wal verify c/1
  paxos-wal verify --json c/1/data
  paxos-wal inspect c/1
  paxos-wal export --from 100 --through 120 c/1
  paxos-wal export --json c/1 > log.jsonl

Exit codes:
  0  success, and no damage was found
  1  the directory cannot be read (for example, a replica is running in it), or a replica
     cannot start from it for a reason other than damage
  2  invalid command line
  3  damage was found";

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Verb {
    /// Show the directory's owner and summarize its log and snapshots
    Inspect,
    /// Check every byte, and report each damaged location and what to do
    Verify,
    /// Print every log record with its commands, continuing past damage
    Export,
}

/// Read a stopped replica's data directory without changing it
#[derive(Debug, Parser)]
#[command(name = "paxos-wal", version, after_help = AFTER_HELP, args_override_self = true)]
pub(crate) struct Args {
    #[arg(value_name = "COMMAND")]
    pub(crate) verb: Verb,
    /// The data directory, or its parent if it is named `data`; locked while it is read
    pub(crate) dir: String,
    /// Print JSON: one object, or one per record with export
    #[arg(long)]
    pub(crate) json: bool,
    /// Export only votes and chosen values, starting at this slot
    #[arg(long, value_name = "SLOT", value_parser = value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Export only votes and chosen values, up to and including this slot
    #[arg(long, value_name = "SLOT", value_parser = value_parser!(u64).range(1..))]
    through: Option<u64>,
}

impl Args {
    pub(crate) fn slots(&self) -> Option<RangeInclusive<Slot>> {
        let from = self.from.map(Slot::new);
        let through = self.through.map(Slot::new);
        from.or(through).map(|_| from.unwrap_or(Slot::FIRST)..=through.unwrap_or(Slot::MAX))
    }
}

/// Parses the arguments, including the program name.
pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Args, clap::Error> {
    let mut arguments: Vec<_> = arguments.into_iter().collect();
    if let Some(first) = arguments.get_mut(1).filter(|first| *first == "help") {
        first.insert_str(0, "--");
    }

    let args = Args::try_parse_from(arguments)?;
    if args.slots().is_some() && args.verb != Verb::Export {
        let message = "--from and --through apply only to export";
        return Err(Args::command().error(ErrorKind::ArgumentConflict, message));
    }
    Ok(args)
}

/// Reduces a usage error to one line.
pub(crate) fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let message = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
    format!("{}; see paxos-wal --help", message.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Args, String> {
        let arguments = ["paxos-wal"].into_iter().chain(line.split_whitespace());
        parse(arguments.map(str::to_owned)).map_err(|error| one_line(&error))
    }

    #[test]
    fn every_help_example_parses() {
        let (_, examples) = AFTER_HELP.split_once("Examples:\n").expect("there are examples");
        let examples = examples.lines().map_while(|line| line.trim().strip_prefix("paxos-wal "));
        let examples: Vec<_> = examples.collect();
        assert_eq!(examples.len(), 5);

        for example in examples {
            let line = example.split(" >").next().unwrap_or(example);
            assert!(parsed(line).is_ok(), "{example}");
        }
    }

    #[test]
    fn slot_flags_parse_with_and_without_equals_sign() {
        let slots = |line| parsed(line).expect(line).slots();
        let some = Slot::new(3)..=Slot::new(9);
        assert_eq!(slots("export --from 3 --through=9 x"), Some(some.clone()));
        assert_eq!(slots("--from 1 --from 3 export --through=9 x"), Some(some));
        assert_eq!(slots("export x --through 9"), Some(Slot::FIRST..=Slot::new(9)));
        assert_eq!(slots("export -- --x"), None);
    }

    #[test]
    fn usage_errors_are_one_line() {
        for (line, expected) in [
            ("", "not provided: <COMMAND> <DIR>"),
            ("repair c", "'repair' for '<COMMAND>' [possible values: inspect, verify, export]"),
            ("verify", "not provided: <DIR>"),
            ("verify a b", "unexpected argument 'b'"),
            ("verify --fix c", "unexpected argument '--fix'"),
            ("verify --from 3 c", "apply only to export"),
            ("export --from", "a value is required for '--from <SLOT>'"),
            ("export --from 0 c", "0 is not in 1.."),
        ] {
            let error = parsed(line).expect_err(line);
            assert!(error.contains(expected) && !error.contains('\n'), "{line}: {error}");
        }
    }
}
