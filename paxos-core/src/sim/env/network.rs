//! The simulated network, which loses, duplicates, delays and partitions messages.
//!
//! [`Network`] only decides the fate of each message. The cluster holds and delivers the messages.
//! The quorum-loss, constrained and chained partitions come from the Omni-Paxos paper.
//!
//! # Invariants
//!
//! - Messages are never forged or altered.
//! - The fate of a message never depends on its protocol meaning, beyond its kind and number of
//!   values.

use core::time::Duration;

use super::kind::Kind;
use super::rng::Rng;
use crate::ids::{ReplicaId, Time};

/// Loss, duplication and delay on a link that is not cut.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LinkQuality {
    /// Messages lost, per thousand.
    pub loss: u32,
    /// Messages delivered twice, per thousand.
    pub duplication: u32,
    /// Minimum delay.
    pub delay_min: Duration,
    /// Maximum delay of messages other than stragglers.
    pub delay_max: Duration,
    /// Messages with a longer delay, per thousand. The delay is doubled with probability 1/2,
    /// quadrupled with probability 1/4, and so on.
    pub stragglers: u32,
    /// Maximum delay of a straggler.
    pub tail_max: Duration,
}

impl LinkQuality {
    /// No loss or duplication, and a delay of 1 to 5 ms.
    pub const CALM: Self = Self {
        loss: 0,
        duplication: 0,
        delay_min: Duration::from_millis(1),
        delay_max: Duration::from_millis(5),
        stragglers: 0,
        tail_max: Duration::ZERO,
    };

    /// Draws a delay in nanoseconds.
    fn delay(&self, rng: &mut Rng) -> u64 {
        let delay = rng.between(nanos(self.delay_min), nanos(self.delay_max));
        if rng.chance(self.stragglers) {
            let doublings = 1 + rng.bits().trailing_zeros().min(12);
            delay.saturating_mul(1 << doublings).min(nanos(self.tail_max)).max(delay)
        } else {
            delay
        }
    }
}

/// A partition topology. Replicas are numbered from 1.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Shape {
    /// This replica can neither send nor receive.
    Isolate(ReplicaId),
    /// These replicas are cut off from the rest.
    Split(Vec<ReplicaId>),
    /// Messages from the first replica to the second are lost. The reverse direction works.
    OneWay(ReplicaId, ReplicaId),
    /// The hub keeps all its links, and every other link is cut.
    QuorumLoss {
        /// The replica that still reaches all others.
        hub: ReplicaId,
    },
    /// Like `QuorumLoss`, and the leader is isolated.
    Constrained {
        /// The isolated leader.
        leader: ReplicaId,
        /// The only replica that reaches a quorum.
        hub: ReplicaId,
    },
    /// The link between these two is cut. The others reach both.
    Chained(ReplicaId, ReplicaId),
    /// The cluster is split into odd and even ids, and only this replica reaches both halves.
    Bridge(ReplicaId),
    /// This replica can receive but not send.
    Mute(ReplicaId),
    /// This replica can send but not receive.
    Deaf(ReplicaId),
    /// Each replica reaches only its neighbours in this list.
    Row(Vec<ReplicaId>),
    /// The first replica of each pair reaches only the second. All others reach each other.
    Arms([(ReplicaId, ReplicaId); 2]),
    /// Each direction of each link is cut if its bit in this mask is set.
    Directed(u64),
}

/// A filter that selects messages to drop, delay or hold.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Rule {
    /// The message kind.
    pub kind: Kind,
    /// The sender, or `None` for any.
    pub from: Option<ReplicaId>,
    /// The receiver, or `None` for any.
    pub to: Option<ReplicaId>,
}

impl Rule {
    /// Matches all messages of a kind.
    pub const fn all(kind: Kind) -> Self {
        Self { kind, from: None, to: None }
    }

    /// Returns whether the rule matches a message.
    pub fn covers(&self, from: ReplicaId, to: ReplicaId, kind: Kind) -> bool {
        self.kind == kind
            && self.from.is_none_or(|id| id == from)
            && self.to.is_none_or(|id| id == to)
    }
}

