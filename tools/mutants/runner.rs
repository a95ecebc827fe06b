//! Where layers are built and run.
//!
//! Owns: [`Workshop`]. Invariants: what does not build is caught by nothing but [`Layer::Compile`];
//! a program that was killed for its time has caught something only if a test had failed by then.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use crate::layer::{Layer, Seen, Tests, Work};
use crate::process::{self, Ended};
use crate::weave::VARIABLE;
use crate::words::{executables, failed_tests, failure, first_error, is_finding, killer};

/// No build and no layer takes longer, unless it hangs.
const BUILD_LIMIT: Duration = Duration::from_secs(900);
const RUN_LIMIT: Duration = Duration::from_secs(240);
/// What takes a second when all is well, and is run a thousand times.
const BRIEF_LIMIT: Duration = Duration::from_secs(20);
/// A mutant may ask for memory without end. In kibibytes.
const MEMORY_MAX: u64 = 8 << 20;
/// A machine that others use too runs at least so many seeds a second.
const SEEDS_PER_SECOND: u64 = 25;

/// Of no more than so many, none needs enough seeds to pay for an optimised build: it takes three times as long.
const FEW: usize = 4;

/// The packages whose tests wait for sockets and threads, within bounds on real time.
const ON_REAL_TIME: [&str; 2] = ["multi-paxos", "paxos-transport-quic"];
/// So many tests may fail and pass when they are run again.
const AGAIN_MAX: usize = 3;

/// So many characters of what a check says are enough.
const WORDS_MAX: usize = 160;

#[derive(Clone)]
pub(crate) struct Workshop {
    tree: PathBuf,
    target: PathBuf,
    /// Whether a layer runs for so few mutants that optimising what it runs takes longer than it saves.
    is_hasty: bool,
    /// Keeps the output and temporary files of parallel workers apart.
    worker: usize,
}

/// How a layer is run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Run<'a> {
    /// At most so many.
    pub(crate) seeds: u64,
    /// The test, or `seed N`, that caught this mutant before. It runs first.
    pub(crate) known: Option<&'a str>,
    /// Which mutant of those that were built together; none by default.
    pub(crate) number: Option<usize>,
    /// Without the tests that take seconds.
    pub(crate) is_brief: bool,
}

/// The programs of a layer, each with the names of the layer's tests in it.
pub(crate) struct Built(Vec<(PathBuf, Vec<String>)>);

impl Built {
    /// The programs and full names of the test `known`. If its module was moved or renamed, the
    /// function name is enough.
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

/// A program, and how it runs.
#[derive(Clone)]
struct Program<'a> {
    path: &'a Path,
    dir: PathBuf,
    seeds: u64,
    number: Option<usize>,
    start: Instant,
    limit: Duration,
}

impl Workshop {
    /// For so many mutants.
    pub(crate) fn new(tree: &Path, target: &Path, mutants: usize) -> Self {
        Self {
            tree: tree.to_owned(),
            target: target.to_owned(),
            is_hasty: mutants <= FEW,
            worker: 0,
        }
    }

    pub(crate) fn for_worker(&self, worker: usize) -> Self {
        Self { worker, ..self.clone() }
    }

    /// Builds what a layer runs; or says what cargo said.
    pub(crate) fn build(&self, layer: Layer) -> Result<Built, String> {
        match layer.work(0) {
            Work::Compiler => Ok(Built(Vec::new())),
            Work::Example { package, name, release, .. } => {
                let mut words = vec!["build", "--locked", "-p", package, "--example", name];
                words.extend(release.then_some("--release"));
                self.succeed(&words)?;
                let folder = if release { "release" } else { "debug" };
                Ok(Built(vec![(self.target.join(folder).join("examples").join(name), Vec::new())]))
            }
            Work::Tests(tests) => {
                let mut words = vec!["test", "--locked", "--no-run", "-p", tests.package];
                words.extend(tests.which);
                let programs = executables(&self.succeed(&words)?);
                if programs.is_empty() {
                    return Err("error: cargo named no test program".to_owned());
                }
                let listed = programs.into_iter().map(|path| self.list(path, &tests));
                Ok(Built(listed.collect::<Result<_, _>>()?))
            }
        }
    }

