//! Times the passes over an app's state, and lets long ones yield the processor to commands.
//!
//! # Invariants
//!
//! - A pass that commands wait for keeps its priority.
//! - After a starved pass, the next [`NORMAL_PASSES`] keep theirs.

use core::time::Duration;

use parking_lot::Mutex;
use paxos_env::time;

use super::inspect::cpu_time;
use crate::equal_states::audit::LONG_PAUSE;

/// A pass is starved if it takes this many times its CPU time, and [`STARVED_MIN`] more. The leader
/// waits about twice as long for a report.
const STARVED_FACTOR: u32 = 5;
const STARVED_MIN: Duration = Duration::from_secs(1);
/// The number of passes that keep their priority after a starved one.
const NORMAL_PASSES: u32 = 16;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Urgency {
    /// Commands or a verdict wait for the pass.
    Awaited,
    Background,
}

#[derive(Debug, Default)]
pub(super) struct Upkeep(Mutex<Costs>);

#[derive(Debug, Default)]
struct Costs {
    last_pass: Duration,
    last_snapshot: Duration,
    normal_passes_left: u32,
}

impl Costs {
    fn may_yield(&self) -> bool {
        self.last_pass > LONG_PAUSE && self.normal_passes_left == 0
    }

    fn note_pass(&mut self, cost: Duration, elapsed: Duration) {
        let is_starved = elapsed > cost * STARVED_FACTOR + STARVED_MIN;
        self.last_pass = cost;
        self.normal_passes_left =
            if is_starved { NORMAL_PASSES } else { self.normal_passes_left.saturating_sub(1) };
    }
}

impl Upkeep {
    /// Returns the result of `pass` and its CPU time. A background pass needs a thread of its own,
    /// because a thread cannot raise its priority again.
    pub(super) fn run<T>(&self, urgency: Urgency, pass: impl FnOnce() -> T) -> (T, Duration) {
        if urgency == Urgency::Background && self.0.lock().may_yield() {
            lower_priority();
        }

        let began = time::now();
        let used_before = cpu_time();
        let result = pass();
        let cost = cpu_time().saturating_sub(used_before);
        self.0.lock().note_pass(cost, time::now().saturating_duration_since(began));
        (result, cost)
    }

    /// Runs the background part of a snapshot that has already taken `spent`.
    pub(super) fn finish_snapshot<T>(&self, spent: Duration, pass: impl FnOnce() -> T) -> T {
        let (result, cost) = self.run(Urgency::Background, pass);
        self.0.lock().last_snapshot = spent + cost;
        result
    }

    pub(super) fn snapshot_cost(&self) -> Duration {
        self.0.lock().last_snapshot
    }
}

/// Leaves this thread about a tenth of a core that another thread wants. Only Linux has a nice
/// value for each thread.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if !paxos_env::is_simulated() && !has_system_call_filter() {
        // Only latency depends on it.
        let _ = rustix::process::nice(10);
    }
}

/// Returns whether this thread's system calls may be filtered. A filter can kill a process that
/// changes its priority, as systemd's usual `~@resources` does, and nothing tells whether it would.
#[cfg(target_os = "linux")]
fn has_system_call_filter() -> bool {
    let is_unfiltered = |status: String| status.lines().any(|line| line == "Seccomp:\t0");
    !paxos_env::fs::read_to_string("/proc/thread-self/status").is_ok_and(is_unfiltered)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn passes_stop_yielding_for_a_while_after_a_starved_one() {
        let mut costs = Costs::default();
        costs.note_pass(SECOND, SECOND * 6);
        assert!(costs.may_yield());

        costs.note_pass(SECOND, SECOND * 7);
        for _ in 0..NORMAL_PASSES {
            assert!(!costs.may_yield());
            costs.note_pass(SECOND, SECOND);
        }
        assert!(costs.may_yield());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_the_thread_of_a_long_background_pass_yields() -> std::io::Result<()> {
        use crate::runtime::worker::thread::on_thread;

        let nice = || rustix::process::getpriority_process(None).map_err(std::io::Error::from);
        let normal = nice()?;
        let lowered = if has_system_call_filter() { normal } else { (normal + 10).min(19) };
        for (last_pass, urgency, expected) in [
            (SECOND, Urgency::Background, lowered),
            (SECOND, Urgency::Awaited, normal),
            (LONG_PAUSE, Urgency::Background, normal),
        ] {
            let upkeep = Upkeep(Mutex::new(Costs { last_pass, ..Costs::default() }));
            assert_eq!(on_thread(move || upkeep.run(urgency, nice).0).await?, expected);
        }
        Ok(())
    }
}
