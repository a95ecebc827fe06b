//! Detects a clock that is outside its bound, by comparing it with other hosts' clocks.

use core::fmt;
use core::time::Duration;

use crate::sharding::clocks::{Interval, Timestamp};

/// A jump of the wall clock against the monotonic one, by more than this, is a step.
const STEP_MIN: Duration = Duration::from_millis(100);
/// A new or stepped clock that is ahead by more than this has jumped.
const JUMP_MIN: Duration = Duration::from_secs(2);
/// How long a new clock waits for silent hosts, whose clocks may be steady.
const SILENCE_WAIT: Duration = Duration::from_secs(3);
/// How long a jump is refused if no steady clock confirms or contradicts it.
const JUMP_WAIT: Duration = Duration::from_secs(30);

/// The reason not to trust this host's clock.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ClockFault {
    /// It has not been compared with another host's since the start, or since it was stepped.
    Unchecked,
    /// Most of the hosts that answered disagree with it, by at least this much beyond the bounds.
    Skewed(Duration),
    /// It was stepped or started this far ahead of the time that the cluster had been keeping.
    Jumped(Duration),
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
            Self::Jumped(gap) => write!(
                f,
                "this host's clock has jumped {} s ahead of the cluster's time: correct it, or if \
                 it is right, correct the clocks of all other hosts",
                gap.as_secs()
            ),
        }
    }
}

impl std::error::Error for ClockFault {}

/// Another host's answer in a round of [`ClockGuard::compare_peers`].
#[derive(Clone, Copy, Debug)]
pub struct PeerReading {
    /// This host's reading before it asked, the peer's, and this host's after the answer.
    pub readings: [Interval; 3],
    /// The peer's [`ClockGuard::is_steady`].
    pub is_steady: bool,
}

/// Decides whether this host may use its clock. It does no I/O: ask the other hosts for their
/// readings a few times a second, and pass each round to [`ClockGuard::compare_peers`].
///
/// It reports no skew while all clocks are within their bounds, however slow the network. It
/// cannot see an error below the round-trip time, or one that all clocks share from their start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockGuard {
    /// The monotonic time and the clock's reading at the last comparison.
    compared: Option<(Duration, Timestamp)>,
    skew: Option<Duration>,
    /// The same pair, at the last comparison that accepted the clock.
    accepted: Option<(Duration, Timestamp)>,
    /// The reason not to accept a new or stepped clock yet, and the monotonic time when it arose.
    doubt: Option<(ClockFault, Duration)>,
}

/// Returns what the clock should read at `monotonic`, given an earlier pair of readings.
fn expected((then, reading): (Duration, Timestamp), monotonic: Duration) -> Timestamp {
    reading.after(monotonic.saturating_sub(then))
}

fn is_stepped(earlier: (Duration, Timestamp), monotonic: Duration, now: Interval) -> bool {
    let expected = expected(earlier, monotonic);
    now.latest.since(expected).max(expected.since(now.latest)) > STEP_MIN
}

impl ClockGuard {
    /// Returns whether the clock is *steady*: it was once accepted, and has not been stepped since.
    pub fn is_steady(&self, monotonic: Duration, now: Interval) -> bool {
        self.accepted.is_some_and(|accepted| !is_stepped(accepted, monotonic, now))
    }

