//! Parses the command line, and condenses clap's errors to one line.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _, FromArgMatches as _};

use crate::verbs::Verb;

/// The end of the program's own `--help`.
const OVERVIEW: &str = "\
Examples:
  paxosctl health /var/lib/kv
  paxosctl status /var/lib/kv
  paxosctl members /var/lib/kv
  paxosctl transfer-leader /var/lib/kv
  paxosctl backup /var/lib/kv /mnt/backups

See `paxosctl VERB --help` for a verb's options and examples.";

/// The examples of all verbs. Each verb's help shows those that start with it.
const EXAMPLES: &str = "\
paxosctl health /var/lib/kv
paxosctl health --can-stop /var/lib/kv
paxosctl health --cluster /var/lib/kv
paxosctl status /var/lib/kv
paxosctl status kv-data/1 kv-data/2 kv-data/3
paxosctl status 10.0.0.1:7101
paxosctl status --json /var/lib/kv
paxosctl status --cluster --json /var/lib/kv
paxosctl status --group 7 /var/lib/kv
paxosctl members /var/lib/kv
paxosctl members --json /var/lib/kv
paxosctl add --replica 4 --address 10.0.0.4:7104 --key HEX /var/lib/kv
paxosctl observe --replica 4 --address 10.0.0.4:7104 --key HEX /var/lib/kv
paxosctl promote --replica 4 /var/lib/kv
paxosctl remove --replica 3 /var/lib/kv
paxosctl replace --old 3 --replica 4 --address 10.0.0.4:7104 --key HEX /var/lib/kv
paxosctl replace --group 7 --old 3 --replica 4 /var/lib/kv
paxosctl move --replica 3 --address 10.0.1.3:7103 /var/lib/kv
paxosctl set --voters 4,5,6 /var/lib/kv
paxosctl set --voters 1,2,3,4 --observers 5 --quorums accepting:2 /var/lib/kv
paxosctl quorums --quorums majority /var/lib/kv
paxosctl quorums --quorums accepting:2 /var/lib/kv
paxosctl quorums --quorums grid:2x3 /var/lib/kv
paxosctl quorums --quorums weights:1=2,2=1,3=1,elect=3,store=2 /var/lib/kv
paxosctl try-migrations /var/lib/shop
paxosctl raise --level 2 /var/lib/kv
paxosctl transfer-leader /var/lib/kv
paxosctl transfer-leader --to 2 /var/lib/kv
paxosctl watch /var/lib/kv
paxosctl watch --json --changes 2 /var/lib/kv
paxosctl metrics /var/lib/kv
paxosctl groups /var/lib/kv
paxosctl groups --state leaderless /var/lib/kv
paxosctl groups --json --kind counter --leader 2 /var/lib/kv
paxosctl decommission --replica 4,5 /var/lib/kv
paxosctl decommission --replica 5 --cancel /var/lib/kv
paxosctl drain /var/lib/kv
paxosctl undrain /var/lib/kv
paxosctl retire --group 7 --yes /var/lib/kv
paxosctl backups s3://backups/kv
paxosctl backups --json file:///mnt/backups
paxosctl dump /var/lib/shop
paxosctl dump --group 7 s3://backups/shop
paxosctl verify s3://backups/kv
paxosctl verify --all file:///mnt/backups
paxosctl snapshot /var/lib/kv
paxosctl clear-alarm /var/lib/kv
paxosctl keep-state /var/lib/kv
paxosctl allow-copy /var/lib/kv
paxosctl trim /var/lib/kv
paxosctl trim --slot 120000 /var/lib/kv
paxosctl backup /var/lib/kv /mnt/backups
paxosctl backup /var/lib/kv s3://backups/kv
paxosctl export /var/lib/kv monday.backup
paxosctl export --as-is kv-data/1/data monday.backup
paxosctl log inspect /var/lib/kv
paxosctl log inspect --json kv-data/1/data
paxosctl log show --slot 2207 /var/lib/kv
paxosctl restore monday.backup /var/lib/kv --address 10.0.0.1:7101
paxosctl restore s3://backups/kv /var/lib/kv --address 10.0.0.1:7101
paxosctl recover-groups /var/lib/kv
paxosctl recover-groups /var/lib/kv --yes-lose-what-only-others-have
paxosctl recover /var/lib/kv
paxosctl recover /var/lib/kv --with /mnt/second-survivor
paxosctl recover /var/lib/kv --yes-lose-what-only-others-have
paxosctl supersede /var/lib/kv 7a3108f255c94d109be604aac3d7e182
paxosctl secret";

