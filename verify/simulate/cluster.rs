//! Runs seeds at depth `cluster`, and groups their failures by class.

use std::collections::BTreeMap;
use std::process::{self, ExitCode};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use ledger::{Command, Ledger};
use paxos::sim::cluster::{Action, ClusterSimulation, Coverage, IS_REPEATABLE, Options, Outcome};
use strum::EnumMessage as _;

use crate::arguments::Arguments;
use crate::documents::{self, Documents};

/// A run of at least this many seeds must complete and interrupt every kind of step.
const COVERAGE_SEEDS_MIN: u64 = 5000;

/// Parses a kind of step, and lists the kinds in `--help`.
fn actions() -> impl TypedValueParser<Value = Action> {
    let describe = |action: Action| {
        PossibleValue::new(<&str>::from(action))
            .help(action.get_documentation().unwrap_or_default())
    };
    PossibleValuesParser::new(Action::all().map(describe)).map(|name| {
        Action::all().find(|action| action.to_string() == name).expect("the name is listed")
    })
}

/// The arguments that apply only to this depth.
#[derive(clap::Args, Default, PartialEq)]
#[command(next_help_heading = "Depth cluster")]
#[expect(clippy::struct_excessive_bools, reason = "one field per flag")]
pub(crate) struct ClusterArguments {
    /// Run an application on tables, with short logs, interrupted copies and damaged files
    #[arg(long)]
    on_disk: bool,
    /// Draw only these kinds of steps
    #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = actions())]
    only: Vec<Action>,
    /// Draw none of these kinds of steps
    #[arg(long, value_name = "KINDS", value_delimiter = ',', hide_possible_values = true)]
    #[arg(value_parser = actions())]
    without: Vec<Action>,
    /// Keep all links and disks as fast as those of a local network
    #[arg(long)]
    fast: bool,
    /// Run only the steps with these numbers; 0 means none
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', requires = "seed")]
    steps: Option<Vec<usize>>,
    /// Start no seed after this time
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// Go on after a failure, and show one seed of each class at the end
    #[arg(long)]
    keep_going: bool,
    /// Show a failure with all its steps
    #[arg(long)]
    no_shrink: bool,
    /// Repeat each seed in a new process, and show the first event that differs
    #[arg(long)]
    pub(crate) twice: bool,
    /// Print only the events that --twice compares
    #[arg(long, requires = "seed", conflicts_with = "twice")]
    events: bool,
    /// Print the nodes' logs from this level on
    #[arg(long, value_name = "LEVEL", requires = "seed")]
    log: Option<tracing::Level>,
}

impl ClusterArguments {
    fn simulation(&self) -> ClusterSimulation {
        if self.on_disk {
            ClusterSimulation::for_tables::<Documents>(|rng| Some(documents::draw(rng)))
        } else {
            ClusterSimulation::new(Ledger::default, |rng| Some(draw(rng)))
        }
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        options.actions.retain(|action| {
            (self.only.is_empty() || self.only.contains(action)) && !self.without.contains(action)
        });
        options.steps.clone_from(&self.steps);
        options.has_state_on_disk = true;
        options.has_slow_spells = !self.fast;
        options.log = self.log;
        options.keeps_events = self.twice || self.events;
        options
    }

    fn replay_arguments(&self, outcome: &Outcome) -> String {
        let steps = if outcome.steps.is_empty() { &[0] } else { &outcome.steps[..] };
        let lists =
            [list("steps", steps), list("only", &self.only), list("without", &self.without)];
        let on_disk = if self.on_disk { " --on-disk" } else { "" };
        let fast = if self.fast { " --fast" } else { "" };
        format!("--depth cluster{on_disk}{fast} --seed {}{}", outcome.seed, lists.concat())
    }

    fn replay_command(&self, outcome: &Outcome) -> String {
        // A cargo command could choose other flags, and build the library again.
        let program = std::env::args().next().unwrap_or_else(|| "simulate".to_owned());
        let twice = if self.twice { " --twice" } else { "" };
        format!("{program} {}{twice}", self.replay_arguments(outcome))
    }

    /// Repeats a run in a process that has run no other seed.
    fn events_in_new_process(&self, outcome: &Outcome) -> Vec<String> {
        let output = std::env::current_exe().and_then(|program| {
            let mut command = process::Command::new(program);
            command.args(self.replay_arguments(outcome).split(' ')).arg("--events").output()
        });
        let output = output.unwrap_or_else(|error| {
            eprintln!("cannot start a second process: {error}");
            process::exit(1)
        });

        if !output.status.success() {
            return vec![format!("the process ended with {}", output.status)];
        }
        String::from_utf8_lossy(&output.stdout)
            .trim_end_matches('\n')
            .lines()
            .map(String::from)
            .collect()
    }
}

fn list(flag: &str, values: &[impl ToString]) -> String {
    let values: Vec<_> = values.iter().map(ToString::to_string).collect();
    if values.is_empty() { String::new() } else { format!(" --{flag} {}", values.join(",")) }
}

