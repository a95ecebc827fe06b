//! Moves the snapshot that repairs a diverged state or ends a backlog, by the ordinary snapshot transfer.
//!
//! # Invariants
//!
//! - During a repair, snapshots are fetched only from its source, if it has one.
//! - A repair is abandoned only before its snapshot is durable, or if that cannot be read.

use core::time::Duration;

use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::pacing::Backoff;
use paxos_core::snapshot::SnapshotMeta;

use super::{Deps, Snapshots};
use crate::runtime::driver::leadership::Replacement;
use crate::runtime::driver::{Env, Links};
use crate::runtime::mailbox::{Image, ImageResult, RepairSender};

/// The interval between requests while the source makes its snapshot.
const ASK_INTERVAL: Duration = Duration::from_millis(20);
/// The patience with a source doubles after each abandoned repair, this many times at most.
const DOUBLINGS_MAX: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Repair {
    /// On a source: the image of a verdict's slot, until it can be written.
    image: Option<Box<ImageResult>>,
    fetch: Option<Box<Fetch>>,
    abandoned: u32,
}

/// The download that the apply task is waiting for.
#[derive(Debug)]
struct Fetch {
    above: Slot,
    /// `None` if the peers are asked in turn.
    source: Option<ReplicaId>,
    asks: usize,
    incarnation: Option<Incarnation>,
    snapshot_tx: RepairSender,
    began: Time,
    ask_at: Time,
    peer_timeout: Duration,
    held_bytes: u64,
    progressed_at: Time,
    /// Whether it only spares the replica a backlog (N18).
    is_optional: bool,
}

impl Repair {
    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.is_some()
    }

    pub(super) fn make_optional(&mut self) {
        self.fetch.iter_mut().for_each(|fetch| fetch.is_optional = true);
    }

    pub(super) fn is_optional(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.is_optional)
    }

    /// Lets the apply task go on with its backlog, if the source has nothing to offer.
    pub(super) fn on_refused(&mut self, peer: ReplicaId) {
        self.fetch.take_if(|fetch| fetch.is_optional && fetch.source == Some(peer));
    }

    /// Keeps waiting for a source that is still making its image.
    pub(super) fn on_preparing(&mut self, peer: ReplicaId, now: Time) {
        if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.source == Some(peer)) {
            fetch.progressed_at = now;
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_fetching() || self.image.is_some()
    }

    /// Returns the slot above which a snapshot is needed, even if the replica has committed it.
    pub(super) fn wanted_above(&self) -> Option<Slot> {
        self.fetch.as_ref().map(|fetch| fetch.above)
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.fetch.as_ref().map(|fetch| fetch.ask_at)
    }
}

impl Snapshots {
    /// Starts fetching a snapshot above a slot, unless another one is being installed.
    pub(crate) fn begin_repair(
        &mut self,
        links: &Links,
        above: Slot,
        source: Option<ReplicaId>,
        snapshot_tx: RepairSender,
        peer_timeout: Duration,
        now: Time,
    ) {
        // A copy that the state machine has begun to take cannot be undone, so the repair must not
        // race with it.
        if self.incoming.is_active() || !self.receiver.cancel() {
            return;
        }

        self.deferred = None;
        self.repair.fetch = Some(Box::new(Fetch {
            above,
            source,
            asks: 0,
            incarnation: source.and_then(|source| links.incarnation_of(source)),
            snapshot_tx,
            began: now,
            ask_at: now,
            peer_timeout: Backoff::with_doublings(peer_timeout, DOUBLINGS_MAX)
                .pause_after(self.repair.abandoned),
            held_bytes: 0,
            progressed_at: now,
            is_optional: false,
        }));
    }

    /// Passes the downloaded snapshot to the apply task. `None` if it cannot be read.
    pub(super) fn finish_repair(&mut self, meta: SnapshotMeta, image: Option<Image>, now: Time) {
        if let Some((fetch, image)) = self.repair.fetch.take().zip(image) {
            self.on_fetched(&fetch, now);
            // The apply task may have stopped.
            let _ = fetch.snapshot_tx.send((meta, image));
        } else {
            self.receiver.restored();
        }
    }

    fn on_fetched(&mut self, fetch: &Fetch, now: Time) {
        self.repair.abandoned = 0;
        self.catch_up.on_copied(now.since(fetch.began));
    }

    #[inline]
    pub(super) fn tend_repair(&mut self, deps: &mut Deps<'_>, now: Time) {
        if self.repair.is_busy() {
            self.write_repair_image(deps, now);
            self.fetch_repair_image(deps, now);
        }
    }

    fn write_repair_image(&mut self, deps: &mut Deps<'_>, now: Time) {
        let may_write =
            self.repair.image.is_some() && self.maker.since.is_none() && self.may_make(now);
        let Some(image) = self.repair.image.take_if(|_| may_write) else { return };

        let newest = self.newest().map(|meta| meta.slot);
        if !matches!(&*image, ImageResult::Image(head, _) if Some(head.slot) <= newest) {
            self.maker.since = Some(now);
            self.on_image(deps, *image, now);
        }
    }

    fn fetch_repair_image(&mut self, deps: &Deps<'_>, now: Time) {
        // The apply task has taken a streamed copy.
        if let Some(fetch) = self.repair.fetch.take_if(|fetch| fetch.snapshot_tx.is_closed()) {
            self.on_fetched(&fetch, now);
        }
        let Some(fetch) = &mut self.repair.fetch else { return };
        // Such a copy has its own timeouts.
        if self.incoming.is_active() {
            fetch.progressed_at = now;
            fetch.ask_at = now.after(deps.env.config.heartbeat_interval);
            return;
        }

        let held_bytes = self.receiver.status().map_or(0, |status| status.held_bytes);
        if held_bytes > fetch.held_bytes {
            fetch.held_bytes = held_bytes;
            fetch.progressed_at = now;
        }

        // A source that has restarted may run another release.
        let is_gone = fetch.source.is_some_and(|source| {
            deps.links.incarnation_of(source) != fetch.incarnation || !deps.replica.hears(source)
        });
        let is_stalled = now.since(fetch.progressed_at) >= fetch.peer_timeout;
        if (is_gone || is_stalled) && self.receiver.cancel() {
            tracing::warn!(
                replica = deps.env.id.number(),
                source = fetch.source.map(ReplicaId::number),
                "cannot fetch the snapshot for a repair or a catch-up"
            );
            self.deferred = None;
            self.repair.fetch = None;
            self.repair.abandoned = self.repair.abandoned.saturating_add(1);
        } else if fetch.ask_at <= now {
            fetch.ask_at = now.after(ASK_INTERVAL);
            fetch.asks += 1;
            let next_peer = || deps.links.incarnations().keys().cycle().nth(fetch.asks).copied();
            if let Some(source) = fetch.source.or_else(next_peer) {
                let above = fetch.above;
                self.fetch(source, above, now);
            }
        }
    }

    /// Keeps the image of a verdict's slot, until it can be written.
    pub(crate) fn offer_repair_image(&mut self, image: ImageResult) {
        self.repair.image = Some(Box::new(image));
    }

    pub(crate) fn replacement(&self, env: &Env, now: Time) -> Replacement {
        match self.repair.fetch.as_deref() {
            Some(fetch) if now.since(fetch.began) >= env.config.election_timeout => {
                Replacement::Slow
            }
            None if !self.is_replacing_state(env) => Replacement::None,
            Some(_) | None => Replacement::Running,
        }
    }
}