/// A valid command line.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Invocation {
    /// Help or version text to print.
    Print(String),
    Run(Verb),
}

/// Parses the arguments that follow the program's name.
pub(crate) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Invocation, String> {
    let command = with_examples(Verb::command(), "")
        .after_help(OVERVIEW)
        .no_binary_name(true)
        .bin_name("paxosctl");
    let (verb, rest) = split_verb(&command, arguments);
    let help = help_command(&command, &verb);
    let matches = command.try_get_matches_from(verb.into_iter().chain(rest));
    match matches.and_then(|matches| Verb::from_arg_matches(&matches)) {
        Ok(verb) => Ok(Invocation::Run(verb)),
        Err(error) if error.kind() == ErrorKind::DisplayVersion => {
            Ok(Invocation::Print(Verb::command().render_version()))
        }
        Err(error) if !error.use_stderr() => Ok(Invocation::Print(error.to_string())),
        Err(error) => {
            let text = error.to_string();
            let lines = text.trim_start_matches("error: ").lines().map(str::trim);
            let summary: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            Err(format!("{}; see {help}", summary.join(" ")))
        }
    }
}

fn with_examples(command: Command, parents: &str) -> Command {
    let prefix = format!("{parents}{} ", command.get_name());
    command
        .after_help(format!("Examples:\n  {}", examples(&prefix).join("\n  ")))
        .mut_subcommands(|verb| with_examples(verb, &prefix))
}

/// Returns the examples whose words begin with `prefix`, which ends in a space.
fn examples(prefix: &str) -> Vec<&'static str> {
    EXAMPLES.lines().filter(|line| format!("{line} ").starts_with(prefix)).collect()
}