fn draw(rng: &mut paxos::sim::Rng) -> Command {
    let account = (*rng.pick(&["cash", "savings"])).to_owned();
    let amount = rng.below(100);
    if rng.chance(500) {
        Command::Deposit { account, amount }
    } else {
        Command::Withdraw { account, amount }
    }
}

#[derive(Default)]
struct Results {
    seeds: u64,
    coverage: Coverage,
    /// The failed seeds, by class.
    failed: BTreeMap<String, Vec<Outcome>>,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let cluster = &arguments.cluster;
    if cluster.twice && !IS_REPEATABLE {
        eprintln!("--twice needs a build with RUSTFLAGS='--cfg tokio_unstable'");
        return ExitCode::from(2);
    }
    if cluster.events {
        println!(
            "{}",
            cluster.simulation().run_seed(arguments.first, &cluster.options()).events.join("\n")
        );
        return ExitCode::SUCCESS;
    }

    let began = Instant::now();
    let results = run_seeds(arguments);
    if !arguments.replay && !arguments.print_hash {
        print_coverage(&results, began.elapsed().as_secs_f64());
    }

    for outcomes in results.failed.values() {
        let mut outcome = outcomes
            .iter()
            .min_by_key(|outcome| outcome.journal.len())
            .expect("a class has a seed")
            .clone();
        if !cluster.no_shrink && cluster.steps.is_none() {
            outcome = cluster.simulation().shrink(outcome, &cluster.options());
        }
        println!(
            "\nseed {}: {outcome}to replay it: {}",
            outcome.seed,
            cluster.replay_command(&outcome)
        );
    }
    for (class, outcomes) in &results.failed {
        let seeds: Vec<_> = outcomes.iter().take(10).map(|outcome| outcome.seed).collect();
        println!("{:5} failed: {class}, such as {seeds:?}", outcomes.len());
    }
    if !results.failed.is_empty() {
        return ExitCode::FAILURE;
    }

    let missing = results.coverage.missing();
    let has_all_kinds = cluster.only.is_empty() && cluster.without.is_empty();
    if results.seeds >= COVERAGE_SEEDS_MIN && has_all_kinds && !missing.is_empty() {
        println!("no coverage, because these never happened: {}", missing.join(", "));
        return ExitCode::FAILURE;
    }
    if !arguments.print_hash {
        println!("no invariant was broken");
    }
    ExitCode::SUCCESS
}

fn run_seeds(arguments: &Arguments) -> Results {
    let cluster = &arguments.cluster;
    let mut options = cluster.options();
    options.log = options.log.or(arguments.trace.then_some(tracing::Level::INFO));
    let seeds = if arguments.replay { 1 } else { arguments.seeds };
    let began = Instant::now();
    let results = Mutex::new(Results::default());
    let lock = || results.lock().expect("a worker reports failed seeds, never panics");

    let next_seed = || {
        let mut results = lock();
        let has_time = cluster.seconds.is_none_or(|limit| began.elapsed().as_secs() < limit);
        let goes_on =
            results.seeds < seeds && has_time && (cluster.keep_going || results.failed.is_empty());
        let seed = arguments.first + results.seeds;
        results.seeds += u64::from(goes_on);
        goes_on.then_some(seed)
    };
    let work = || {
        while let Some(seed) = next_seed() {
            let mut outcome = cluster.simulation().run_seed(seed, &options);
            if cluster.twice {
                outcome.check_repeated(&cluster.events_in_new_process(&outcome));
                outcome.events = Vec::new();
            }
            if arguments.print_hash {
                println!("seed {seed}: {:016x}", outcome.hash);
            } else if arguments.replay && outcome.broken.is_none() {
                print!("{outcome}");
            }

            lock().coverage.add(&outcome.coverage);
            if let Some(broken) = &outcome.broken {
                println!("seed {seed} FAILED: {}: {}", broken.class, broken.detail);
                lock().failed.entry(broken.class.clone()).or_default().push(outcome);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(work);
        }
    });
    std::mem::take(&mut *lock())
}

#[expect(clippy::cast_precision_loss, reason = "rates are printed rounded")]
fn print_coverage(results: &Results, seconds: f64) {
    let Results { seeds, coverage, .. } = results;
    println!("{:18} completed interrupted", "step");
    for (action, ends) in &coverage.steps {
        println!("{:18} {:9} {:11}", action.to_string(), ends.completed, ends.interrupted);
    }
    for (remedy, count) in &coverage.remedies {
        println!("{count:7} times {remedy}");
    }

    let actions = coverage.operator_actions();
    println!(
        "{seeds} seeds in {seconds:.1} s: {} simulated seconds, {} writes, {actions} operator actions ({:.0} a minute)",
        coverage.time.as_secs(),
        coverage.writes,
        actions as f64 * 60.0 / seconds
    );
}

#[cfg(test)]
mod tests {
    use paxos::sim::{Question, Simulation};

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn tutorial_app_survives_the_operator() {
        let simulation = Simulation::for_app(Ledger::default, |rng| Question::Command(draw(rng)));
        let report = simulation.with_operator().seeds(0..1).run().expect("the seed passes");
        assert!(report.operator_actions > 0);
    }

