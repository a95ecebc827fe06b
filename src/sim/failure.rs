//! The report of a failed seed.

use core::fmt;

use paxos_core::sim::{Trace, Violation};
use serde::Serialize;

/// With a heading and the way to replay, these make a summary of fewer than 20 lines.
const CAUSE_LINES_MAX: usize = 5;
const STEPS_MAX: usize = 12;
/// The most characters that the summary shows of a line.
const WIDTH_MAX: usize = 240;

/// A failed seed.
///
/// It displays as a summary of at most 20 lines: the seed, what failed, the last commands or the
/// operator's last steps, and how to replay it. The whole violation and the last events follow.
#[non_exhaustive]
pub struct Failure {
    /// The seed. Pass it to [`super::Simulation::run_seed`] to reproduce the failure.
    pub seed: u64,
    /// The violated invariant.
    pub violation: Violation,
    /// The last events.
    pub trace: Trace,
    summary: String,
}

impl Failure {
    /// `steps` led to `cause`, and are in order. Call it on the test's thread, which has its name.
    pub(super) fn new(seed: u64, violation: Violation, cause: &str, steps: &[String]) -> Self {
        let cause = format!("seed {seed} failed: {cause}");
        let cause = cause.lines().filter(|line| !line.is_empty());
        let mut lines: Vec<_> = cause.take(CAUSE_LINES_MAX).map(clip).collect();

        if !steps.is_empty() {
            lines.push("the last steps:".to_owned());
            let last = &steps[steps.len().saturating_sub(STEPS_MAX)..];
            lines.extend(last.iter().map(|step| format!("  {}", clip(step))));
        }

        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main").unwrap_or("it");
        let end = seed.saturating_add(1);
        lines.push(format!("to replay it, set `.seeds({seed}..{end})` and run {test} again"));
        Self { seed, violation, trace: Trace::new(None), summary: lines.join("\n") }
    }
}

fn clip(text: &str) -> String {
    let line: String = text.chars().take_while(|c| *c != '\n').take(WIDTH_MAX).collect();
    if line.len() < text.len() { line + "..." } else { line }
}

/// Shows a command or a reply. They need not implement `Debug`.
pub(super) fn show(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|error| format!("(no JSON: {error})"))
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n\n{}", self.summary, self.violation)?;
        if self.trace.records().len() == 0 {
            return Ok(());
        }
        write!(f, "last events:\n{}", self.trace)
    }
}

/// Same as `Display`, so that a test that returns this error prints it readably.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.violation)
    }
}
