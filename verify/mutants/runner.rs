//! Builds and runs test layers in the scratch copy.
//!
//! # Invariants
//!
//! - A build failure counts as a catch only in [`Layer::Compile`].
//! - A program that times out counts as a catch only if a test had already failed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use crate::layer::{Layer, Tests, Verdict, Work};
use crate::output::{executables, failed_tests, failure, first_error, is_finding, killer};
use crate::process::{self, Ended};
use crate::schemata::VARIABLE;

/// Timeouts, which only a hung build or layer reaches.
const BUILD_LIMIT: Duration = Duration::from_mins(45);
const RUN_LIMIT: Duration = Duration::from_secs(240);
/// The timeout for listing a program's tests.
const LIST_LIMIT: Duration = Duration::from_secs(20);
/// The address-space limit in KiB, since a mutant may allocate endlessly.
const MEMORY_MAX: u64 = 8 << 20;
/// The lowest expected seed rate on a shared machine.
const SEEDS_PER_SECOND: u64 = 25;

/// With this many mutants or fewer, an optimised build, which takes three times as long, does not
/// pay off.
const FEW: usize = 4;

/// The packages whose tests have wall-clock timeouts.
const ON_REAL_TIME: [&str; 3] = ["multi-paxos", "paxosctl", "paxos-transport-quic"];
/// The number of flaky failures tolerated per run.
const AGAIN_MAX: usize = 3;

/// The number of characters kept from a failure message.
const MESSAGE_MAX: usize = 160;

#[derive(Clone)]
pub(crate) struct Runner {
    tree: PathBuf,
    target: PathBuf,
    /// Whether to skip optimisation because there are few mutants.
    skips_optimisation: bool,
    /// Whether all layers but the models' come from one build of the workspace. Otherwise each
    /// package is built with its own features, which is less work for a few layers.
    builds_workspace: bool,
    /// Keeps the output and temporary files of parallel workers apart.
    worker: usize,
}

/// The parameters of one layer run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Run<'a> {
    /// The maximum number of seeds.
    pub(crate) seeds: u64,
    /// The test, or `seed N`, that caught this mutant before. It runs first.
    pub(crate) known: Option<&'a str>,
    /// The mutant to activate in the shared build, if any.
    pub(crate) number: Option<usize>,
}

impl Run<'_> {
    /// Returns the seed that caught this mutant before, if a seed did.
    fn known_seed(&self) -> Option<&str> {
        self.known?.strip_prefix("seed ")
    }
}

/// The programs of a layer, each with the names of the layer's tests in it.
pub(crate) struct Built(Vec<(PathBuf, Vec<String>)>);

impl Built {
    /// Returns the programs and full names of the test `known`. If its module was moved or renamed,
    /// the function name is enough.
    fn find(&self, known: &str) -> Vec<(usize, &str)> {
        let mut found = Vec::new();
        for (program, (_, tests)) in self.0.iter().enumerate() {
            let same = |test: &&String| test.rsplit("::").next() == known.rsplit("::").next();
            found.extend(tests.iter().filter(same).map(|test| (program, test.as_str())));
        }
        found.sort_by_key(|(_, test)| *test != known);
        found
    }
}

/// A program and its run parameters.
#[derive(Clone)]
struct Program<'a> {
    path: &'a Path,
    dir: PathBuf,
    seeds: u64,
    first_seed: Option<&'a str>,
    number: Option<usize>,
    start: Instant,
    limit: Duration,
}

impl Runner {
    /// Creates a runner for a run of `mutants` mutants.
    pub(crate) fn new(tree: &Path, target: &Path, mutants: usize, builds_workspace: bool) -> Self {
        Self {
            tree: tree.to_owned(),
            target: target.to_owned(),
            skips_optimisation: mutants <= FEW,
            builds_workspace,
            worker: 0,
        }
    }

    pub(crate) fn for_worker(&self, worker: usize) -> Self {
        Self { worker, ..self.clone() }
    }

    /// Builds a layer's programs. The error is cargo's output.
    pub(crate) fn build(&self, layer: Layer) -> Result<Built, String> {
        match layer.work(0) {
            Work::Compiler => Ok(Built(Vec::new())),
            Work::Example { package, name, release, .. } => {
                // The model checker needs only the core, so its release build is short.
                let release = release && !(self.builds_workspace && package == "multi-paxos");
                let mut words = vec!["build", "--locked", "--example", name];
                if release {
                    words.extend(["--release", "-p", package]);
                } else {
                    words.extend(["--profile", "test"]);
                    words.extend(self.selection(&[package]));
                }
                self.succeed(&words)?;
                let folder = if release { "release" } else { "debug" };
                Ok(Built(vec![(self.target.join(folder).join("examples").join(name), Vec::new())]))
            }
            Work::Tests(tests) => {
                let packages = match tests.package {
                    "paxos-core" => vec![tests.package, "paxos-core-tests"],
                    "paxos-storage" => vec![tests.package, "paxos-storage-tests"],
                    package => vec![package],
                };
                let mut words = vec!["test", "--locked", "--no-run"];
                words.extend(self.selection(&packages));
                words.extend(tests.which);

                // Cargo builds each program in `<package>/<hash>/out`.
                let mut programs = executables(&self.succeed(&words)?);
                programs.retain(|path| {
                    let dir = path.ancestors().nth(3);
                    dir.is_some_and(|dir| packages.iter().any(|package| dir.ends_with(package)))
                });
                if programs.is_empty() {
                    return Err("error: cargo named no test program".to_owned());
                }
                let listed = programs.into_iter().map(|path| self.list(path, &tests));
                Ok(Built(listed.collect::<Result<_, _>>()?))
            }
        }
    }