    #[test]
    #[ignore = "slow"]
    fn app_that_differs_from_its_reference_fails_without_any_step() {
        // Only the reference copy runs outside a simulated process.
        let make =
            || Ledger { balances: [("cash".to_owned(), paxos_env::is_simulated().into())].into() };
        let simulation = ClusterSimulation::new(make, |rng| Some(draw(rng)));
        let mut options = Options::default();
        options.actions = vec![Action::Transfer];
        options.steps = Some(vec![1]);

        let outcome = simulation.shrink(simulation.run_seed(0, &options), &options);
        assert!(outcome.to_string().contains("differs from the reference"), "{outcome}");
        assert!(outcome.steps.is_empty());
    }

    #[test]
    fn follower_of_a_feed_sees_exactly_the_applied_commands() {
        let arguments = ClusterArguments::default();
        let compares = |seed| {
            let outcome = arguments.simulation().run_seed(seed, &arguments.options());
            assert!(outcome.broken.is_none(), "{outcome}");
            outcome.coverage.events > 0
        };
        // These seeds have a follower. It needs an app, which a state machine on disk is not.
        assert!((1..80).step_by(8).any(compares), "no event is compared");
    }

    fn assert_lost_disks_need(remedy: &str, seed: u64) {
        let mut options = Options::default();
        options.actions = vec![Action::LoseDisk];
        options.has_slow_spells = false;
        options.steps = Some(vec![1]);

        let outcome = ClusterArguments::default().simulation().run_seed(seed, &options);
        assert!(outcome.broken.is_none(), "{outcome}");
        assert!(outcome.coverage.remedies.contains_key(remedy), "{outcome}");
    }

    #[test]
    fn health_of_a_survivor_names_the_recovery() {
        // Two of three nodes lose their disks.
        assert_lost_disks_need("quorum_lost: Recover", 60);
    }

    #[test]
    #[ignore = "slow"]
    fn hosts_without_a_main_group_are_recovered() {
        // Two of three such hosts lose their disks.
        assert_lost_disks_need("quorum_lost: Recover", 61);
    }

    #[test]
    #[ignore = "slow"]
    fn call_that_a_diverged_replica_refuses_keeps_its_deadline_at_the_next() {
        let arguments = ClusterArguments::default();
        let outcome = arguments.simulation().run_seed(28, &arguments.options());
        assert!(outcome.broken.is_none(), "{outcome}");
    }

    #[test]
    #[ignore = "long: a pinned seed of the cluster simulator"]
    fn host_that_loses_its_directory_while_a_group_moves_to_it_is_decommissioned() {
        // These kinds would change the steps that the seed draws.
        let without = vec![Action::NextRelease, Action::BadLookups, Action::SlowWork];
        let arguments = ClusterArguments { without, ..ClusterArguments::default() };

        let outcome = arguments.simulation().run_seed(150_000_365, &arguments.options());
        assert!(outcome.broken.is_none(), "{outcome}");
        let remedies = &outcome.coverage.remedies;
        assert!(remedies.contains_key("waiting/not_added: Decommission"), "{outcome}");
    }

    #[test]
    fn empty_nodes_join_an_unlisted_survivor_once_they_list_it() {
        // Both nodes behind a shared name lose their disks, and a joiner is left.
        assert_lost_disks_need("waiting/other_settings: ListMembers", 7030);
    }

    /// Runs one step of a default seed, and checks that the journal has a line with all these parts.
    fn assert_step_passes(seed: u64, step: usize, situation: &[&str]) {
        let arguments = ClusterArguments { steps: Some(vec![step]), ..ClusterArguments::default() };

        let outcome = arguments.simulation().run_seed(seed, &arguments.options());
        assert!(outcome.broken.is_none(), "{outcome}");
        let describes = |line: &String| situation.iter().all(|part| line.contains(part));
        assert!(outcome.journal.iter().any(describes), "{outcome}");
    }

    #[test]
    #[ignore = "slow"]
    fn remote_query_that_takes_most_of_its_timeout_runs_once_and_is_answered() {
        assert_step_passes(58, 9, &["a remote client", "a query of 3.", "a timeout of 5s"]);
    }

    #[test]
    #[ignore = "slow"]
    fn nodes_serve_soon_after_a_burst_of_seven_timeouts() {
        assert_step_passes(45, 7, &["219 commands (All) of 14s", "a timeout of 2s"]);
    }

    #[test]
    #[ignore = "slow"]
    fn calls_end_by_their_timeouts_behind_a_long_command_of_an_app() {
        assert_step_passes(11, 7, &["a command of group 1 takes 9."]);
    }

    #[test]
    #[ignore = "slow"]
    fn correct_service_on_tables_runs_all_its_releases() {
        let only = vec![Action::NextRelease, Action::RestoreAsTaken];
        let arguments = ClusterArguments { on_disk: true, only, ..ClusterArguments::default() };
        let outcome = arguments.simulation().run_seed(1, &arguments.options());
        assert!(outcome.broken.is_none(), "{outcome}");

        let releases = outcome.coverage.steps[&Action::NextRelease];
        assert!(releases.completed + releases.interrupted >= 4, "{outcome}");
    }
}
