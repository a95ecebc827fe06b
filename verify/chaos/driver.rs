//! Runs fault episodes under client load, from cluster start to the final reads.
//!
//! Faults are healed between episodes and at the end, however the run ends. A replica failure that
//! no episode explains is a violation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::Rng;

use crate::cluster::Cluster;
use crate::episode::{self, DrawInput, Episode, Step};
use crate::fault::Fault;
use crate::history::Operation;
use crate::load::{self, Load, Shared};
use crate::say;

/// The interval for checking the clock, the processes and the interrupt flag.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time allowed for the replicas to start serving, and to converge at the end.
const SETTLE: Duration = Duration::from_secs(60);
/// The longest pause between two requests of a client.
const PACE: Duration = Duration::from_millis(20);
/// A run with fewer successful operations during faults is inconclusive.
pub(crate) const SUCCEEDED_LEAST: u64 = 1_000;
/// The factor by which a slow machine may extend the run to reach that count.
const LONGEST: u32 = 5;
/// The range of the fault-free time between episodes, in milliseconds.
const CALM_MS: (u64, u64) = (200, 1_200);

/// A completed episode.
#[derive(Clone, Debug)]
pub(crate) struct EpisodeRecord {
    pub(crate) faults: Vec<Fault>,
    /// Nanoseconds since the run began.
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// The results of a run.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub(crate) episodes: Vec<EpisodeRecord>,
    pub(crate) history: Vec<Operation>,
    pub(crate) succeeded_stressed: u64,
    /// Replica failures, and failures to converge.
    pub(crate) violations: Vec<String>,
    /// The number of replica exits that an injected fault explains.
    pub(crate) expected_exits: u64,
    pub(crate) kills: u64,
    pub(crate) pauses: u64,
    pub(crate) leader_pauses: u64,
    /// The number of episodes that ended with a replica reporting a full disk.
    pub(crate) full_disks: u64,
    /// The final applied slot and state hash.
    pub(crate) agreement: Option<String>,
    /// When the last fault was healed, in nanoseconds since the run began.
    pub(crate) healed: u64,
}

#[derive(Debug)]
pub(crate) struct RunConfig<'run> {
    pub(crate) menu: &'run [Fault],
    pub(crate) duration: Duration,
    pub(crate) seed: u64,
    /// Set by SIGINT or SIGTERM.
    pub(crate) interrupted: &'run AtomicBool,
}

/// Starts the replicas and runs the test. An error means that the run itself could not proceed.
pub(crate) fn run(cluster: &mut Cluster, config: &RunConfig<'_>) -> Result<Run, String> {
    let nodes = cluster.clients().len();
    (0..nodes).try_for_each(|node| cluster.start(node, None))?;
    cluster.wait_until_equal(SETTLE)?;
    let load = Load::start(cluster.clients(), config.seed, PACE);
    let mut driver = Driver { cluster, config, shared: &load.shared, run: Run::default() };
    let result = driver.drive();
    let mut run = driver.run;
    if result.is_ok() && !config.interrupted.load(Ordering::Relaxed) {
        wait_for_service(&load.shared, &mut run);
    }
    run.healed = load.shared.now();
    let (shared, history) = load.stop();
    run.history = history;
    run.succeeded_stressed = shared.succeeded_stressed.load(Ordering::Relaxed);
    result?;
    if !config.interrupted.load(Ordering::Relaxed) {
        settle(cluster, &shared, &mut run);
    }
    run.violations.extend(cluster.panics());
    Ok(run)
}

