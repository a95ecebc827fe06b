//! Stretches the default timeouts to fit the measured delays. See rule E15 in protocol.md.
//!
//! # Invariants
//!
//! - A timeout is never below its setting, and a [`Fixed`] one never changes.
//! - A round trip of up to 120 ms or an fsync of up to 240 ms leaves the default elections as they are.

use core::time::Duration;

use paxos_core::config::Config;

use crate::types::options::NodeOptions;

/// The largest factor by which elections and `disk_stall` are stretched.
pub(crate) const STRETCH_MAX: u32 = 8;
/// The `wan` preset's request timeout, which must outlast its slower elections.
pub(crate) const WAN_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A request, or a quorum read, may take this many election timeouts.
const TIMEOUTS_PER_REQUEST: u32 = 4;
/// A disk has stalled once a write takes this many times as long as is usual.
const WRITES_PER_STALL: u32 = 4;

/// What a node has measured recently.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Delays {
    /// The round trip to the peer or the quorum that is waited for.
    pub(crate) round_trip: Duration,
    /// One write to the node's own log.
    pub(crate) write: Duration,
    /// The time that a leader waits for the first vote of another replica.
    pub(crate) vote: Option<Duration>,
    /// The time in which large values are fetched from a peer.
    pub(crate) transfer: Duration,
}

/// The timeouts that the user has set.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "one for each setting")]
pub(crate) struct Fixed {
    pub(crate) election_timeout: bool,
    pub(crate) election_jitter: bool,
    pub(crate) disk_stall: bool,
    pub(crate) retransmit_interval: bool,
    pub(crate) fetch_timeout: bool,
    pub(crate) quorum_read_timeout: bool,
    pub(crate) request_timeout: bool,
}

impl Fixed {
    /// Adds the timeouts whose value is that of no preset.
    pub(crate) fn and_changed(self, config: &Config, options: &NodeOptions) -> Self {
        let presets = [Config::default(), Config::wan()];
        let is_changed =
            |of: fn(&Config) -> Duration| presets.iter().all(|preset| of(preset) != of(config));
        let request_timeouts = [NodeOptions::default().request_timeout, WAN_REQUEST_TIMEOUT];

        Self {
            election_timeout: self.election_timeout || is_changed(|all| all.election_timeout),
            election_jitter: self.election_jitter || is_changed(|all| all.election_jitter),
            disk_stall: self.disk_stall || is_changed(|all| all.disk_stall),
            retransmit_interval: self.retransmit_interval
                || is_changed(|all| all.retransmit_interval),
            fetch_timeout: self.fetch_timeout || is_changed(|all| all.fetch_timeout),
            quorum_read_timeout: self.quorum_read_timeout
                || is_changed(|all| all.quorum_read_timeout),
            request_timeout: self.request_timeout
                || !request_timeouts.contains(&options.request_timeout),
        }
    }
}

impl Delays {
    /// Returns the factor by which these delays call for a longer election `timeout`. An election
    /// takes up to four round trips, with the heartbeats before it, and two writes.
    pub(crate) fn stretch(&self, timeout: Duration, heartbeat_interval: Duration) -> u32 {
        let round_trip = self.round_trip.saturating_sub(heartbeat_interval / 2);
        let added = round_trip.saturating_mul(4).saturating_add(self.write.saturating_mul(2));
        let further = added.as_nanos() / timeout.as_nanos().max(1);
        1 + further.min(u128::from(STRETCH_MAX - 1)) as u32
    }
}

/// A node's configured timeouts, from which those in effect follow.
#[derive(Clone, Debug)]
pub(crate) struct Timeouts {
    pub(crate) configured: Config,
    request_timeout: Duration,
    pub(crate) fixed: Fixed,
}

/// Returns `wanted` within the range from `setting` to `longest`, or `setting` if it is fixed.
fn fit(setting: Duration, is_fixed: bool, wanted: Duration, longest: Duration) -> Duration {
    if is_fixed { setting } else { wanted.min(longest).max(setting) }
}

impl Timeouts {
    pub(crate) fn new(config: &Config, options: &NodeOptions, fixed: Fixed) -> Self {
        Self {
            configured: config.clone(),
            request_timeout: options.request_timeout,
            fixed: fixed.and_changed(config, options),
        }
    }

    /// Returns the factor that the delays call for, whether or not the election timeout is fixed.
    pub(crate) fn stretch(&self, delays: &Delays) -> u32 {
        delays.stretch(self.configured.election_timeout, self.configured.heartbeat_interval)
    }

    pub(crate) fn election_timeout(&self, delays: &Delays) -> Duration {
        let stretch = if self.fixed.election_timeout { 1 } else { self.stretch(delays) };
        self.configured.election_timeout.saturating_mul(stretch)
    }

