//! Checks of what a transport does with frames.

use core::time::Duration;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::port::{Channel, CoalesceKey, Frame, Lane, Sent, Transport};
use tokio::time::Instant;

use super::model::{Model, Route};
use super::network::Network;
use super::{AGAIN, FILLING, LANES, LARGE, PATIENCE, QUIET, UNBOUNDED, channel_of, frame};

/// The largest frame for a transport whose limit exceeds [`LARGE`].
const UNLIMITED_SIZE: usize = 4 << 20;
/// A queue counts as unbounded if it holds this many frames, and also [`UNBOUNDED`] bytes.
const UNBOUNDED_FRAMES: usize = 150_000;

/// A frame with its route and its whole content.
struct Outgoing {
    route: Route,
    bytes: Bytes,
    frame: Frame,
}

impl Outgoing {
    /// Splits `bytes` into `parts` chunks. With more than two, there are empty ones too.
    fn new((from, to): (ReplicaId, ReplicaId), lane: Lane, bytes: Bytes, parts: usize) -> Self {
        let offset = |part| bytes.len() * part / parts;
        let mut chunks: Vec<_> =
            (0..parts).map(|n| bytes.slice(offset(n)..offset(n + 1))).collect();
        if parts > 2 {
            for index in [parts, 1, 0] {
                chunks.insert(index, Bytes::new());
            }
        }
        let route = Route { from, to, channel: channel_of(lane) };
        Self { route, bytes, frame: frame(lane, None, chunks) }
    }

    fn on(mut self, channel: Channel) -> Self {
        self.route.channel = channel;
        self.frame.channel = channel;
        self
    }

    fn arrivals(&self, model: &Model) -> usize {
        model.arrivals(self.route, &self.bytes)
    }
}

impl<T: Transport> Network<T> {
    /// Waits for all links, and sends frames over all at once, on each lane and channel.
    pub(super) async fn exchange(&mut self, rule: &str) {
        let pairs = self.pairs();
        for &(at, peer) in &pairs {
            let rule = format!("{rule}: {at} has no Up for the current incarnation of {peer}");
            self.require(&rule, |model| model.is_current(at, peer)).await;
        }

        let mut frames = Vec::new();
        for pair in pairs {
            for (row, lane) in LANES.into_iter().enumerate() {
                for (column, channel) in LANES.map(channel_of).into_iter().enumerate() {
                    let bytes = self.payloads.take(40 - frames.len() % 23);
                    let mut next = Outgoing::new(pair, lane, bytes, 1 + row + column).on(channel);
                    next.frame.key = (column == 0).then_some(CoalesceKey(u64::MAX));
                    frames.push(next);
                }
            }
        }
        self.deliver(rule, frames).await;
    }

    /// Sends to a replica that has just started and is not yet polled, so that its `Up` and the
    /// frames wait together.
    pub(super) async fn send_early(&mut self, to: ReplicaId) {
        self.stalled = Some(to);
        for from in self.peers_of(to) {
            if self.wait(QUIET, |model| model.is_current(from, to)).await {
                let next = Outgoing::new((from, to), Lane::Control, self.payloads.take(32), 1);
                self.model.permit(next.route, &next.bytes);
                self.send(from, to, next.frame);
            }
        }
        self.wait(AGAIN, |_| false).await;
        self.stalled = None;
    }

    /// Sends to a replica that has stopped, while its peers have yet to notice. The replica that now
    /// has its address must not get these frames.
    #[cfg(feature = "quic")]
    pub(super) async fn send_until_down(&mut self, stopped: ReplicaId) {
        for _ in 0..50 {
            for from in self.peers_of(stopped) {
                let next = Outgoing::new((from, stopped), Lane::Log, self.payloads.take(32), 1);
                self.model.permit(next.route, &next.bytes);
                self.send(from, stopped, next.frame);
            }
            if self.wait(AGAIN, self.is_unlinked(stopped)).await {
                return;
            }
        }
    }