/// Separates the words of the verb from the other arguments.
///
/// A verb's options may precede it (`paxosctl --json status c`), but clap expects the verb first.
fn split_verb(
    command: &Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> (Vec<OsString>, Vec<OsString>) {
    let takes_value = |name: &str| {
        let mut options = command.get_subcommands().flat_map(Command::get_arguments);
        options.any(|option| option.get_long() == Some(name) && option.get_action().takes_values())
    };

    let mut verb = Vec::new();
    let mut rest = Vec::new();
    let mut arguments = arguments.into_iter();
    let mut parent = Some(command);
    while let Some(current) = parent
        && let Some(argument) = arguments.next()
    {
        let text = argument.to_string_lossy().into_owned();
        if text.starts_with('-') {
            rest.push(argument);
            if text.strip_prefix("--").is_some_and(takes_value) {
                rest.extend(arguments.next());
            }
        } else {
            parent = current.find_subcommand(text).filter(|found| found.has_subcommands());
            verb.push(argument);
        }
    }

    rest.extend(arguments);
    (verb, rest)
}

/// Returns the command that prints help for the valid part of `verb`.
fn help_command(mut command: &Command, verb: &[OsString]) -> String {
    let mut words = vec![command.get_name()];
    for word in verb {
        let Some(found) = command.find_subcommand(word) else { break };
        words.push(found.get_name());
        command = found;
    }
    format!("{} --help", words.join(" "))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use paxos::operations::admin::RuleRequest;
    use paxos::types::cluster::{ReplicaId, Slot};

    use super::*;
    use crate::args::{AnyNode, Directory, ManyNodes, OneNode};
    use crate::verbs::LogVerb;

    fn parsed(line: &str) -> Result<Invocation, String> {
        parse(line.split_whitespace().map(OsString::from))
    }

    fn verb(line: &str) -> Verb {
        match parsed(line) {
            Ok(Invocation::Run(verb)) => verb,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn printed(line: &str) -> String {
        match parsed(line) {
            Ok(Invocation::Print(text)) => text,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn many(seconds: u64) -> ManyNodes {
        ManyNodes {
            nodes: vec!["x".into()],
            group: None,
            json: false,
            timeout: Duration::from_secs(seconds),
        }
    }

    fn any(seconds: u64) -> AnyNode {
        let OneNode { node, group, json, timeout } = one(seconds);
        AnyNode { node: Some(node), group, json, timeout }
    }

    fn one(seconds: u64) -> OneNode {
        OneNode {
            node: "x".into(),
            group: None,
            json: false,
            timeout: Duration::from_secs(seconds),
        }
    }

    #[test]
    fn every_help_example_parses() {
        Verb::command().debug_assert();
        for command in Verb::command().get_subcommands() {
            let name = command.get_name().replace("log", "log inspect");
            let prefix = format!("paxosctl {name} ");
            let examples = examples(&prefix);
            assert!(!examples.is_empty(), "{name}");

            let help = printed(&format!("{name} --help"));
            assert!(help.replace('\n', " ").contains(&format!("Usage: {prefix}")), "{help}");
            assert_eq!(printed(&format!("help {name}")), help);

            for example in examples {
                let variant = format!("{:?}", verb(&example["paxosctl ".len()..])).to_lowercase();
                assert!(variant.starts_with(&command.get_name().replace('-', "")), "{variant}");
                assert!(help.contains(example), "{help}");
            }
        }
    }

    #[test]
    fn overview_shows_five_of_the_verbs_examples() {
        let help = printed("--help");
        let shown: Vec<_> = help.lines().filter(|line| line.starts_with("  paxosctl ")).collect();

        assert_eq!(shown.len(), 5, "{help}");
        for line in shown {
            assert!(examples("paxosctl ").contains(&line.trim()), "{line}");
        }
    }

    #[test]
    fn parses_options_with_and_without_an_equals_sign() {
        let id = ReplicaId::new;
        let nodes = vec!["a".into(), "b".into()];
        let timeout = Duration::from_millis(500);
        let target = ManyNodes { nodes, group: None, json: true, timeout };
        let given = verb("transfer-leader --to=2 a --timeout 0.5 b --json");
        assert_eq!(given, Verb::TransferLeader { to: Some(id(2)), target });

        let addresses = vec!["a:1".into(), "b:2".into()];
        let keys = vec!["ab".into()];
        let given = verb("move --replica 4 --address a:1 --address=b:2 --key ab x");
        assert_eq!(given, Verb::Move { replica: id(4), addresses, keys, target: many(30) });

        let voters = vec![id(4), id(5)];
        let observers = vec![id(6)];
        let quorums = Some(RuleRequest::Accepting { count: 1 });
        let given = verb("set --voters 4,5 --observers 6 --quorums accepting:1 x");
        assert_eq!(given, Verb::Set { voters, observers, quorums, target: many(30) });
        assert_eq!(verb("raise --level 7 x"), Verb::Raise { level: 7, target: any(15) });
        assert_eq!(verb("watch --changes 3 x"), Verb::Watch { changes: Some(3), target: any(5) });

        let target = ManyNodes { nodes: vec!["-odd".into()], ..many(5) };
        assert_eq!(verb("status -- -odd"), Verb::Status { cluster: false, target });

        let slot = Some(Slot::new(7));
        assert_eq!(verb("trim --slot 7 x"), Verb::Trim { slot, target: one(15) });
        assert_eq!(
            verb("export x f"),
            Verb::Export { target: one(600), file: "f".into(), as_is: false }
        );

        let dir = || Directory { dir: "x".into(), json: false };
        assert_eq!(verb("log inspect x"), Verb::Log(LogVerb::Inspect(dir())));

        let given = verb("recover x --yes-lose-what-only-others-have");
        let recover = |yes| {
            let others = Vec::new();
            Verb::Recover(crate::recover::Arguments {
                yes,
                allow_empty: false,
                target: dir(),
                others,
            })
        };
        assert_eq!(given, recover(true));
        assert_eq!(verb("recover x"), recover(false));
    }

    #[test]
    fn options_may_precede_the_verb_and_the_last_value_wins() {
        for (line, same) in [
            ("--json --timeout 2 status x", "status x --json --timeout 2"),
            ("--to=2 transfer-leader x", "transfer-leader --to 2 x"),
            ("log --json inspect x", "log inspect --json x"),
            ("-- status x", "status x"),
            ("status --json --json --timeout 1 --timeout 2 x", "status --json --timeout 2 x"),
            ("set --voters 1,2 --voters 3 x", "set --voters 3 x"),
        ] {
            assert_eq!(verb(line), verb(same), "{line}");
        }

        assert_eq!(printed("--help status"), printed("status --help"));
        assert_eq!(printed("status x -V"), concat!("paxosctl ", env!("CARGO_PKG_VERSION"), "\n"));
    }

    #[test]
    fn usage_errors_are_one_line() {
        for (line, expected) in [
            ("", "requires a subcommand"),
            ("explode c", "unrecognized subcommand 'explode'; see paxosctl --help"),
            ("snapshot", "not provided: <NODE>; see paxosctl snapshot --help"),
            ("status --nonsense c", "unexpected argument '--nonsense'"),
            ("status --to 2 c", "unexpected argument '--to'"),
            ("metrics a b", "unexpected argument 'b'"),
            ("remove --replica 0 c", "'0' for '--replica <N>': expected a replica id from 1"),
            ("remove --key ab c", "unexpected argument '--key'"),
            ("remove c", "not provided: --replica <N>"),
            ("add --replica 4 c", "not provided: --address <HOST:PORT> --key <HEX>"),
            ("replace --replica 4 --address a:1 --key ab c", "not provided: --old <N>"),
            ("move --replica 3 c", "not provided: <--address <HOST:PORT>|--key <HEX>>"),
            ("transfer-leader --to", "a value is required for '--to <N>'"),
            ("transfer-leader --to 0 c", "'0' for '--to <N>': expected a replica id from 1"),
            ("status --timeout 0 c", "invalid value '0'"),
            ("status --timeout inf c", "invalid value 'inf'"),
            ("status --timeout NaN c", "invalid value 'NaN'"),
            ("status --group x c", "expected a group id"),
            ("drain --group 1 c", "unexpected argument '--group'"),
            ("watch --changes no c", "invalid value 'no'"),
            ("help explode", "unrecognized subcommand 'explode'"),
            ("log", "'paxosctl log' requires a subcommand"),
            ("log explode c", "unrecognized subcommand 'explode'; see paxosctl log --help"),
            ("log inspect", "not provided: <DIR>"),
            ("recover a b", "unexpected argument 'b'"),
            ("recover --yes a", "unexpected argument '--yes'"),
            ("export c/1", "not provided: <FILE>; see paxosctl export --help"),
            ("trim --slot 0 c", "'0' for '--slot <N>': expected a number, 1 or above"),
            ("set --voters 1,,2 c", "invalid value '' for '--voters"),
            ("quorums --quorums luck c", "expected majority, accepting:N"),
            ("raise --level high c", "invalid value 'high' for '--level <N>'"),
        ] {
            let error = parsed(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
            assert!(!error.contains('\n'), "{error}");
        }
    }
}