    /// Returns the protocol's settings under these delays.
    pub(crate) fn config(&self, delays: &Delays) -> Config {
        let Self { configured, fixed, .. } = self;
        let stretch = self.stretch(delays);
        let stretched = |setting: Duration, is_fixed: bool| {
            if is_fixed { setting } else { setting.saturating_mul(stretch) }
        };
        let longest_election = configured.election_timeout.saturating_mul(STRETCH_MAX);
        let exchange = delays.round_trip + delays.write;

        Config {
            election_timeout: self.election_timeout(delays),
            election_jitter: stretched(
                configured.election_jitter,
                fixed.election_jitter || fixed.election_timeout,
            ),
            // A leader's disk is judged by those of the other voters.
            disk_stall: self.disk_stall(delays.vote.unwrap_or(delays.write)),
            retransmit_interval: fit(
                configured.retransmit_interval,
                fixed.retransmit_interval,
                exchange,
                configured.retransmit_interval.saturating_mul(STRETCH_MAX),
            ),
            fetch_timeout: fit(
                configured.fetch_timeout,
                fixed.fetch_timeout,
                exchange.max(delays.transfer).saturating_mul(2),
                longest_election,
            ),
            quorum_read_timeout: self.for_request(
                configured.quorum_read_timeout,
                fixed.quorum_read_timeout,
                stretch,
            ),
            ..configured.clone()
        }
    }

    /// Returns the time after which a disk has stalled, if a write usually takes `usual`.
    pub(crate) fn disk_stall(&self, usual: Duration) -> Duration {
        let setting = self.configured.disk_stall;
        let wanted = usual.saturating_mul(WRITES_PER_STALL);
        fit(setting, self.fixed.disk_stall, wanted, setting.saturating_mul(STRETCH_MAX))
    }

    pub(crate) fn request_timeout(&self, delays: &Delays) -> Duration {
        self.for_request(self.request_timeout, self.fixed.request_timeout, self.stretch(delays))
    }

    fn for_request(&self, setting: Duration, is_fixed: bool, stretch: u32) -> Duration {
        let wanted =
            self.configured.election_timeout.saturating_mul(stretch * TIMEOUTS_PER_REQUEST);
        fit(setting, is_fixed || stretch == 1, wanted, Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn defaults() -> Timeouts {
        Timeouts::new(&Config::default(), &NodeOptions::default(), Fixed::default())
    }

    fn endless() -> Delays {
        let hour = Duration::from_secs(3600);
        Delays { round_trip: hour, write: hour, vote: Some(hour), transfer: hour }
    }

    #[test]
    fn fast_surroundings_change_no_timeout() {
        let delays = Delays {
            round_trip: MILLI * 55,
            write: MILLI * 20,
            vote: Some(MILLI * 30),
            transfer: MILLI * 50,
        };
        assert_eq!(defaults().config(&delays), Config::default());
        assert_eq!(defaults().request_timeout(&delays), Duration::from_secs(5));
    }

    #[test]
    fn stretched_timeouts_have_their_stated_limits() {
        let config = defaults().config(&endless());
        assert_eq!(config.election_timeout + config.election_jitter, Duration::from_secs(6));
        assert_eq!(config.disk_stall, Duration::from_secs(16));
        assert_eq!(defaults().request_timeout(&endless()), Duration::from_secs(16));
        assert_eq!(config.check(), Ok(()));
    }

    #[test]
    fn timeouts_that_the_user_has_set_hold() {
        let config = Config { election_timeout: MILLI * 600, ..Config::default() };
        let options = NodeOptions { request_timeout: MILLI * 900, ..NodeOptions::default() };
        let timeouts =
            Timeouts::new(&config, &options, Fixed { disk_stall: true, ..Fixed::default() });

        let stretched = timeouts.config(&endless());
        assert_eq!(stretched.election_timeout, config.election_timeout);
        assert_eq!(stretched.disk_stall, config.disk_stall);
        assert_eq!(timeouts.request_timeout(&endless()), options.request_timeout);
        assert!(stretched.fetch_timeout > config.fetch_timeout);
    }

    #[test]
    fn slow_leader_tolerates_its_disk_only_if_the_votes_are_slow_too() {
        let stall = |vote| {
            let delays = Delays { write: MILLI * 3000, vote: Some(vote), ..Delays::default() };
            defaults().config(&delays).disk_stall
        };
        assert_eq!(stall(MILLI * 5), Config::default().disk_stall);
        assert_eq!(stall(MILLI * 3000), MILLI * 12_000);
    }
}