    /// Returns whether any frame gets through within `limit`, right or wrong.
    pub(super) async fn carries_within(&mut self, limit: Duration) -> bool {
        let next = Outgoing::new(self.pairs()[0], Lane::Log, self.payloads.take(32), 1);
        self.model.permit(next.route, &next.bytes);
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            self.send(next.route.from, next.route.to, next.frame.clone());
            if self.settles(AGAIN, |model| next.arrivals(model) > 0).await {
                return true;
            }
        }
        false
    }

    /// Repeats each frame until it has arrived.
    async fn deliver(&mut self, rule: &str, mut frames: Vec<Outgoing>) {
        for next in &frames {
            self.model.permit(next.route, &next.bytes);
        }
        let mut deadline = Instant::now() + PATIENCE;
        while let Some(first) = frames.first() {
            let mut pause = AGAIN;
            let mut results = Vec::new();
            for Outgoing { route, bytes, frame } in &frames {
                let size = bytes.len();
                let sent = self.send(route.from, route.to, frame.clone());
                assert!(
                    sent != Sent::TooLarge,
                    "a frame within `frame_bytes_max` must be accepted: {size} bytes"
                );
                pause += Duration::from_micros(size as u64 / 8);
                results.push(sent);
            }
            self.wait(pause, |model| frames.iter().all(|next| next.arrivals(model) > 0)).await;

            if frames.iter().any(|next| next.arrivals(&self.model) > 0) {
                deadline = Instant::now() + PATIENCE;
            } else if Instant::now() > deadline + 4 * pause {
                let Route { from, to, channel } = first.route;
                let rule = format!(
                    "{rule}: {} bytes from {from} to {to}, on {:?} and {channel:?}, never \
                     arrived; `send` returned {:?}",
                    first.bytes.len(),
                    first.frame.lane,
                    results[0],
                );
                self.time_out(&rule, |model| first.arrivals(model) > 0).await;
            }
            frames.retain(|next| next.arrivals(&self.model) == 0);
        }
    }

    /// Returns the size of the largest frame to send.
    fn largest(&mut self) -> usize {
        let limits = self.running().into_iter().map(|id| self.transport(id).frame_bytes_max());
        limits.min().filter(|limit| *limit <= LARGE).unwrap_or(UNLIMITED_SIZE)
    }

    pub(super) fn check_refusals(&mut self) {
        let (from, to) = self.pairs()[0];
        let sent = self.send_unlinked(from, ReplicaId::new(999));
        assert_eq!(sent, Sent::Down, "sending to an unknown replica must return Down");

        let limit = self.transport(from).frame_bytes_max();
        if limit > LARGE {
            return self.report.skip("frames over 4 MiB: `frame_bytes_max` exceeds 64 MiB");
        }
        let bytes = self.payloads.take(limit + 1);
        for lane in LANES {
            for parts in [1, 3] {
                let frame = Outgoing::new((from, to), lane, bytes.clone(), parts).frame;
                let sent = self.send(from, to, frame);
                assert_eq!(sent, Sent::TooLarge, "an oversized frame must be rejected");
            }
        }
    }

    pub(super) async fn check_sizes(&mut self) {
        let rule = "frames of every size up to `frame_bytes_max` must arrive";
        let largest = self.largest();
        let pairs = self.pairs();

        let near_powers =
            (1..=16).flat_map(|power| [(1 << power) - 1, 1 << power, (1 << power) + 1]);
        for (index, size) in near_powers.chain([(1 << 20) + 1, largest]).enumerate() {
            let lane = if size <= 4096 { LANES[index / 2 % 3] } else { LANES[1 + index % 2] };
            let bytes = self.payloads.take(size.min(largest));
            let next = Outgoing::new(pairs[index % pairs.len()], lane, bytes, 1 + index % 5);
            self.deliver(rule, vec![next]).await;
        }

        // The fragments of concurrent frames must not mix. One `writev` takes only 1,024 chunks.
        let mut frames = Vec::new();
        for &pair in &pairs {
            for (lane, parts) in [(Lane::Log, 1100), (Lane::Bulk, 2)] {
                frames.push(Outgoing::new(
                    pair,
                    lane,
                    self.payloads.take(largest.min(70_000)),
                    parts,
                ));
            }
        }
        self.deliver(rule, frames).await;

        // A node retransmits the same bytes.
        for byte in [0, 0xff, b'\n', b' '].repeat(2) {
            let next = Outgoing::new(pairs[0], Lane::Log, vec![byte; 32].into(), 1);
            self.deliver("frames of any content must arrive, even if repeated", vec![next]).await;
        }
    }

    pub(super) async fn check_bounds(&mut self) {
        let size = self.largest().min(FILLING);
        for lane in LANES {
            let is_unbounded =
                self.holds(lane, size, (UNBOUNDED / size).min(UNBOUNDED_FRAMES)).await
                    && self.holds(lane, 16, UNBOUNDED_FRAMES).await;
            assert!(!is_unbounded, "the queue for each peer must be bounded, but {lane:?} is not");
            self.exchange("a link must carry frames again after its queue was full").await;
        }
    }

    /// Returns whether `count` frames all wait for a peer that does not read.
    async fn holds(&mut self, lane: Lane, size: usize, count: usize) -> bool {
        let (from, to) = self.pairs()[0];
        let next = Outgoing::new((from, to), lane, self.payloads.take(size), 1);
        self.model.permit(next.route, &next.bytes);

        self.stalled = Some(to);
        let mut queued = 0;
        while queued < count && self.send(from, to, next.frame.clone()) == Sent::Queued {
            queued += 1;
            if queued % 64 == 0 {
                self.wait(Duration::ZERO, |_| true).await;
                tokio::task::yield_now().await;
            }
        }
        self.stalled = None;

        let mut arrived = 0;
        while arrived < queued && self.wait(QUIET, |model| next.arrivals(model) > arrived).await {
            arrived = next.arrivals(&self.model);
        }
        queued == count && arrived >= count
    }

    /// Checks that the members neither link to `outsider`, which runs, nor deliver its frames.
    pub(super) async fn check_excluded(&mut self, outsider: ReplicaId, rule: &str) {
        let mut frames = Vec::new();
        for id in self.peers_of(outsider) {
            let next = Outgoing::new((outsider, id), Lane::Log, self.payloads.take(32), 1);
            self.model.permit(next.route, &next.bytes);
            frames.push(next);
        }
        for _ in 0..15 {
            for next in &frames {
                let sent = self.send_unlinked(next.route.to, outsider);
                assert_eq!(sent, Sent::Down, "{rule}: sending to {outsider} must return Down");
                self.send(outsider, next.route.to, next.frame.clone());
            }
            let is_admitted = |model: &Model| {
                frames
                    .iter()
                    .any(|next| next.arrivals(model) > 0 || model.is_up(next.route.to, outsider))
            };
            assert!(!self.wait(AGAIN, is_admitted).await, "{rule}: a member admitted {outsider}");
        }
    }
}