    /// Like [`ClockGuard::compare`], but also refuses a jump ahead that most clocks share, because
    /// a [`crate::sharding::clocks::HybridClock`] would never come back from it. `peers` has an entry for each
    /// other host, which is `None` if it did not answer.
    ///
    /// A new or stepped clock is refused while it is over 2 s ahead of all steady ones. If none
    /// answers, a step ahead is refused for 30 s, and a new clock waits 3 s for silent hosts.
    pub fn compare_peers(
        &mut self,
        monotonic: Duration,
        now: Interval,
        peers: &[Option<PeerReading>],
    ) {
        let readings: Vec<_> = peers.iter().flatten().map(|peer| peer.readings).collect();
        if readings.is_empty() && !peers.is_empty() {
            return;
        }
        self.compare(monotonic, now, &readings);

        let since = self.doubt.map_or(monotonic, |(_, since)| since);
        let waited = monotonic.saturating_sub(since);
        let steady = peers.iter().flatten().filter(|peer| peer.is_steady);
        let lead =
            steady.map(|peer| peer.readings[0].earliest.since(peer.readings[1].latest)).min();
        let jump = |gap| (gap > JUMP_MIN).then_some(ClockFault::Jumped(gap));

        let fault = if self.is_steady(monotonic, now) {
            None
        } else if let Some(lead) = lead {
            jump(lead)
        } else if let Some(accepted) = self.accepted {
            jump(now.latest.since(expected(accepted, monotonic))).filter(|_| waited < JUMP_WAIT)
        } else if let Some((fault @ ClockFault::Jumped(_), _)) = self.doubt {
            (readings.len() < peers.len() && waited < JUMP_WAIT).then_some(fault)
        } else {
            (readings.len() < peers.len() && waited < SILENCE_WAIT).then_some(ClockFault::Unchecked)
        };

        // The wait starts again with each contradiction, so that one lost answer does not end it.
        self.doubt = fault.map(|fault| (fault, if lead.is_some() { monotonic } else { since }));
        if self.is_steady(monotonic, now) || (fault.is_none() && self.skew.is_none()) {
            self.accepted = Some((monotonic, now.latest));
        }
    }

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
        if self.compared.is_none_or(|compared| is_stepped(compared, monotonic, now)) {
            return Err(ClockFault::Unchecked);
        }
        self.skew.map(ClockFault::Skewed).or(self.doubt.map(|(fault, _)| fault)).map_or(Ok(()), Err)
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

    /// Runs a round, with all times in seconds. A peer that answers has a reading, and may be steady.
    fn round(
        guard: &mut ClockGuard,
        monotonic: u64,
        own: u64,
        peers: [Option<(u64, bool)>; 2],
    ) -> Result<(), ClockFault> {
        let monotonic = Duration::from_secs(monotonic);
        let own = at(own * 1000);
        let reading = |(peer, is_steady): (u64, _)| PeerReading {
            readings: [own, at(peer * 1000), own],
            is_steady,
        };
        guard.compare_peers(monotonic, own, &peers.map(|peer| peer.map(reading)));
        guard.check(monotonic, own)
    }

    #[test]
    fn majority_that_starts_ahead_of_a_steady_clock_is_refused() {
        let guard = &mut ClockGuard::default();
        assert_eq!(round(guard, 0, 900, [Some((900, false)), None]), Err(ClockFault::Unchecked));
        for (now, steady) in [(1, Some((101, true))), (60, Some((160, true))), (70, None)] {
            let checked = round(guard, now, 900 + now, [Some((900 + now, false)), steady]);
            assert!(matches!(checked, Err(ClockFault::Jumped(_))), "{checked:?}");
        }
        assert_eq!(round(guard, 71, 171, [Some((971, false)), Some((171, true))]), Ok(()));
    }

    #[test]
    fn host_that_is_behind_or_silent_does_not_keep_the_others_from_starting() {
        for is_steady in [false, true] {
            let peers = [Some((900, is_steady)), Some((100, is_steady))];
            assert_eq!(round(&mut ClockGuard::default(), 0, 900, peers), Ok(()));
        }

        let guard = &mut ClockGuard::default();
        let is_accepted =
            |now| round(guard, now, 900 + now, [Some((900 + now, false)), None]).is_ok();
        assert_eq!([0, 2, 3].map(is_accepted), [false, false, true]);
    }

    #[test]
    fn step_ahead_on_all_hosts_is_accepted_only_if_it_lasts() {
        let guard = &mut ClockGuard::default();
        let is_accepted = |(now, all)| round(guard, now, all, [Some((all, false)); 2]).is_ok();
        let rounds = [(0, 100), (1, 901), (4, 104), (5, 905), (34, 934), (35, 935)];
        assert_eq!(rounds.map(is_accepted), [true, false, true, false, false, true]);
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
