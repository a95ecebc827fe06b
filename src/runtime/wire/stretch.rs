//! Lets the heartbeats of loaded hosts stand in for those of their active groups. Does no I/O.
//!
//! A host's *stretch* is the factor by which its groups' heartbeats may be slower than configured.
//! See rules Z6 to Z8 in protocol.md.
//!
//! # Invariants
//!
//! - While both hosts have a stretch of one, no heartbeat is extended.
//! - A heartbeat is extended by at most [`STRETCH_MAX`] election timeouts, and never beyond the last
//!   time at which its host was alive.

use core::time::Duration;

use paxos_core::ids::{Incarnation, Time};

use crate::runtime::wire::quiescence::Reach;

/// The largest stretch.
pub(crate) const STRETCH_MAX: u32 = 64;
/// The largest factor by which a replica slows its timers, and the largest stretch that the number
/// of busy groups causes. Only drivers that wait in their host's queue cause more.
pub(crate) const SLOWDOWN_MAX: u32 = 12;
/// A heartbeat and its echo wait in the hosts' queues about this many times.
const WAITS_PER_ECHO: u32 = 4;
/// The stretch falls, at most by half, once it has been too high for this many heartbeat intervals.
const DECAY_INTERVALS: u32 = 20;

/// The stretch of the local host.
#[derive(Debug)]
pub(crate) struct Stretch {
    factor: u32,
    /// The longest time for which a driver was queued since the last update.
    delay: Duration,
    /// The number of consecutive updates that needed less than `factor`.
    calm: u32,
}

impl Stretch {
    pub(crate) fn new() -> Self {
        Self { factor: 1, delay: Duration::ZERO, calm: 0 }
    }

    pub(crate) fn factor(&self) -> u32 {
        self.factor
    }

    pub(crate) fn on_delay(&mut self, delay: Duration) {
        self.delay = self.delay.max(delay);
    }

    /// Adapts to the delays and to `load`, the factor that the number of busy groups calls for. Call
    /// it once per heartbeat `interval`. Rule Z6.
    pub(crate) fn update(&mut self, load: usize, interval: Duration) {
        let delay = core::mem::take(&mut self.delay) * WAITS_PER_ECHO;
        let for_delay = (delay.as_nanos() / interval.as_nanos()).min(STRETCH_MAX.into()) as u32;
        let needed = for_delay.max(load.clamp(1, SLOWDOWN_MAX as usize) as u32);

        self.calm += 1;
        if needed >= self.factor || self.calm >= DECAY_INTERVALS {
            self.factor = needed.max(self.factor / 2);
            self.calm = 0;
        }
    }
}

/// The time for which one peer's newest heartbeat counts as repeated. Rule Z7.
#[derive(Debug, Default)]
pub(crate) struct Extension {
    /// The peer's incarnation, and the last time at which its replica was known to run.
    confirmed: Option<(Incarnation, Time)>,
    /// The newest of this replica's heartbeats that the peer has echoed.
    echoed: u64,
    /// The end of the extension. A falling stretch does not shorten it.
    until: Time,
    /// The time of the last renewal.
    renewed: Time,
    had_epoch: bool,
}

impl Extension {
    /// Records a heartbeat that the replica has handled from a connected peer.
    pub(crate) fn on_echo(&mut self, incarnation: Incarnation, echoed: u64, now: Time) {
        if echoed > self.echoed {
            self.echoed = echoed;
            self.confirm(incarnation, now);
        }
    }

    /// Records that the peer's replica counts as running at this time.
    pub(crate) fn confirm(&mut self, incarnation: Incarnation, at: Time) {
        self.confirmed = Some((incarnation, at));
    }

    /// Returns the time at which the peer's heartbeat counts as repeated, if that has advanced.
    /// Like a heartbeat that stands, it is renewed one last time when the epoch ends.
    pub(crate) fn renew(
        &mut self,
        reach: Reach,
        own_stretch: u32,
        election_timeout: Duration,
    ) -> Option<(Incarnation, Time)> {
        let had_epoch = core::mem::replace(&mut self.had_epoch, reach.epoch.is_some());
        let (incarnation, confirmed) = self.confirmed.filter(|_| had_epoch || self.had_epoch)?;
        let (_, alive) = reach.alive.filter(|(current, _)| *current == incarnation)?;

        let stretch = own_stretch.max(reach.stretch);
        if stretch > 1 {
            self.until = self.until.max(confirmed.after(election_timeout * stretch));
        }

        let at = alive.min(self.until);
        (at > self.renewed).then(|| {
            self.renewed = at;
            (incarnation, at)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const PEER: Incarnation = Incarnation::from_bits(7);

    fn at(seconds: u32) -> Time {
        Time::ZERO.after(SECOND * seconds)
    }

    fn renew(
        extension: &mut Extension,
        epoch: Option<u64>,
        stretch: u32,
        now: u32,
    ) -> Option<Time> {
        let reach = Reach { epoch, alive: Some((PEER, at(now))), stretch, ..Reach::default() };
        extension.renew(reach, 1, SECOND).map(|(_, at)| at)
    }

    #[test]
    fn stretch_rises_at_once_and_falls_slowly() {
        let mut stretch = Stretch::new();
        stretch.update(1000, SECOND);
        assert_eq!(stretch.factor(), SLOWDOWN_MAX);

        stretch.on_delay(SECOND * 1000);
        for expected in [64, 32, 16, 8, 4, 2, 1, 1] {
            for _ in 0..DECAY_INTERVALS {
                stretch.update(0, SECOND);
                assert_eq!(stretch.factor(), expected);
            }
        }
    }

    #[test]
    fn extension_needs_a_stretch_new_echoes_and_an_epoch() {
        let mut extension = Extension::default();
        extension.on_echo(PEER, 1, at(10));
        assert_eq!(renew(&mut extension, Some(1), 0, 11), None);
        assert_eq!(renew(&mut extension, Some(1), 4, 12), Some(at(12)));
        assert_eq!(renew(&mut extension, Some(1), 0, 13), Some(at(13)), "it is not shortened");

        extension.on_echo(PEER, 1, at(13));
        assert_eq!(renew(&mut extension, Some(1), 4, 15), Some(at(14)));
        assert_eq!(renew(&mut extension, Some(1), 4, 16), None);

        extension.on_echo(PEER, 2, at(16));
        assert_eq!(renew(&mut extension, None, 4, 17), Some(at(17)), "one last time");
        assert_eq!(renew(&mut extension, None, 4, 18), None);
    }
}
