//! Generates episodes: random combinations of faults, as timed steps.
//!
//! # Invariants
//!
//! - An episode has at most one fault per class, except for link quality.
//! - Every process pause lasts between 0.1 and 10 s.
//! - The driver heals all faults when the episode ends.

use std::time::Duration;

use testkit::Rng;
use testkit::proxy::{Edge, Rule, edges};

use crate::cluster::Injection;
use crate::fault::{Class, Fault};
use crate::shape::{Shape, cuts};

/// The range of a process pause, in milliseconds.
const PAUSE_MS: (u64, u64) = (100, 10_000);
/// The range of an episode's minimum length, in milliseconds.
const LENGTH_MS: (u64, u64) = (2_000, 7_000);

/// One action of an episode.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    Cut(Vec<Edge>),
    Restore(Vec<Edge>),
    /// Adds packet faults to these links.
    Worsen(Vec<Edge>, Rule),
    Kill(Vec<usize>),
    Start(usize, Option<Injection>),
    Pause(usize),
    Resume(usize),
    /// Fills the small file system.
    Fill,
}

/// A set of overlapping faults.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Episode {
    pub(crate) faults: Vec<Fault>,
    /// Sorted by offset from the start of the episode.
    pub(crate) steps: Vec<(Duration, Step)>,
    pub(crate) length: Duration,
}

/// The inputs for drawing an episode.
#[derive(Clone, Debug)]
pub(crate) struct DrawInput<'run> {
    /// The faults to choose from. Never empty.
    pub(crate) menu: &'run [Fault],
    pub(crate) nodes: usize,
    pub(crate) leader: Option<usize>,
}

/// Draws an episode.
pub(crate) fn draw(input: &DrawInput<'_>, rng: &mut Rng) -> Episode {
    let classes = match rng.below(20) {
        0..=10 => 1,
        11..=16 => 2,
        _ => 3,
    };
    let mut faults: Vec<Fault> = Vec::new();
    for _ in 0..classes {
        let fault = rng.pick(input.menu);
        let together = |other: &Fault| {
            other.class() != fault.class() || (*other != fault && fault.class() == Class::Quality)
        };
        if faults.iter().all(together) {
            faults.push(fault);
        }
    }
    let mut length = rng.within(LENGTH_MS.0, LENGTH_MS.1);
    let mut steps = Vec::new();
    for fault in &faults {
        let mut planner = Planner { input, rng, length, steps: Vec::new() };
        planner.plan(*fault);
        length = length.max(planner.length);
        steps.extend(planner.steps);
    }
    steps.sort_by_key(|(at, _)| *at);
    length = length.max(steps.last().map_or(0, |(at, _)| at + 300));
    Episode {
        faults,
        steps: steps.into_iter().map(|(at, step)| (Duration::from_millis(at), step)).collect(),
        length: Duration::from_millis(length),
    }
}

/// Plans the steps of one fault.
struct Planner<'draw, 'run> {
    input: &'draw DrawInput<'run>,
    rng: &'draw mut Rng,
    length: u64,
    /// Steps with their offsets in milliseconds.
    steps: Vec<(u64, Step)>,
}

impl Planner<'_, '_> {
    fn plan(&mut self, fault: Fault) {
        let focus = self.focus();
        match fault {
            Fault::Kill => self.kill(focus),
            Fault::KillMany => self.kill_many(focus),
            Fault::Pause => self.pause(focus),
            Fault::Partition(shape) => self.partition(shape, focus),
            Fault::Swizzle => self.swizzle(),
            Fault::Loss => {
                let loss = self.rng.within(20, 300);
                self.worsen(focus, Rule { loss, ..Rule::default() });
            }
            Fault::Delay => {
                let delay = Duration::from_millis(self.rng.within(2, 120));
                let jitter = Duration::from_millis(self.rng.within(0, 40));
                self.worsen(focus, Rule { delay, jitter, ..Rule::default() });
            }
            Fault::Duplicate => {
                let duplicate = self.rng.within(50, 500);
                self.worsen(focus, Rule { duplicate, ..Rule::default() });
            }
            Fault::Reorder => {
                let reorder = self.rng.within(50, 400);
                self.worsen(focus, Rule { reorder, ..Rule::default() });
            }
            Fault::SyncError => {
                let when = self.call_number();
                self.inject(focus, format!("fdatasync:error=EIO:when={when}"), true);
            }
            Fault::WriteError => {
                let (error, when) = (self.rng.pick(&["EIO", "ENOSPC"]), self.call_number());
                self.inject(focus, format!("pwrite64:error={error}:when={when}"), true);
            }
            Fault::SyncLie => {
                let when = self.call_number();
                self.inject(focus, format!("fdatasync:retval=0:when={when}+"), false);
            }
            Fault::SyncSlow => {
                let microseconds = 1_000 * self.rng.within(20, 300);
                let rule = format!("fdatasync:delay_enter={microseconds}:when=5+");
                self.inject(focus, rule, false);
            }
            Fault::SyncHang => {
                let microseconds = 1_000 * self.rng.within(2_500, 5_000);
                let when = self.call_number();
                let rule = format!("fdatasync:delay_enter={microseconds}:when={when}");
                self.inject(focus, rule, false);
            }
            Fault::DiskFull => {
                // The replica notices only after using up its spare segments.
                self.length = self.length.max(6_000);
                self.steps.push((0, Step::Fill));
            }
        }
    }

