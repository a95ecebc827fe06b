//! Measures how CPU time divides between this process, other processes and idle. Linux only.

use std::fmt;
use std::fs;
use std::time::Instant;

/// The unit of the `/proc` counters.
const TICKS_PER_SECOND: f64 = 100.0;

/// A reading of the CPU counters.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Usage {
    at: Instant,
    own: u64,
    busy: u64,
    idle: u64,
}

/// CPU usage over an interval, in cores.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Shares {
    /// This process, including any in-process nodes.
    pub own: f64,
    /// Other processes, plus steal time.
    pub others: f64,
    /// Idle time, including waits for a disk.
    pub idle: f64,
    /// The CPU seconds of this process.
    pub own_seconds: f64,
}

impl Usage {
    /// Reads the counters. Returns `None` on systems other than Linux.
    pub fn now() -> Option<Self> {
        let own = fs::read_to_string("/proc/self/stat").ok()?;
        let all = fs::read_to_string("/proc/stat").ok()?;
        Self::read(&own, &all)
    }

    fn read(own: &str, all: &str) -> Option<Self> {
        // The program name is in parentheses and may contain any character.
        let own = own.rsplit_once(") ")?.1;
        // The remaining fields start with the state. Fields 11 and 12 are user and system time.
        let ticks = |word: usize| own.split(' ').nth(word)?.parse::<u64>().ok();
        let own = ticks(11)? + ticks(12)?;
        let all = all.lines().next()?.strip_prefix("cpu")?;
        let all: Vec<u64> = all.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [user, nice, system, idle, waits, interrupts, soft, stolen, ..] = all[..] else {
            return None;
        };

        let busy = user + nice + system + interrupts + soft + stolen;
        Some(Self { at: Instant::now(), own, busy, idle: idle + waits })
    }

    /// Returns the usage between this reading and `later`.
    fn until(self, later: Self) -> Shares {
        let seconds = later.at.duration_since(self.at).as_secs_f64().max(1e-9);
        let cores = |ticks: u64| ticks as f64 / TICKS_PER_SECOND / seconds;
        let own = later.own.saturating_sub(self.own);
        let busy = later.busy.saturating_sub(self.busy);
        Shares {
            own: cores(own),
            others: cores(busy.saturating_sub(own)),
            idle: cores(later.idle.saturating_sub(self.idle)),
            own_seconds: own as f64 / TICKS_PER_SECOND,
        }
    }

    /// Returns the usage since this reading.
    pub fn so_far(self) -> Option<Shares> {
        Self::now().map(|now| self.until(now))
    }
}

/// Names the likely bottleneck, judging by CPU time.
impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own, others, idle, .. } = self;
        let cores = own + others + idle;
        // A process that hardly runs is not short of CPU, however busy the others are.
        let bound = if *idle > 0.15 * cores || *own < 0.1 {
            "waiting for wake-ups, timers or a device"
        } else if *others > 0.15 * cores {
            "CPU, shared with other processes"
        } else {
            "CPU"
        };

        write!(
            f,
            "limited by {bound}: of {cores:.0} cores, {own:.2} this process, {others:.2} \
             others, {idle:.2} idle"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_counters_parse_with_any_program_name() {
        let own = |user, system| {
            format!("7 (a ) b) S 1 7 7 0 -1 4194304 100 0 0 0 {user} {system} 0 0 20 0 3 0 99")
        };
        let all = |user, idle| format!("cpu  {user} 0 10 {idle} 5 0 0 0 0 0\ncpu0 1 2 3 4");
        let first = Usage::read(&own(100, 20), &all(1000, 500)).expect("the counters are complete");
        let mut last =
            Usage::read(&own(200, 70), &all(1300, 600)).expect("the counters are complete");
        last.at = first.at + std::time::Duration::from_secs(2);

        let shares = first.until(last);
        assert_eq!((shares.own, shares.others, shares.idle), (0.75, 0.75, 0.5));
        assert!(shares.to_string().contains("waiting"), "{shares}");
        let beside_busy = Shares { own: 0.02, others: 1.98, idle: 0.0, ..shares };
        assert!(beside_busy.to_string().contains("waiting"), "{beside_busy}");
        assert!(Usage::read("7 (a) S 1", "cpu 1 2").is_none());
    }
}