    fn list(&self, program: PathBuf, tests: &Tests) -> Result<(PathBuf, Vec<String>), String> {
        let mut command = Command::new(&program);
        command.current_dir(&self.tree).arg("--list").args(tests.filter());
        let listed = process::run(&mut command, &self.said(), BRIEF_LIMIT, |_| false)?;
        let names = listed.said.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok((program, names.map(str::to_owned).collect()))
    }

    fn succeed(&self, words: &[&str]) -> Result<String, String> {
        let ended = self.cargo(words)?;
        match ended.success {
            Some(true) => Ok(ended.said),
            Some(false) => Err(ended.said),
            None => Err(format!("error: no end within {BUILD_LIMIT:?}")),
        }
    }

    fn cargo(&self, words: &[&str]) -> Result<Ended, String> {
        fs::create_dir_all(&self.target).map_err(|error| format!("error: {error}"))?;
        // The one that runs this, or else the one that a shell finds, which knows the toolchain.
        let program = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut cargo = Command::new(program);
        cargo
            .args(words)
            .current_dir(&self.tree)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_TERM_COLOR", "never")
            // Nobody debugs a mutant, and builds are what a run costs.
            .env("CARGO_PROFILE_DEV_DEBUG", "0");
        if self.is_hasty {
            cargo.args(["--config", "profile.dev.package.paxos-core.opt-level=0"]);
        }
        process::run(&mut cargo, &self.said(), BUILD_LIMIT, |_| false)
    }

    /// Builds a layer and runs it.
    pub(crate) fn build_and_run(&self, layer: Layer, run: &Run<'_>) -> Seen {
        match self.build(layer) {
            Ok(built) => self.run(layer, &built, run),
            Err(said) => Seen::DoesNotBuild(first_error(&said)),
        }
    }

    pub(crate) fn run(&self, layer: Layer, built: &Built, run: &Run<'_>) -> Seen {
        let start = Instant::now();
        let program = |path, dir, seeds| {
            let long = RUN_LIMIT + Duration::from_secs(seeds / SEEDS_PER_SECOND);
            let limit = if run.is_brief { BRIEF_LIMIT } else { long };
            Program { path, dir, seeds, number: run.number, start, limit }
        };
        match layer.work(run.seeds) {
            Work::Compiler => self.compile(),
            Work::Example { words, .. } => {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                let program = program(&built.0[0].0, self.tree.clone(), 0);
                if let Some(seed) = run.known.and_then(|known| known.strip_prefix("seed ")) {
                    // The last `--seeds` counts.
                    let one = [&words[..], &["--first-seed", seed, "--seeds", "1"]].concat();
                    if let seen @ Seen::Caught { .. } = self.execute(&program, &one) {
                        return seen;
                    }
                }
                self.execute(&program, &words)
            }
            Work::Tests(tests) => {
                let root = tests.package == "multi-paxos";
                let dir = if root { self.tree.clone() } else { self.tree.join(tests.package) };
                let programs =
                    built.0.iter().map(|(path, _)| program(path, dir.clone(), tests.seeds));
                let known = run.known.map(|known| built.find(known)).unwrap_or_default();
                self.tests(&tests, &programs.collect::<Vec<_>>(), &known, run.is_brief)
            }
        }
    }

    fn compile(&self) -> Seen {
        let start = Instant::now();
        let seconds = || start.elapsed().as_secs_f64();
        if let Err(said) = self.succeed(&["check", "--locked", "-p", "multi-paxos", "--lib"]) {
            return Seen::Caught { words: first_error(&said), killer: None, seconds: seconds() };
        }
        match self.cargo(&["test", "--locked", "-p", "paxos-core", "--doc"]) {
            Ok(ended) => judge(&ended, seconds()),
            Err(why) => Seen::DoesNotBuild(why),
        }
    }

