//! Samples the answer count and prints progress, on a thread that busy tasks cannot starve.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use paxos::bench::{Load, Running};

/// The sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between progress lines: on a terminal, where each overwrites the last, and
/// otherwise.
const LINES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// Half an hour of samples.
const SAMPLES_MAX: usize = 90_000;

/// The total number of answers at one instant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) answered: u64,
}

pub(crate) struct Sampler {
    ended: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Sample>>,
}

impl Sampler {
    pub(crate) fn start(running: &Running, load: Load) -> Self {
        let progress = running.progress();
        let ended = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ended);
        let thread = thread::spawn(move || look(progress, load, &until));
        Self { ended, thread }
    }

    /// Stops sampling and returns the samples, oldest first.
    pub(crate) fn end(self) -> Vec<Sample> {
        self.ended.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_default()
    }
}

fn look(progress: impl Fn() -> u64, load: Load, ended: &AtomicBool) -> Vec<Sample> {
    let sample = || Sample { at: Instant::now(), answered: progress() };
    let first = sample();
    let (mut samples, mut shown) = (vec![first], first);
    let is_terminal = stderr().is_terminal();
    let each = if is_terminal { LINES.0 } else { LINES.1 };
    while !ended.load(Ordering::Relaxed) {
        thread::sleep(SAMPLE_INTERVAL);
        let now = sample();
        if samples.len() < SAMPLES_MAX {
            samples.push(now);
        }
        let since = now.at - shown.at;
        if since >= each {
            let rate = (now.answered - shown.answered) as f64 / since.as_secs_f64();
            let at = (now.at - first.at).as_secs_f64();
            let lasts = load.duration.as_secs_f64();
            let line = format!("{load}: {at:.0} of {lasts:.0} s, {rate:.0} answers/s");
            show(&line, is_terminal);
            shown = now;
        }
    }
    if is_terminal {
        show("", true);
    }
    samples
}

/// Prints a progress line, ignoring write errors.
fn show(line: &str, is_terminal: bool) {
    let _ =
        if is_terminal { write!(stderr(), "\r\x1b[K{line}") } else { writeln!(stderr(), "{line}") };
}