/// The timing of a link that goes up and down periodically.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Flap {
    /// The length of one up-and-down cycle.
    pub period: Duration,
    /// The part of each cycle during which the link is up.
    pub open: Duration,
}

impl Flap {
    fn is_open(self, now: Time) -> bool {
        let period = self.period.as_nanos().max(1);
        u128::from(now.nanos()) % period < self.open.as_nanos()
    }
}

/// The state of one direction of a link, apart from permanent cuts.
#[derive(Clone, Debug, Default)]
struct Link {
    /// Messages are lost until this time.
    cut_until: Time,
    /// Messages are delayed until this time.
    clogged_until: Time,
    overrides: Option<Box<Overrides>>,
}

/// Settings that only a few links have.
#[derive(Clone, Copy, Debug, Default)]
struct Overrides {
    quality: Option<LinkQuality>,
    flap: Option<Flap>,
    /// Transmission time per value, which limits the bandwidth.
    per_value: Option<Duration>,
    /// The time at which each lane has transmitted its backlog.
    free_at: [Time; 2],
}

/// The network's decision about one message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Fate {
    /// It is dropped by a partition or a rule.
    Cut,
    /// It is lost.
    Lost,
    /// It arrives after this delay.
    Once(Duration),
    /// It arrives twice, after these delays.
    Twice(Duration, Duration),
}

/// The simulated network, which decides the fate of each message.
#[derive(Debug)]
pub struct Network {
    replicas: usize,
    /// For each sender, a bit mask of the replicas that it cannot reach.
    cuts: Vec<u32>,
    quality: LinkQuality,
    links: Vec<Link>,
    rules: Vec<Rule>,
    delays: Vec<(Rule, Duration)>,
    /// Per-mille chance of a late duplicate, and its maximum extra delay.
    echo: Option<(u32, Duration)>,
    /// For each kind, the number of messages before a forced loss.
    lose_after: [Option<u32>; Kind::ALL.len()],
    /// For each kind, the number of messages before a forced duplicate.
    repeat_after: [Option<u32>; Kind::ALL.len()],
    rng: Rng,
}

const fn index_of(id: ReplicaId) -> usize {
    id.number() as usize - 1
}

impl Network {
    /// Creates a fault-free network for replicas 1 to `replicas`.
    pub fn new(replicas: usize, rng: Rng) -> Self {
        Self {
            replicas,
            cuts: vec![0; replicas],
            quality: LinkQuality::CALM,
            links: vec![Link::default(); replicas * replicas],
            rules: Vec::new(),
            delays: Vec::new(),
            echo: None,
            lose_after: [None; Kind::ALL.len()],
            repeat_after: [None; Kind::ALL.len()],
            rng,
        }
    }

    /// Sets the default quality of all links.
    pub fn set_quality(&mut self, quality: LinkQuality) {
        self.quality = quality;
    }

    /// Duplicates `share` messages per thousand, with the copy arriving up to `within` later.
    pub(crate) fn set_echo(&mut self, share: u32, within: Duration) {
        self.echo = Some((share, within));
    }

    /// Forces one loss after `lose_after` messages of this kind, and one duplicate after
    /// `repeat_after`.
    pub(crate) fn force(&mut self, kind: Kind, lose_after: u32, repeat_after: u32) {
        self.lose_after[kind.index()] = Some(lose_after);
        self.repeat_after[kind.index()] = Some(repeat_after);
    }