    fn tests(
        &self,
        tests: &Tests,
        programs: &[Program<'_>],
        known: &[(usize, &str)],
        is_brief: bool,
    ) -> Seen {
        let in_earnest = ON_REAL_TIME.contains(&tests.package);
        let start = Instant::now();
        for (program, name) in known {
            let seen = if in_earnest {
                self.execute_alone(&programs[*program], name)
            } else {
                self.execute(&programs[*program], &[name, "--exact"])
            };
            if !matches!(seen, Seen::Survived { .. }) {
                return seen;
            }
        }
        for words in tests.passes(is_brief) {
            for program in programs {
                let seen = if in_earnest {
                    self.execute_in_earnest(program)
                } else {
                    self.execute(program, &words)
                };
                if !matches!(seen, Seen::Survived { .. }) {
                    return seen;
                }
            }
        }
        Seen::Survived { seconds: start.elapsed().as_secs_f64() }
    }

    /// Runs all tests of a program that wait for threads and sockets. A machine that is too busy for
    /// a test's bound on real time has caught nothing: one that fails counts if it fails alone too,
    /// and that all together take too long counts for nothing.
    fn execute_in_earnest(&self, program: &Program<'_>) -> Seen {
        let mut passed: Vec<String> = Vec::new();
        while passed.len() <= AGAIN_MAX {
            let mut words = vec!["--exact"];
            words.extend(passed.iter().flat_map(|name| ["--skip", name]));
            let seen = self.execute(program, &words);
            let said = fs::read_to_string(self.said()).unwrap_or_default();
            let Some(name) = failed_tests(&said).first().map(ToString::to_string) else {
                let Seen::Endless { seconds } = seen else { return seen };
                return Seen::Survived { seconds };
            };
            let again = self.execute_alone(program, &name);
            if !matches!(again, Seen::Survived { .. }) {
                return again;
            }
            passed.push(name);
        }
        Seen::Survived { seconds: program.start.elapsed().as_secs_f64() }
    }

    /// Runs one test. It counts as failed if it passes without the mutant, here and now.
    fn execute_alone(&self, program: &Program<'_>, name: &str) -> Seen {
        let words = [name, "--exact"];
        let seen = self.execute(program, &words);
        if program.number.is_some() && !matches!(seen, Seen::Survived { .. }) {
            let control = self.execute(&Program { number: None, ..program.clone() }, &words);
            if !matches!(control, Seen::Survived { .. }) {
                return Seen::Survived { seconds: program.start.elapsed().as_secs_f64() };
            }
        }
        seen
    }

    fn said(&self) -> PathBuf {
        self.target.join(format!("output-{}.txt", self.worker))
    }

    fn execute(&self, program: &Program<'_>, words: &[&str]) -> Seen {
        // Whoever is killed leaves files behind.
        let files = self.target.join(format!("tmp{}", self.worker));
        let emptied = if files.exists() { fs::remove_dir_all(&files) } else { Ok(()) };
        if let Err(error) = emptied.and_then(|()| fs::create_dir_all(&files)) {
            return Seen::DoesNotBuild(format!("{}: {error}", files.display()));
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
            .env_remove("SEEDS");
        // Tests beside the layers of seeds run as many as they do by themselves.
        if program.seeds > 0 {
            command.env("SEEDS", program.seeds.to_string());
        }
        match process::run(&mut command, &self.said(), program.limit, is_finding) {
            Ok(ended) => judge(&ended, program.start.elapsed().as_secs_f64()),
            Err(why) => Seen::DoesNotBuild(why),
        }
    }
}

fn judge(ended: &Ended, seconds: f64) -> Seen {
    let words = failure(&ended.said);
    match (ended.success, words) {
        (Some(true), _) => Seen::Survived { seconds },
        (_, Some(words)) => {
            let words = words.chars().take(WORDS_MAX).collect();
            Seen::Caught { words, killer: killer(&ended.said), seconds }
        }
        (Some(false), None) => {
            // Whatever failed has no words of a check; what a run never showed is no mistake seen.
            let last = ended.said.lines().last().unwrap_or("it said nothing");
            Seen::DoesNotBuild(format!("failed without a finding: {last}"))
        }
        (None, None) => Seen::Endless { seconds },
    }
}