    /// Returns cargo's arguments for a build that includes `packages`.
    fn selection(&self, packages: &[&'static str]) -> Vec<&'static str> {
        if self.builds_workspace {
            return vec!["--workspace"];
        }
        packages.iter().flat_map(|package| ["-p", package]).collect()
    }

    fn list(&self, program: PathBuf, tests: &Tests) -> Result<(PathBuf, Vec<String>), String> {
        let mut command = Command::new(&program);
        command.current_dir(&self.tree).arg("--list").args(tests.filter());
        let listed = process::run(&mut command, &self.output(), LIST_LIMIT, |_| false)?;
        let names = listed.output.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok((program, names.map(str::to_owned).collect()))
    }

    fn succeed(&self, words: &[&str]) -> Result<String, String> {
        let ended = self.cargo(words)?;
        match ended.success {
            Some(true) => Ok(ended.output),
            Some(false) => Err(ended.output),
            None => Err(format!("error: the build timed out after {BUILD_LIMIT:?}")),
        }
    }

    fn cargo(&self, words: &[&str]) -> Result<Ended, String> {
        fs::create_dir_all(&self.target).map_err(|error| format!("error: {error}"))?;
        // Use the cargo that started this program, or else the one in `PATH`.
        let program = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut cargo = Command::new(program);
        cargo
            .args(words)
            .current_dir(&self.tree)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_TERM_COLOR", "never");
        // Build time dominates a run, and small units let rustc reuse most of the last build.
        for package in ["paxos-core", "paxos-storage"] {
            cargo.args(["--config", &format!("profile.test.package.{package}.codegen-units=256")]);
        }
        if self.skips_optimisation {
            cargo.args(["--config", "profile.test.package.paxos-core.opt-level=0"]);
        }
        process::run(&mut cargo, &self.output(), BUILD_LIMIT, |_| false)
    }

    /// Builds a layer and runs it.
    pub(crate) fn build_and_run(&self, layer: Layer, run: &Run<'_>) -> Verdict {
        match self.build(layer) {
            Ok(built) => self.run(layer, &built, run),
            Err(output) => Verdict::DoesNotBuild(first_error(&output)),
        }
    }

    pub(crate) fn run(&self, layer: Layer, built: &Built, run: &Run<'_>) -> Verdict {
        let start = Instant::now();
        let program = |path, dir, seeds| {
            let limit = RUN_LIMIT + Duration::from_secs(seeds / SEEDS_PER_SECOND);
            Program { path, dir, seeds, first_seed: None, number: run.number, start, limit }
        };
        match layer.work(run.seeds) {
            Work::Compiler => self.compile(),
            Work::Example { words, .. } => {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                let program = program(&built.0[0].0, self.tree.clone(), 0);
                if let Some(seed) = run.known_seed() {
                    // The last `--seeds` counts.
                    let one = [&words[..], &["--first-seed", seed, "--seeds", "1"]].concat();
                    if let seen @ Verdict::Caught { .. } = self.execute(&program, &one) {
                        return seen;
                    }
                }
                self.execute(&program, &words)
            }
            Work::Tests(tests) => {
                let dir = match tests.package {
                    "multi-paxos" | "audit-model" | "paxos-model-restores" => self.tree.clone(),
                    "shard-store" => self.tree.join("servers/shard-store"),
                    package => self.tree.join(package),
                };
                let programs =
                    built.0.iter().map(|(path, _)| program(path, dir.clone(), tests.seeds));
                let programs: Vec<_> = programs.collect();
                if let Some(seed) = run.known_seed().filter(|_| !tests.seeded.is_empty()) {
                    let one = Program { seeds: 1, first_seed: Some(seed), ..programs[0].clone() };
                    if let seen @ Verdict::Caught { .. } = self.execute(&one, &tests.seeded_pass())
                    {
                        return seen;
                    }
                }
                let known = run.known.map_or_default(|known| built.find(known));
                self.tests(&tests, &programs, &known)
            }
        }
    }

    fn compile(&self) -> Verdict {
        let start = Instant::now();
        let seconds = || start.elapsed().as_secs_f64();
        if let Err(output) = self.succeed(&["check", "--locked", "-p", "multi-paxos", "--lib"]) {
            return Verdict::Caught {
                words: first_error(&output),
                killer: None,
                seconds: seconds(),
            };
        }
        match self.cargo(&["test", "--locked", "-p", "paxos-core", "--doc"]) {
            Ok(ended) => judge(&ended, seconds()),
            Err(why) => Verdict::DoesNotBuild(why),
        }
    }

    fn tests(&self, tests: &Tests, programs: &[Program<'_>], known: &[(usize, &str)]) -> Verdict {
        let is_timed = ON_REAL_TIME.contains(&tests.package);
        let start = Instant::now();
        for (program, name) in known {
            let seen = if is_timed {
                self.execute_alone(&programs[*program], name)
            } else {
                self.execute(&programs[*program], &[name, "--exact", "--include-ignored"])
            };
            if !matches!(seen, Verdict::Survived { .. }) {
                return seen;
            }
        }
        for words in tests.passes() {
            for program in programs {
                let seen = if is_timed {
                    self.execute_timed(program)
                } else {
                    self.execute(program, &words)
                };
                if !matches!(seen, Verdict::Survived { .. }) {
                    return seen;
                }
            }
        }
        Verdict::Survived { seconds: start.elapsed().as_secs_f64() }
    }

    /// Runs tests that have wall-clock timeouts, which a busy machine can trip. A failure counts
    /// only if the test also fails alone, and a timeout of the whole program does not count.
    fn execute_timed(&self, program: &Program<'_>) -> Verdict {
        let mut passed: Vec<String> = Vec::new();
        while passed.len() <= AGAIN_MAX {
            let mut words = vec!["--exact"];
            words.extend(passed.iter().flat_map(|name| ["--skip", name]));
            let seen = self.execute(program, &words);
            let output = fs::read_to_string(self.output()).unwrap_or_default();
            let Some(name) = failed_tests(&output).first().map(ToString::to_string) else {
                let Verdict::TimedOut { seconds } = seen else { return seen };
                return Verdict::Survived { seconds };
            };
            let again = self.execute_alone(program, &name);
            if !matches!(again, Verdict::Survived { .. }) {
                return again;
            }
            passed.push(name);
        }
        Verdict::Survived { seconds: program.start.elapsed().as_secs_f64() }
    }

    /// Runs one test. A failure counts only if the test then passes without the mutant.
    fn execute_alone(&self, program: &Program<'_>, name: &str) -> Verdict {
        let words = [name, "--exact", "--include-ignored"];
        let seen = self.execute(program, &words);
        if program.number.is_some() && !matches!(seen, Verdict::Survived { .. }) {
            let control = self.execute(&Program { number: None, ..program.clone() }, &words);
            if !matches!(control, Verdict::Survived { .. }) {
                return Verdict::Survived { seconds: program.start.elapsed().as_secs_f64() };
            }
        }
        seen
    }

    fn output(&self) -> PathBuf {
        self.target.join(format!("output-{}.txt", self.worker))
    }

    fn execute(&self, program: &Program<'_>, words: &[&str]) -> Verdict {
        // A killed process leaves temporary files behind.
        let files = self.target.join(format!("tmp{}", self.worker));
        let emptied = if files.exists() { fs::remove_dir_all(&files) } else { Ok(()) };
        if let Err(error) = emptied.and_then(|()| fs::create_dir_all(&files)) {
            return Verdict::DoesNotBuild(format!("{}: {error}", files.display()));
        }
        let bounded = format!("ulimit -v {MEMORY_MAX}; exec \"$0\" \"$@\"");
        let mut command = Command::new("sh");
        command
            .args(["-c", &bounded])
            .arg(program.path)
            .args(words)
            .current_dir(&program.dir)
            .env("TMPDIR", &files)
            .env("CARGO_MANIFEST_DIR", &program.dir)
            .env(VARIABLE, program.number.map_or_else(String::new, |number| number.to_string()))
            .env("FIRST_SEED", program.first_seed.unwrap_or("0"))
            .env_remove("SEEDS");
        // Other layers use the tests' default seed counts.
        if program.seeds > 0 {
            command.env("SEEDS", program.seeds.to_string());
        }
        match process::run(&mut command, &self.output(), program.limit, is_finding) {
            Ok(ended) => judge(&ended, program.start.elapsed().as_secs_f64()),
            Err(why) => Verdict::DoesNotBuild(why),
        }
    }
}

fn judge(ended: &Ended, seconds: f64) -> Verdict {
    let words = failure(&ended.output);
    match (ended.success, words) {
        (Some(true), _) => Verdict::Survived { seconds },
        (_, Some(words)) => {
            let words = words.chars().take(MESSAGE_MAX).collect();
            Verdict::Caught { words, killer: killer(&ended.output), seconds }
        }
        (Some(false), None) => {
            // No check failed. A coverage failure, for example, does not count as a catch.
            let last = ended.output.lines().last().unwrap_or("no output");
            Verdict::DoesNotBuild(format!("exited with an error, but no check failed: {last}"))
        }
        (None, None) => Verdict::TimedOut { seconds },
    }
}