    /// Drops matching messages until [`Network::clear_rules`].
    pub(crate) fn add_rule(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// Adds `delay` to matching messages until [`Network::clear_rules`].
    pub(crate) fn add_delay(&mut self, rule: Rule, delay: Duration) {
        self.delays.push((rule, delay));
    }

    /// Removes all drop and delay rules.
    pub(crate) fn clear_rules(&mut self) {
        self.rules.clear();
        self.delays.clear();
    }

    fn link(&mut self, from: ReplicaId, to: ReplicaId) -> &mut Link {
        &mut self.links[index_of(from) * self.replicas + index_of(to)]
    }

    fn overrides(&mut self, from: ReplicaId, to: ReplicaId) -> &mut Overrides {
        self.link(from, to).overrides.get_or_insert_default()
    }

    /// Cuts one direction of a link until the given time.
    pub(crate) fn cut_until(&mut self, from: ReplicaId, to: ReplicaId, until: Time) {
        let link = self.link(from, to);
        link.cut_until = link.cut_until.max(until);
    }

    /// Delays messages in one direction of a link until the given time.
    pub(crate) fn clog_until(&mut self, from: ReplicaId, to: ReplicaId, until: Time) {
        let link = self.link(from, to);
        link.clogged_until = link.clogged_until.max(until);
    }

    /// Overrides the quality of one direction of a link. `None` restores the default.
    pub(crate) fn set_link_quality(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        quality: Option<LinkQuality>,
    ) {
        self.overrides(from, to).quality = quality;
    }

    /// Makes one direction of a link go up and down periodically.
    pub(crate) fn flap(&mut self, from: ReplicaId, to: ReplicaId, flap: Flap) {
        self.overrides(from, to).flap = Some(flap);
    }

    /// Limits the bandwidth of one direction of a link to one value per `per_value`. `None` removes
    /// the limit.
    ///
    /// As in a transport, proposals and fetched values use separate lanes, and messages without
    /// values bypass both.
    pub fn set_time_per_value(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        per_value: Option<Duration>,
    ) {
        let overrides = self.overrides(from, to);
        overrides.per_value = per_value;
        overrides.free_at = [Time::ZERO; 2];
    }

    /// Returns the number of values queued in the proposal lane of a bandwidth-limited link.
    pub fn backlog(&mut self, from: ReplicaId, to: ReplicaId, now: Time) -> u64 {
        let Overrides { per_value, free_at, .. } = *self.overrides(from, to);
        per_value.map_or(0, |per_value| nanos(free_at[0].since(now)) / nanos(per_value).max(1))
    }

    /// Cuts one direction of a link.
    pub fn cut(&mut self, from: ReplicaId, to: ReplicaId) {
        self.cuts[index_of(from)] |= 1 << index_of(to);
    }

    /// Restores one direction of a link.
    pub fn join(&mut self, from: ReplicaId, to: ReplicaId) {
        self.cuts[index_of(from)] &= !(1 << index_of(to));
    }

    /// Removes all cuts, including timed and flapping ones.
    pub fn heal(&mut self) {
        self.cuts.fill(0);
        for link in &mut self.links {
            link.cut_until = Time::ZERO;
            if let Some(overrides) = &mut link.overrides {
                overrides.flap = None;
            }
        }
    }

    /// Removes all faults: cuts, rules, link overrides, bad quality, and forced losses and
    /// duplicates.
    pub fn calm(&mut self) {
        self.heal();
        self.clear_rules();
        self.links.fill(Link::default());
        self.quality = LinkQuality::CALM;
        self.echo = None;
        self.lose_after = [None; Kind::ALL.len()];
        self.repeat_after = [None; Kind::ALL.len()];
    }

    /// Partitions the cluster, in addition to any existing cuts.
    pub fn shape(&mut self, shape: &Shape) {
        let is_cut = |a: ReplicaId, b: ReplicaId| match shape {
            Shape::Isolate(alone) => a == *alone || b == *alone,
            Shape::Split(side) => side.contains(&a) != side.contains(&b),
            Shape::OneWay(from, to) => a == *from && b == *to,
            Shape::QuorumLoss { hub } => a != *hub && b != *hub,
            Shape::Constrained { leader, hub } => {
                a == *leader || b == *leader || (a != *hub && b != *hub)
            }
            Shape::Chained(one, other) => (a, b) == (*one, *other) || (b, a) == (*one, *other),
            Shape::Bridge(bridge) => {
                a != *bridge && b != *bridge && (a.number() % 2 != b.number() % 2)
            }
            Shape::Mute(mute) => a == *mute,
            Shape::Deaf(deaf) => b == *deaf,
            Shape::Row(row) => {
                let at = |id| row.iter().position(|other| *other == id);
                at(a).zip(at(b)).is_none_or(|(a, b)| a.abs_diff(b) > 1)
            }
            Shape::Arms(arms) => arms
                .iter()
                .any(|(arm, hand)| (a == *arm && b != *hand) || (b == *arm && a != *hand)),
            Shape::Directed(bits) => {
                let bit = (index_of(a) * self.replicas + index_of(b)) % 64;
                bits >> bit & 1 == 1
            }
        };

        let ids = || (1..=self.replicas as u16).map(ReplicaId::new);
        for (from, row) in ids().zip(&mut self.cuts) {
            for to in ids().filter(|to| *to != from && is_cut(from, *to)) {
                *row |= 1 << index_of(to);
            }
        }
    }

    /// Returns whether one direction of a link is cut at `now`, for any reason.
    pub fn is_blocked(&self, from: ReplicaId, to: ReplicaId, now: Time) -> bool {
        let link = &self.links[index_of(from) * self.replicas + index_of(to)];
        self.is_cut(from, to)
            || link.cut_until > now
            || link
                .overrides
                .as_ref()
                .is_some_and(|of| of.flap.is_some_and(|flap| !flap.is_open(now)))
    }

    /// Returns whether one direction of a link is cut until it is explicitly restored.
    pub fn is_cut(&self, from: ReplicaId, to: ReplicaId) -> bool {
        self.cuts[index_of(from)] & 1 << index_of(to) != 0
    }

    /// Decides the fate of a message sent at `now` that carries at most one value.
    #[cfg(test)]
    fn fate(&mut self, from: ReplicaId, to: ReplicaId, kind: Kind, now: Time) -> Fate {
        self.fate_of(from, to, kind, || 1, now)
    }

    /// Decides the fate of a message that carries `values()` values.
    pub(crate) fn fate_of(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        kind: Kind,
        values: impl FnOnce() -> usize,
        now: Time,
    ) -> Fate {
        if self.is_blocked(from, to, now)
            || self.rules.iter().any(|rule| rule.covers(from, to, kind))
        {
            return Fate::Cut;
        }

        let lose = due(&mut self.lose_after[kind.index()]);
        let mut held = self.queueing_delay(from, to, kind, values, now);
        for (_, delay) in self.delays.iter().filter(|(rule, _)| rule.covers(from, to, kind)) {
            held += nanos(*delay);
        }

        let repeat = |network: &mut Self| due(&mut network.repeat_after[kind.index()]);
        self.passing(from, to, held, now, lose, repeat)
    }

    /// Returns the delay in nanoseconds that the link's bandwidth limit adds.
    fn queueing_delay(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        kind: Kind,
        values: impl FnOnce() -> usize,
        now: Time,
    ) -> u64 {
        let overrides = self.link(from, to).overrides.as_deref_mut();
        let (
            Some(Overrides { per_value: Some(per_value), free_at, .. }),
            Kind::Accept | Kind::Fetched,
        ) = (overrides, kind)
        else {
            return 0;
        };

        let free_at = &mut free_at[usize::from(kind == Kind::Fetched)];
        *free_at = (*free_at).max(now).after(*per_value * values() as u32);
        free_at.nanos() - now.nanos()
    }

    /// Decides the fate of a frame between hosts that is not a protocol message.
    pub(crate) fn host_fate(&mut self, from: ReplicaId, to: ReplicaId, now: Time) -> Fate {
        if self.is_blocked(from, to, now) {
            return Fate::Cut;
        }
        self.passing(from, to, 0, now, false, |_| false)
    }

    /// Applies clogging and link quality to a message that is already delayed by `held`
    /// nanoseconds.
    fn passing(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        held: u64,
        now: Time,
        lose: bool,
        repeat: impl FnOnce(&mut Self) -> bool,
    ) -> Fate {
        let link = self.link(from, to);
        let held = held + link.clogged_until.nanos().saturating_sub(now.nanos());
        let quality =
            link.overrides.as_ref().and_then(|overrides| overrides.quality).unwrap_or(self.quality);
        if lose || self.rng.chance(quality.loss) {
            return Fate::Lost;
        }

        let first = Duration::from_nanos(held + quality.delay(&mut self.rng));
        if repeat(self) || self.rng.chance(quality.duplication) {
            return Fate::Twice(first, Duration::from_nanos(held + quality.delay(&mut self.rng)));
        }

        match self.echo {
            Some((share, within)) if self.rng.chance(share) => {
                Fate::Twice(first, self.rng.duration(first, first + within))
            }
            Some(_) | None => Fate::Once(first),
        }
    }
}

const fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

/// Counts down, and returns true once, when the count has run out.
fn due(count: &mut Option<u32>) -> bool {
    match count {
        Some(0) => {
            *count = None;
            true
        }
        Some(left) => {
            *left -= 1;
            false
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(number: u16) -> ReplicaId {
        ReplicaId::new(number)
    }

    fn links(shape: &Shape, replicas: usize) -> Vec<(u16, u16)> {
        let mut network = Network::new(replicas, Rng::new(0));
        network.shape(shape);

        let mut open = Vec::new();
        for a in 1..=replicas as u16 {
            for b in a + 1..=replicas as u16 {
                if !network.is_cut(id(a), id(b)) && !network.is_cut(id(b), id(a)) {
                    open.push((a, b));
                }
            }
        }
        open
    }

    #[test]
    fn shapes_leave_exactly_the_links_of_their_definition() {
        let quorum_loss = Shape::QuorumLoss { hub: id(3) };
        assert_eq!(links(&quorum_loss, 5), [(1, 3), (2, 3), (3, 4), (3, 5)]);

        let constrained = Shape::Constrained { leader: id(1), hub: id(3) };
        assert_eq!(links(&constrained, 5), [(2, 3), (3, 4), (3, 5)]);
        assert_eq!(links(&Shape::Chained(id(1), id(2)), 3), [(1, 3), (2, 3)]);
        assert_eq!(links(&Shape::Isolate(id(2)), 3), [(1, 3)]);
        assert_eq!(links(&Shape::Split(vec![id(1)]), 3), [(2, 3)]);

        let bridge = [(1, 2), (1, 3), (1, 4), (1, 5), (2, 4), (3, 5)];
        assert_eq!(links(&Shape::Bridge(id(1)), 5), bridge);
        let row = Shape::Row([2, 1, 3, 5, 4].map(id).to_vec());
        assert_eq!(links(&row, 5), [(1, 2), (1, 3), (3, 5), (4, 5)]);

        let arms = Shape::Arms([(id(4), id(2)), (id(5), id(3))]);
        assert_eq!(links(&arms, 5), [(1, 2), (1, 3), (2, 3), (2, 4), (3, 5)]);
        assert_eq!(links(&Shape::Mute(id(1)), 3), [(2, 3)]);
        assert_eq!(links(&Shape::Deaf(id(1)), 3), [(2, 3)]);
    }

    #[test]
    fn one_way_cut_leaves_reverse_direction_open() {
        let mut network = Network::new(2, Rng::new(0));
        network.shape(&Shape::OneWay(id(1), id(2)));
        assert_eq!(network.fate(id(1), id(2), Kind::Commit, Time::ZERO), Fate::Cut);
        assert!(matches!(network.fate(id(2), id(1), Kind::Commit, Time::ZERO), Fate::Once(_)));

        let cut = |shape| {
            let mut network = Network::new(3, Rng::new(0));
            network.shape(&shape);
            [(1, 2), (2, 1), (2, 3)].map(|(from, to)| network.is_cut(id(from), id(to)))
        };
        assert_eq!(cut(Shape::Mute(id(1))), [true, false, false]);
        assert_eq!(cut(Shape::Deaf(id(1))), [false, true, false]);
    }

    #[test]
    fn forced_loss_and_duplicate_happen_once() {
        let mut network = Network::new(2, Rng::new(0));
        network.force(Kind::Accept, 1, 1);

        let mut fate = || network.fate(id(1), id(2), Kind::Accept, Time::ZERO);
        let fates: Vec<_> = (0..5).map(|_| fate()).collect();
        assert!(matches!(fates[0], Fate::Once(_)));
        assert_eq!(fates[1], Fate::Lost);

        let twice = fates.iter().filter(|f| matches!(f, Fate::Twice(..)));
        assert_eq!(twice.count(), 1);
    }

    const fn at(millis: u64) -> Time {
        Time::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn timed_cut_expires_and_clog_delivers_at_its_end() {
        let mut network = Network::new(2, Rng::new(0));
        network.cut_until(id(1), id(2), at(10));
        network.clog_until(id(2), id(1), at(50));
        assert_eq!(network.fate(id(1), id(2), Kind::Accept, at(9)), Fate::Cut);
        assert!(matches!(network.fate(id(1), id(2), Kind::Accept, at(10)), Fate::Once(_)));

        let Fate::Once(delay) = network.fate(id(2), id(1), Kind::Accept, at(20)) else {
            panic!("a clogged link must not drop messages");
        };
        assert!(at(20).after(delay) > at(50), "{delay:?}");
        assert!(delay <= Duration::from_millis(35), "{delay:?}");
    }

    #[test]
    fn flapping_link_alternates_between_open_and_cut() {
        let mut network = Network::new(2, Rng::new(0));
        let ms = Duration::from_millis;
        network.flap(id(1), id(2), Flap { period: ms(10), open: ms(4) });
        let mut is_cut = |millis| network.fate(id(1), id(2), Kind::Accept, at(millis)) == Fate::Cut;
        assert_eq!([0, 3, 4, 9, 10, 14].map(&mut is_cut), [false, false, true, true, false, true]);
    }

    #[test]
    fn bandwidth_limit_queues_values_but_not_other_messages() {
        let mut network = Network::new(2, Rng::new(0));
        let ms = Duration::from_millis;
        network.set_time_per_value(id(1), id(2), Some(ms(100)));

        let mut took = |kind, values| match network.fate_of(id(1), id(2), kind, || values, at(0)) {
            Fate::Once(delay) => delay.as_millis() / 100,
            fate @ (Fate::Cut | Fate::Lost | Fate::Twice(..)) => {
                panic!("the network is calm: {fate:?}")
            }
        };

        assert_eq!([took(Kind::Accept, 1), took(Kind::Accept, 3)], [1, 4]);
        assert_eq!([took(Kind::Fetched, 2), took(Kind::Heartbeat, 1)], [2, 0]);
        assert_eq!(network.backlog(id(1), id(2), at(50)), 3);
        assert_eq!(network.backlog(id(2), id(1), at(50)), 0);

        network.set_time_per_value(id(1), id(2), None);
        assert!(
            matches!(network.fate(id(1), id(2), Kind::Accept, at(0)), Fate::Once(d) if d < ms(9))
        );
    }

    #[test]
    fn delay_rules_link_overrides_and_straggler_limit_apply() {
        let mut network = Network::new(3, Rng::new(0));
        let ms = Duration::from_millis;
        network.add_delay(Rule::all(Kind::Accepted), ms(900));

        let delay = |fate| match fate {
            Fate::Once(delay) => delay,
            Fate::Cut | Fate::Lost | Fate::Twice(..) => panic!("the network is calm: {fate:?}"),
        };
        assert!(delay(network.fate(id(1), id(2), Kind::Accepted, at(0))) > ms(900));
        assert!(delay(network.fate(id(1), id(2), Kind::Accept, at(0))) < ms(900));
        network.clear_rules();

        let storm = LinkQuality { loss: 1000, ..LinkQuality::CALM };
        network.set_link_quality(id(1), id(3), Some(storm));
        assert_eq!(network.fate(id(1), id(3), Kind::Accept, at(0)), Fate::Lost);
        assert_ne!(network.fate(id(3), id(1), Kind::Accept, at(0)), Fate::Lost);

        network.set_quality(LinkQuality {
            stragglers: 1000,
            tail_max: ms(2000),
            ..LinkQuality::CALM
        });

        let delays: Vec<_> =
            (0..2000).map(|_| delay(network.fate(id(1), id(2), Kind::Accept, at(0)))).collect();
        assert_eq!(delays.iter().max(), Some(&ms(2000)));

        let late = delays.iter().filter(|delay| **delay > ms(100)).count();
        assert!((10..200).contains(&late), "{late} of 2000 are later than 100 ms");
    }
}
