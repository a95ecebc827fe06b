//! Injects a fault during a measurement and summarizes its effect on throughput.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

use paxos::low_level::memory_transport::MemoryFaults;
use paxos_benches::cluster::Cluster;

use crate::sampler::Sample;

/// The window for computing rates. A healthy cluster always answers within it.
const SPAN: Duration = Duration::from_millis(100);
/// A drop that starts later than this is not attributed to the fault.
const EFFECT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Fault {
    KillLeader,
    SlowDisk,
    Loss,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillLeader => "the leader is killed",
            Self::SlowDisk => "the leader's disk runs at a hundredth of its speed",
            Self::Loss => "1 % of all frames are lost",
        })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "kill-leader" => Ok(Self::KillLeader),
            "slow-disk" => Ok(Self::SlowDisk),
            "loss" => Ok(Self::Loss),
            _ => Err(format!("unknown fault {name}: expected kill-leader, slow-disk or loss")),
        }
    }
}

impl Fault {
    /// Starts the fault.
    pub(crate) async fn inject(self, cluster: &mut Cluster) -> Result<(), String> {
        let leader = cluster.leader().await?;
        match self {
            // Dropping a node stops it immediately, like a crash.
            Self::KillLeader => drop(cluster.nodes.remove(leader)),
            Self::SlowDisk => cluster.setups[leader].1.set(true),
            Self::Loss => {
                let (loss, seed) = (1, 7);
                cluster.network.set_faults(MemoryFaults { loss, seed, ..MemoryFaults::default() });
            }
        }
        Ok(())
    }

    /// Ends the fault. Returns `false` for a killed leader, which stays down.
    pub(crate) fn heal(self, cluster: &Cluster) -> bool {
        match self {
            Self::KillLeader => return false,
            Self::SlowDisk => cluster.setups.iter().for_each(|(_, throttle)| throttle.set(false)),
            Self::Loss => cluster.network.set_faults(MemoryFaults::default()),
        }
        true
    }
}

/// The throughput around a fault.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub(crate) struct Dip {
    pub(crate) fault: String,
    /// The start and end of the fault, in seconds since the window opened.
    pub(crate) struck: f64,
    pub(crate) mended: Option<f64>,
    /// Answers per second: the median before the fault, and the minimum after it.
    pub(crate) usual: f64,
    pub(crate) least: f64,
    /// The longest time without any answer, in milliseconds.
    pub(crate) silence_ms: f64,
    /// Whether throughput fell below half of `usual` within a second.
    pub(crate) had_effect: bool,
    /// The time from the fault until throughput was back at half of `usual`, if it recovered.
    pub(crate) recovered_ms: Option<f64>,
    /// Pairs of time in seconds and answers per second.
    pub(crate) timeline: Vec<(f64, f64)>,
}

impl Dip {
    pub(crate) fn of(
        fault: Fault,
        samples: &[Sample],
        struck: Instant,
        mended: Option<Instant>,
    ) -> Option<Self> {
        let first = samples.first()?.at;
        let seconds = |at: Instant| at.saturating_duration_since(first).as_secs_f64();
        let rates = rates(samples);
        let mut before: Vec<f64> =
            rates.iter().filter(|(_, to, _)| *to <= struck).map(|(.., rate)| *rate).collect();
        before.sort_by(f64::total_cmp);
        let usual = *before.get(before.len() / 2)?;
        let after = || rates.iter().filter(|(from, ..)| *from >= struck);
        let is_low = |rate: f64| rate < usual / 2.0;
        let down = after().find(|(from, _, rate)| *from < struck + EFFECT && is_low(*rate));
        let up = down.and_then(|down| {
            let (from, ..) = after().find(|(from, _, rate)| *from > down.0 && !is_low(*rate))?;
            let answered = samples.iter().find(|sample| sample.at == *from)?.answered;
            samples.iter().find(|sample| sample.answered > answered).map(|sample| sample.at)
        });
        let middle = |(from, to, rate): &(Instant, Instant, f64)| {
            (f64::midpoint(seconds(*from), seconds(*to)), *rate)
        };
        Some(Self {
            fault: fault.to_string(),
            struck: seconds(struck),
            mended: mended.map(seconds),
            usual,
            least: after().map(|(.., rate)| *rate).fold(usual, f64::min),
            silence_ms: silence(samples, struck).as_secs_f64() * 1e3,
            had_effect: down.is_some(),
            recovered_ms: up.map(|up| up.duration_since(struck).as_secs_f64() * 1e3),
            timeline: rates.iter().map(middle).collect(),
        })
    }
}

/// Returns the start, end and answer rate of each sliding window.
fn rates(samples: &[Sample]) -> Vec<(Instant, Instant, f64)> {
    let mut rates = Vec::new();
    let mut start = 0;
    for end in samples {
        while samples.get(start + 1).is_some_and(|next| next.at + SPAN <= end.at) {
            start += 1;
        }
        let from = samples[start];
        let span = end.at.duration_since(from.at);
        if span >= SPAN {
            let answered = (end.answered - from.answered) as f64;
            rates.push((from.at, end.at, answered / span.as_secs_f64()));
        }
    }
    rates
}

/// Returns the longest time without an answer from `after` on, at sample resolution.
fn silence(samples: &[Sample], after: Instant) -> Duration {
    let (mut longest, mut since) = (Duration::ZERO, None::<Sample>);
    for sample in samples.iter().filter(|sample| sample.at >= after) {
        match since {
            Some(since) if since.answered == sample.answered => {
                longest = longest.max(sample.at.duration_since(since.at));
            }
            _ => since = Some(*sample),
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The input has 1,000 answers per second for 1 s, none for 600 ms, then 800 per second.
    #[test]
    fn dip_reports_depth_and_duration_of_an_outage() {
        let begin = Instant::now();
        let at = |millis: u64| begin + Duration::from_millis(millis);
        let answered = |millis: u64| match millis {
            ..=1000 => millis,
            1001..=1600 => 1000,
            _ => 1000 + (millis - 1600) * 4 / 5,
        };
        let sample = |millis| Sample { at: at(millis), answered: answered(millis) };
        let samples: Vec<Sample> = (0..150).map(|number| sample(number * 20)).collect();
        let dip = Dip::of(Fault::KillLeader, &samples, at(1000), None)
            .expect("there are samples before the fault");
        assert!((dip.usual - 1000.0).abs() < 1.0, "{}", dip.usual);
        assert!(dip.least < 1.0, "{}", dip.least);
        assert!((dip.silence_ms - 600.0).abs() <= 20.0, "{}", dip.silence_ms);
        let recovered = dip.recovered_ms.expect("throughput recovered");
        assert!((560.0..=640.0).contains(&recovered), "{recovered}");

        let steady: Vec<Sample> =
            (0..150).map(|number| Sample { at: at(number * 20), answered: number }).collect();
        let dip = Dip::of(Fault::Loss, &steady, at(1000), Some(at(2000)))
            .expect("there are samples before the fault");
        assert_eq!((dip.had_effect, dip.recovered_ms), (false, None));
        let stopped: Vec<Sample> = samples.iter().copied().take(70).collect();
        let dip = Dip::of(Fault::Loss, &stopped, at(1000), None)
            .expect("there are samples before the fault");
        assert_eq!((dip.had_effect, dip.recovered_ms), (true, None));
    }
}
