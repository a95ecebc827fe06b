//! Detects a clock that is outside its bound, by comparing it with other hosts' clocks.

use core::fmt;
use core::time::Duration;

use crate::time::{Interval, Timestamp};

/// A jump of the wall clock against the monotonic one, by more than this, is a step.
const STEP_MIN: Duration = Duration::from_millis(100);

/// The reason not to trust this host's clock.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ClockFault {
    /// It has not been compared with another host's since the start, or since it was stepped.
    Unchecked,
    /// Most of the hosts that answered disagree with it, by at least this much beyond the bounds.
    Skewed(Duration),
}

impl fmt::Display for ClockFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unchecked => {
                f.write_str("this host's clock is yet to be compared with another's")
            }
            Self::Skewed(gap) => write!(
                f,
                "this host's clock differs from the others' by {gap:?} more than the clock bound \
                 allows: synchronize the clocks, or raise the bound"
            ),
        }
    }
}

impl std::error::Error for ClockFault {}

/// Decides whether this host may use its clock. It does no I/O: ask the other hosts for their
/// readings a few times a second, and pass each round to [`ClockGuard::compare`].
///
/// It raises no false alarm while all clocks are within their bounds, however slow the network. It
/// cannot see an error below the round-trip time, or one that all clocks share.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockGuard {
    /// The monotonic time and the clock's reading at the last comparison.
    compared: Option<(Duration, Timestamp)>,
    skew: Option<Duration>,
}

impl ClockGuard {
    /// Records one round of readings, which ended at `monotonic`, when this host's clock read
    /// `now`. Each is this host's reading before it asked, the peer's, and this host's after the
    /// answer. Pass none only if there is no other host.
    pub fn compare(&mut self, monotonic: Duration, now: Interval, readings: &[[Interval; 3]]) {
        let gap = |[before, peer, after]: &[Interval; 3]| {
            peer.earliest.since(after.latest).max(before.earliest.since(peer.latest))
        };
        let gaps: Vec<_> = readings.iter().map(gap).filter(|gap| !gap.is_zero()).collect();
        self.skew = gaps.iter().copied().min().filter(|_| gaps.len() * 2 > readings.len());
        self.compared = Some((monotonic, now.latest));
    }

    /// Checks the reading `now`, taken at `monotonic`.
    pub fn check(&self, monotonic: Duration, now: Interval) -> Result<(), ClockFault> {
        let (then, reading) = self.compared.ok_or(ClockFault::Unchecked)?;
        let expected = reading.after(monotonic.saturating_sub(then));
        if now.latest.since(expected).max(expected.since(now.latest)) > STEP_MIN {
            return Err(ClockFault::Unchecked);
        }
        self.skew.map_or(Ok(()), |gap| Err(ClockFault::Skewed(gap)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn at(millis: u64) -> Interval {
        Interval::around(Timestamp::from_micros(millis * 1000), MS)
    }

    /// Judges a host that asked its peers at 1,000 ms, and had their answers at 1,010 ms.
    fn judge(peers: &[u64]) -> Result<(), ClockFault> {
        let readings: Vec<_> = peers.iter().map(|peer| [at(1000), at(*peer), at(1010)]).collect();
        let mut guard = ClockGuard::default();
        guard.compare(Duration::ZERO, at(1010), &readings);
        guard.check(MS, at(1011))
    }

    #[test]
    fn only_a_clock_that_most_peers_contradict_is_refused() {
        assert_eq!(judge(&[998, 1012]), Ok(()));
        assert_eq!(judge(&[1005, 9000]), Ok(()));
        assert_eq!(judge(&[990, 991]), Err(ClockFault::Skewed(MS * 7)));
        assert_eq!(judge(&[1013]), Err(ClockFault::Skewed(MS)));
    }

    #[test]
    fn new_or_stepped_clock_is_refused_until_it_is_compared() {
        let mut guard = ClockGuard::default();
        assert_eq!(guard.check(MS, at(5000)), Err(ClockFault::Unchecked));
        guard.compare(MS, at(5000), &[]);
        assert_eq!(guard.check(MS * 501, at(5500)), Ok(()));
        for stepped in [1000, 9000] {
            assert_eq!(guard.check(MS * 501, at(stepped)), Err(ClockFault::Unchecked));
        }
    }
}