/// Waits until clients are served again.
fn wait_for_service(shared: &Shared, run: &mut Run) {
    let goal = shared.succeeded.load(Ordering::Relaxed) + 50;
    let start = Instant::now();
    while shared.succeeded.load(Ordering::Relaxed) < goal {
        if start.elapsed() > SETTLE {
            run.violations.push(format!("no service {SETTLE:?} after the last fault"));
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for the replicas to converge, then reads every key at every replica.
fn settle(cluster: &mut Cluster, shared: &Shared, run: &mut Run) {
    let mut keys: Vec<_> = run.history.iter().map(|operation| operation.key.clone()).collect();
    keys.sort_unstable();
    keys.dedup();
    let agreed = cluster.wait_until_equal(SETTLE);
    let read = agreed.and_then(|_| load::read_finally(shared, &keys)).and_then(|readings| {
        run.history.extend(readings);
        cluster.wait_until_equal(SETTLE)
    });
    match read {
        Ok(agreement) => run.agreement = Some(agreement),
        Err(error) => run.violations.push(error),
    }
    run.violations.extend(cluster.ends().into_iter().map(|end| end.text));
}

struct Driver<'run> {
    cluster: &'run mut Cluster,
    config: &'run RunConfig<'run>,
    shared: &'run Shared,
    run: Run,
}

impl Driver<'_> {
    fn drive(&mut self) -> Result<(), String> {
        let start = Instant::now();
        let mut rng = Rng::new(self.config.seed, 0);
        let mut calm = Duration::from_secs(1);
        let mut result = Ok(());
        while self.wait_until(Instant::now() + calm) && !self.is_over(start.elapsed()) {
            let leader = self.cluster.leader();
            let nodes = self.cluster.clients().len();
            let input = DrawInput { menu: self.config.menu, nodes, leader };
            let episode = episode::draw(&input, &mut rng);
            result = self.run_episode(&episode, leader);
            if result.is_err() {
                break;
            }
            calm = Duration::from_millis(rng.within(CALM_MS.0, CALM_MS.1));
        }
        // Heal even if an episode failed.
        result.and(self.heal())
    }

    /// Returns whether the run has met its goals or reached its time limit.
    fn is_over(&self, elapsed: Duration) -> bool {
        let duration = self.config.duration;
        let succeeded = self.shared.succeeded_stressed.load(Ordering::Relaxed);
        elapsed >= duration && (succeeded >= SUCCEEDED_LEAST || elapsed >= duration * LONGEST)
    }

    fn run_episode(&mut self, episode: &Episode, leader: Option<usize>) -> Result<(), String> {
        let begun = Instant::now();
        let start = self.shared.now();
        let before = self.shared.succeeded.load(Ordering::Relaxed);
        self.shared.stressed.store(true, Ordering::Relaxed);
        for (at, step) in &episode.steps {
            if !self.wait_until(begun + *at) {
                break;
            }
            self.take(step)?;
        }
        self.wait_until(begun + episode.length);
        if episode.faults.contains(&Fault::DiskFull) && self.cluster.says_full() {
            self.run.full_disks += 1;
        }
        self.shared.stressed.store(false, Ordering::Relaxed);
        self.shared.bulky.store(false, Ordering::Relaxed);
        let end = self.shared.now();
        self.heal()?;
        let names: Vec<_> = episode.faults.iter().map(|fault| fault.name()).collect();
        let after = self.shared.succeeded.load(Ordering::Relaxed);
        say(format_args!(
            "{:7.1} s  {:4.1} s  leader {}  {:5} ok  {}",
            Duration::from_nanos(start).as_secs_f64(),
            Duration::from_nanos(end - start).as_secs_f64(),
            leader.map_or("-".into(), |leader| (leader + 1).to_string()),
            after - before,
            names.join(" + ")
        ));
        self.run.episodes.push(EpisodeRecord { faults: episode.faults.clone(), start, end });
        Ok(())
    }

    fn heal(&mut self) -> Result<(), String> {
        self.check_exits();
        self.cluster.heal()
    }

    fn take(&mut self, step: &Step) -> Result<(), String> {
        let cluster = &mut *self.cluster;
        match step {
            Step::Cut(edges) => {
                for edge in edges {
                    cluster.proxy.change(*edge, |rule| rule.cut = true);
                }
            }
            Step::Restore(edges) => {
                for edge in edges {
                    cluster.proxy.change(*edge, |rule| rule.cut = false);
                }
            }
            Step::Worsen(edges, worse) => {
                for edge in edges {
                    cluster.proxy.change(*edge, |rule| *rule = rule.and(*worse));
                }
            }
            Step::Kill(nodes) => {
                self.run.kills += nodes.len() as u64;
                for node in nodes {
                    cluster.kill(*node);
                }
            }
            Step::Start(node, injection) => cluster.start(*node, injection.clone())?,
            Step::Pause(node) => {
                self.run.pauses += 1;
                self.run.leader_pauses += u64::from(cluster.leader() == Some(*node));
                cluster.pause(*node)?;
            }
            Step::Resume(node) => cluster.resume(*node)?,
            Step::Fill => {
                self.shared.bulky.store(true, Ordering::Relaxed);
                cluster.fill()?;
            }
        }
        Ok(())
    }

    /// Waits until `moment` while watching for replica exits. Returns `false` if interrupted.
    fn wait_until(&mut self, moment: Instant) -> bool {
        loop {
            self.check_exits();
            if self.config.interrupted.load(Ordering::Relaxed) {
                return false;
            }
            let left = moment.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    fn check_exits(&mut self) {
        for end in self.cluster.ends() {
            if end.expected {
                self.run.expected_exits += 1;
            } else {
                say(format_args!("{}", end.text));
                self.run.violations.push(end.text);
            }
        }
    }
}