    /// Picks the leader half of the time, and otherwise a random replica.
    fn focus(&mut self) -> usize {
        let anybody = self.rng.below(self.input.nodes as u64) as usize;
        let leads = self.rng.permille(500);
        self.input.leader.filter(|_| leads).unwrap_or(anybody)
    }

    fn kill(&mut self, focus: usize) {
        let (mut at, mut node) = (0, focus);
        while at < self.length {
            self.steps.push((at, Step::Kill(vec![node])));
            let back = at + self.rng.within(50, 2_000);
            self.steps.push((back, Step::Start(node, None)));
            at = back + self.rng.within(500, 2_500);
            node = self.focus();
        }
    }

    fn kill_many(&mut self, focus: usize) {
        let nodes = self.input.nodes;
        let count = if self.rng.permille(500) { nodes } else { nodes / 2 + 1 };
        let all: Vec<_> = (0..nodes).filter(|node| *node != focus).collect();
        let mut victims = vec![focus];
        victims.extend(&self.rng.shuffled(&all)[..count - 1]);
        for node in &victims {
            let back = self.rng.within(50, 1_500);
            self.steps.push((back, Step::Start(*node, None)));
        }
        self.steps.push((0, Step::Kill(victims)));
    }

    fn pause(&mut self, focus: usize) {
        let mut at = 0;
        let mut node = focus;
        while at < self.length {
            // Short pauses are as likely as long ones.
            let most = PAUSE_MS.1.min(PAUSE_MS.0 << self.rng.within(1, 7));
            let pause = self.rng.within(PAUSE_MS.0, most);
            self.steps.push((at, Step::Pause(node)));
            self.steps.push((at + pause, Step::Resume(node)));
            at += if self.rng.permille(300) { pause / 2 } else { pause + 200 };
            node = self.focus();
        }
    }

    fn partition(&mut self, shape: Shape, focus: usize) {
        let links = cuts(shape, self.input.nodes, focus, self.rng);
        self.steps.push((0, Step::Cut(links.clone())));
        if self.rng.permille(300) {
            // Make the partition flap.
            let mut at = self.rng.within(200, 1_500);
            while at + 1_500 < self.length {
                self.steps.push((at, Step::Restore(links.clone())));
                at += self.rng.within(50, 800);
                self.steps.push((at, Step::Cut(links.clone())));
                at += self.rng.within(200, 1_500);
            }
        }
    }

    fn swizzle(&mut self) {
        let nodes = self.input.nodes;
        let everybody: Vec<_> = (0..nodes).collect();
        let count = self.rng.within(1, nodes as u64 - 1) as usize;
        let chosen = self.rng.shuffled(&everybody)[..count].to_vec();
        let of =
            |node: usize| edges(nodes).filter(|edge| edge.0 == node || edge.1 == node).collect();
        let mut at = 0;
        for node in &chosen {
            self.steps.push((at, Step::Cut(of(*node))));
            at += self.rng.within(50, 700);
        }
        at += self.rng.within(200, 2_000);
        for node in self.rng.shuffled(&chosen) {
            self.steps.push((at, Step::Restore(of(node))));
            at += self.rng.within(50, 700);
        }
    }

    /// Degrades all links, or those of one replica.
    fn worsen(&mut self, focus: usize, rule: Rule) {
        let edges = self.some_edges(focus);
        self.steps.push((0, Step::Worsen(edges, rule)));
    }

    fn some_edges(&mut self, focus: usize) -> Vec<Edge> {
        let all = self.rng.permille(600);
        let touches = |edge: &Edge| all || edge.0 == focus || edge.1 == focus;
        edges(self.input.nodes).filter(touches).collect()
    }

    /// Picks which of a thread's system calls fails. The first few precede any reply, so they are
    /// skipped.
    fn call_number(&mut self) -> u64 {
        self.rng.within(5, 600)
    }

    /// Restarts a replica under strace fault injection.
    fn inject(&mut self, focus: usize, rule: String, fatal: bool) {
        self.length = self.length.max(4_000);
        self.steps.push((0, Step::Kill(vec![focus])));
        self.steps.push((50, Step::Start(focus, Some(Injection { rule, fatal }))));
        // If the replica exited, restart it so that it recovers its files.
        self.steps.push((self.length * 2 / 3, Step::Start(focus, None)));
    }
}
