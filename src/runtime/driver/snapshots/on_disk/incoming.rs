//! Asks for a streamed copy, passes it to the apply task, and stores its head as a shallow snapshot.
//!
//! # Invariants
//!
//! - A list of holdings serves at most one copy, which carries its token.
//! - Once the apply task has a copy, only its report ends that copy.

use bytes::Bytes;
use futures::{StreamExt, stream};
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::InstallError;
use paxos_core::snapshot::{ImageDigest, SnapshotMeta};
use paxos_core::trace::Event;
use tokio::sync::mpsc;

use crate::runtime::driver::links::upgrade::CONFIRMATIONS;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::driver::{Env, Links};
use crate::runtime::history::HistoryCheck;
use crate::runtime::mailbox::copies::{CopyEvent, CopyFailure, CopyJob, Holdings, Piece};
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{ApplyMsg, Image, SnapshotJob};
use crate::runtime::snapshot::frame::{
    CHUNK_HEAD_LEN, CopyRequest, HOLDINGS_BYTES_MAX, Name, SnapshotFrame,
};
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::receive::Act;
use crate::runtime::snapshot::view::Total;

/// The download runs ahead of the state machine by at most this much.
const BUFFER_BYTES: u64 = 4 << 20;
/// The disk is measured after each this many bytes of a copy.
const MEASURE_BYTES: u64 = 1 << 20;
/// A copy must leave an eighth of the state's size free, or this much.
const RESERVE_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(in super::super) struct Incoming {
    /// Whether the state machine streams, and its state can be marked as incomplete.
    pub(super) is_enabled: bool,
    listing: Listing,
    /// The number of lists of holdings so far.
    lists: u64,
    /// Whether a copy has failed its check, so that the next one must reuse nothing.
    is_tainted: bool,
    /// When an incomplete state asks the next peer, and the peer that it asked last.
    ask_at: Time,
    asked: Option<ReplicaId>,
    /// When the peers are next told whether the state is incomplete.
    pub(super) announce_at: Option<Time>,
    /// The free space that the next copy waits for, because the last one has run out of it.
    awaited_bytes: u64,
    /// Whether the replica waits before a panic, or for the copy that takes it past one.
    follows_panic: bool,
    transfer: Option<Box<Transfer>>,
}

#[derive(Debug, Default)]
enum Listing {
    #[default]
    None,
    /// The replica has asked once for a snapshot above this slot, and may yet find a log.
    Wanted(Slot),
    Requested,
    Ready(Holdings),
}

#[derive(Debug)]
struct Transfer {
    from: ReplicaId,
    /// As offered: with the state's estimated size, and the token as its digest.
    meta: SnapshotMeta,
    pieces_tx: Option<mpsc::UnboundedSender<Piece>>,
    given_bytes: u64,
    consumed_bytes: u64,
    /// The free space at the last measurement.
    free_bytes: u64,
    total: Option<Total>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    CheckingSpace(Holdings, mpsc::UnboundedReceiver<Piece>),
    Writing,
    Saving { meta: SnapshotMeta, head: Bytes, submit_at: Option<Time> },
    Installing,
}

impl Incoming {
    pub(in super::super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, ..Self::default() }
    }

    pub(in super::super) fn is_active(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns the estimated size of the copy in progress, or zero.
    pub(in super::super) fn offered_bytes(&self) -> u64 {
        self.transfer.as_ref().map_or(0, |transfer| transfer.meta.bytes)
    }

    pub(in super::super) fn is_announcing(&self) -> bool {
        self.announce_at.is_some()
    }

    pub(in super::super) fn is_from(&self, peer: ReplicaId) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.from == peer)
    }

    /// Ends the stream that the state machine may be waiting for.
    pub(in super::super) fn interrupt(&mut self) {
        self.transfer.iter_mut().for_each(|transfer| transfer.pieces_tx = None);
    }
}

/// During a larger copy, a read would time out, while a rejection lets its client try another node.
const AWAITED_COPY_BYTES_MAX: u64 = 16 << 20;

impl Snapshots {
    /// Returns whether the state is incomplete, or is about to be.
    pub(crate) fn is_replacing_state(&self, env: &Env) -> bool {
        env.shared.is_incomplete() || self.incoming.is_active()
    }

    /// Returns the slot above which a snapshot is needed, even if the replica has committed it.
    pub(in super::super) fn state_wanted_above(&self, env: &Env) -> Option<Slot> {
        let incomplete = env.shared.is_incomplete().then(|| env.shared.applied());
        self.repair.wanted_above().or(incomplete)
    }

    /// Asks for new holdings, which the apply task lists once it has deleted the damaged files. Damage
    /// during a copy stops the node instead.
    #[cfg(feature = "service")]
    pub(crate) fn on_state_damaged(&mut self, env: &Env, failure: crate::types::error::StopReason) {
        if self.incoming.is_active() {
            return env.shared.fail(failure);
        }
        self.incoming.listing = Listing::Requested;
        env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::ListHoldings)));
    }

    /// Identifies the newest list of holdings among those of all incarnations.
    fn copy_token(&self, env: &Env) -> ImageDigest {
        let boot = u128::from(env.incarnation.boot()) << 96;
        let nonce = u128::from(env.incarnation.nonce()) << 64;
        ImageDigest(boot | nonce | u128::from(self.incoming.lists))
    }

    /// Asks for a streamed copy where that is possible, and otherwise for a staged image.
    pub(in super::super) fn send_ask(
        &mut self,
        deps: &mut Deps<'_>,
        to: ReplicaId,
        above: Slot,
        wanted: Option<Name>,
        now: Time,
    ) {
        let may_stage = !self.download.is_short(now);
        let may_stream = self.incoming.is_enabled && self.receiver.is_asking(to);

        let frame = if !may_stream {
            may_stage.then_some(SnapshotFrame::Ask { above, wanted })
        } else if deps.links.releases().has_announced(to) {
            self.copy_request(deps, to, above, may_stage).map(SnapshotFrame::AskCopy)
        } else {
            // The request depends on the peer's announcement, which may have been lost.
            deps.links.announce(deps.env, to, true);
            None
        };

        // The replica asks again, also if the request is lost.
        match frame {
            Some(frame) => drop(Self::send_snapshot(deps.env, deps.links, to, &frame)),
            None => self.receiver.refused(to),
        }
    }

    /// Returns `None` until the holdings are listed.
    fn copy_request(
        &mut self,
        deps: &Deps<'_>,
        to: ReplicaId,
        above: Slot,
        may_stage: bool,
    ) -> Option<CopyRequest> {
        // A verdict or a panic has its own evidence, and an incomplete state has nothing to lose.
        let needs_evidence = (!self.repair.is_fetching() || self.repair.is_optional())
            && !deps.env.shared.is_incomplete()
            && deps.links.releases().knows(to, CONFIRMATIONS);
        let confirmed_at =
            if needs_evidence { deps.env.own_claim().confirmed_at() } else { Slot::ZERO };

        let token = self.copy_token(deps.env);
        let room = deps.links.transport().frame_bytes_max().saturating_sub(CHUNK_HEAD_LEN);
        let lowest =
            if deps.env.shared.is_incomplete() { Slot::ZERO } else { deps.env.shared.applied() };
        let incoming = &mut self.incoming;

        match &incoming.listing {
            Listing::Ready(Holdings { discards, list, .. }) if *discards >= lowest => {
                let is_usable = !incoming.is_tainted && list.len() <= room.min(HOLDINGS_BYTES_MAX);
                let holdings = if is_usable { list.clone() } else { Bytes::new() };
                return Some(CopyRequest {
                    above,
                    token,
                    discards: *discards,
                    may_stage,
                    confirmed_at,
                    holdings,
                });
            }
            Listing::Requested => {}
            Listing::Wanted(earlier) if *earlier == above => {
                incoming.listing = Listing::Requested;
                deps.env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::ListHoldings)));
            }
            Listing::None | Listing::Wanted(_) | Listing::Ready(_) => {
                incoming.listing = Listing::Wanted(above);
            }
        }
        None
    }

    pub(in super::super) fn on_copy_offer(
        &mut self,
        deps: &Deps<'_>,
        from: ReplicaId,
        meta: SnapshotMeta,
        now: Time,
    ) {
        // A copy that was made for an earlier list of holdings would leave out data that this
        // replica no longer has.
        if meta.digest != self.copy_token(deps.env) || !self.receiver.is_asking(from) {
            return;
        }

        let is_wanted = match deps.replica.accepts_snapshot(&meta) {
            Err(InstallError::Old { .. }) => self.state_wanted_above(deps.env).is_some(),
            accepted => accepted.is_ok(),
        };
        let may_receive = self.receive_permit.as_ref().is_none_or(Permit::is_held);
        if !(is_wanted && may_receive && self.may_download(meta.bytes)) {
            return self.receiver.refused(from);
        }

        let incoming = &mut self.incoming;
        let Listing::Ready(holdings) = core::mem::take(&mut incoming.listing) else { return };
        let (pieces_tx, pieces_rx) = mpsc::unbounded_channel();
        self.receiver.begin_copy(from, &meta, now);
        incoming.transfer = Some(Box::new(Transfer {
            from,
            meta,
            pieces_tx: Some(pieces_tx),
            given_bytes: 0,
            consumed_bytes: 0,
            free_bytes: 0,
            total: None,
            stage: Stage::CheckingSpace(holdings, pieces_rx),
        }));

        // They would keep the old state's space.
        self.close_views("this replica is replacing its state");
        self.submit_snapshot_job(SnapshotJob::MeasureSpace);
    }

    /// Interrupts a copy that is about to fill the disk, which would stop the node.
    pub(in super::super) fn interrupt_copy_if_short(
        &mut self,
        env: &Env,
        free_bytes: u64,
        now: Time,
    ) {
        let incoming = &mut self.incoming;
        let Some(transfer) = &mut incoming.transfer else { return };
        let before = core::mem::replace(&mut transfer.free_bytes, free_bytes);
        let reserve = (transfer.meta.bytes / 8).min(RESERVE_BYTES_MAX);

        if free_bytes < before.min(reserve) && transfer.total.is_none() {
            transfer.pieces_tx = None;
            incoming.awaited_bytes = reserve;
            self.report_image(
                env,
                Some(format!("a copy has left only {free_bytes} bytes free")),
                now,
            );
        }
    }

    /// Hands the copy to the apply task, if it fits in place of the old state.
    pub(in super::super) fn begin_copy_if_it_fits(
        &mut self,
        deps: &mut Deps<'_>,
        free_bytes: u64,
        now: Time,
    ) {
        let Some(transfer) = &mut self.incoming.transfer else { return };
        let Stage::CheckingSpace(holdings, _) = &transfer.stage else { return };
        if transfer.pieces_tx.is_none() {
            return self.end_copy(deps.env, deps.links, false, now);
        }

        // An incomplete state may not know its size.
        let needed = if deps.env.shared.is_incomplete() {
            self.incoming.awaited_bytes
        } else {
            transfer.meta.bytes.saturating_sub(holdings.state_bytes)
        };
        if free_bytes < needed {
            let cause =
                format!("the state needs {needed} free bytes, but the disk has {free_bytes}");
            self.report_image(deps.env, Some(cause), now);
            return self.end_copy(deps.env, deps.links, true, now);
        }

        if let Stage::CheckingSpace(Holdings { discards, .. }, pieces_rx) =
            core::mem::replace(&mut transfer.stage, Stage::Writing)
        {
            let meta = SnapshotMeta { bytes: u64::MAX, ..transfer.meta.clone() };
            tracing::info!(
                replica = deps.env.id.number(),
                from = %transfer.from,
                slot = meta.slot.number(),
                "receiving a copy of the state"
            );
            let job = CopyJob::Receive { meta, discards, pieces_rx };
            deps.env.apply_tx.send(ApplyMsg::Copy(Box::new(job)));
        }
    }

    pub(in super::super) fn on_copy_total(&mut self, from: ReplicaId, name: Name, total: Total) {
        if let Some(transfer) = &mut self.incoming.transfer
            && (transfer.from, Name::of(&transfer.meta)) == (from, name)
        {
            transfer.total = Some(total);
            self.receiver.copy_ends_at(total.bytes);
        }
    }

    /// Carries out an action of the receiver on the apply task's stream, in place of the store.
    pub(in super::super) fn feed_copy(&mut self, env: &Env, action: Act) {
        let Some(transfer) = &mut self.incoming.transfer else { return };
        let piece = match action {
            Act::Write(bytes) => {
                transfer.given_bytes += bytes.len() as u64;
                if let Some(jobs_tx) = &self.jobs_tx
                    && transfer.given_bytes % MEASURE_BYTES < bytes.len() as u64
                {
                    jobs_tx.push(SnapshotJob::MeasureSpace);
                }

                // The next step takes the next chunk.
                env.shared.wake();
                Some(Piece::Bytes(bytes))
            }
            Act::Finish(_) => transfer.total.map(Piece::End),
            Act::Abandon | Act::Send(..) | Act::Hold(_) | Act::Restore(_) => None,
        };

        match piece.zip(transfer.pieces_tx.as_ref()) {
            // If the apply task has dropped the stream, it reports why.
            Some((piece, pieces_tx)) => drop(pieces_tx.send(piece)),
            None => transfer.pieces_tx = None,
        }
    }

    pub(crate) fn on_copy_event(&mut self, deps: &mut Deps<'_>, event: CopyEvent, now: Time) {
        let incoming = &mut self.incoming;
        match event {
            CopyEvent::Opened(id, opened) => {
                self.on_views_opened(deps, id, opened.map_err(|why| why.to_string()), now);
            }
            CopyEvent::Kept(cut, opened) => {
                self.on_kept_views_opened(deps, cut, opened.map_err(|why| why.to_string()), now);
            }
            CopyEvent::Holdings(holdings) => {
                incoming.lists += 1;
                incoming.listing = Listing::Ready(holdings);
            }
            CopyEvent::Consumed(bytes) => {
                incoming.transfer.iter_mut().for_each(|transfer| transfer.consumed_bytes = bytes);
            }
            CopyEvent::Synced { head, state_bytes } => {
                self.on_copy_synced(deps.history, &head, state_bytes, now);
            }
            CopyEvent::Failed(failure) => {
                tracing::info!(replica = deps.env.id.number(), ?failure, "a copy has ended early");
                if failure == CopyFailure::Corrupt {
                    incoming.is_tainted = true;
                    self.report_image(
                        deps.env,
                        Some("a peer's copy has failed its check".to_owned()),
                        now,
                    );
                }
                self.end_copy(deps.env, deps.links, failure == CopyFailure::Corrupt, now);
            }
        }
    }

    fn on_copy_synced(
        &mut self,
        history: &mut HistoryCheck,
        head: &Head,
        state_bytes: u64,
        now: Time,
    ) {
        self.on_disk.iter_mut().for_each(|on_disk| on_disk.state_bytes = state_bytes);
        self.incoming.is_tainted = false;
        self.incoming.awaited_bytes = 0;
        let Some(transfer) = &mut self.incoming.transfer else { return };

        let (meta, head) = head.to_shallow(transfer.meta.clone());
        transfer.stage = Stage::Saving { meta: meta.clone(), head, submit_at: Some(now) };
        self.checkpoint_received(history, &meta);
    }

    /// Has the apply task take up the new state, now that its snapshot is durable. Rule N14.
    pub(in super::super) fn on_copy_saved(
        &mut self,
        deps: &mut Deps<'_>,
        saved: Result<SnapshotMeta, String>,
        now: Time,
    ) {
        let Some(transfer) = &mut self.incoming.transfer else { return };
        let Stage::Saving { head, submit_at, .. } = &mut transfer.stage else { return };
        let Ok(meta) = saved else {
            *submit_at = Some(now.after(deps.env.config.election_timeout));
            return self.report_image(deps.env, saved.err(), now);
        };

        let image = Image(stream::iter([Ok(head.clone())]).boxed());
        transfer.stage = Stage::Installing;
        deps.replica.handle_snapshot(&meta);
        deps.env.shared.meters.snapshots_received.add(1);
        self.report_image(deps.env, None, now);
        deps.env.trace(now, || Event::SnapshotKept { slot: meta.slot });

        self.known.retain(|full| full.slot != meta.slot);
        self.shallow = Some(meta.clone());
        deps.env.apply_tx.send(ApplyMsg::Restore(meta, image));
    }

    /// Forgets the copy in progress, if there is one, and the holdings.
    pub(in super::super) fn end_copy(
        &mut self,
        env: &Env,
        links: &mut Links,
        has_failed: bool,
        now: Time,
    ) {
        self.incoming.listing = Listing::None;
        let Some(transfer) = self.incoming.transfer.take() else { return };
        self.receiver.end_copy(has_failed, now);
        self.incoming.asked = Some(transfer.from);

        // If this is lost, the view expires.
        Self::send_snapshot(
            env,
            links,
            transfer.from,
            &SnapshotFrame::Gone { name: Name::of(&transfer.meta) },
        );
    }

    pub(in super::super) fn tend_incoming(&mut self, deps: &mut Deps<'_>, now: Time) {
        self.announce_if_stateless(deps, now);
        let Some(transfer) = &mut self.incoming.transfer else {
            return self.ask_if_incomplete(deps.env, deps.links, now);
        };

        if transfer.given_bytes < transfer.consumed_bytes + BUFFER_BYTES {
            self.receiver.written(Name::of(&transfer.meta), transfer.given_bytes, now);
        }
        if let Stage::Saving { meta, head, submit_at } = &mut transfer.stage
            && submit_at.take_if(|at| *at <= now).is_some()
        {
            let job = SnapshotJob::SaveCopied(meta.clone(), head.clone());
            self.submit_snapshot_job(job);
        }
    }

    /// Asks the peers in turn. The replica does not if its log has caught up, and a repair asks only
    /// its own source.
    fn ask_if_incomplete(&mut self, env: &Env, links: &Links, now: Time) {
        let incoming = &mut self.incoming;
        if !env.shared.is_incomplete() || self.repair.is_fetching() || now < incoming.ask_at {
            return;
        }

        let peers = || links.connected();
        let next = peers().find(|peer| Some(*peer) > incoming.asked).or_else(|| peers().next());
        let Some(peer) = next else { return };
        incoming.ask_at = now.after(env.config.fetch_timeout);
        incoming.asked = next;
        self.fetch(peer, env.shared.applied(), now);
    }

    /// Reads wait for a short copy after a panic, because a rollout may cause one on most nodes at once.
    pub(crate) fn refuses_reads(&self, env: &Env) -> bool {
        let incoming = &self.incoming;
        let may_wait = incoming.follows_panic && incoming.offered_bytes() <= AWAITED_COPY_BYTES_MAX;
        env.shared.is_damaged() || env.shared.is_incomplete() && !may_wait
    }

    pub(crate) fn note_stuck(&mut self, env: &Env, is_stuck: bool) {
        // The panic ends a moment before the copy is complete.
        let follows_panic = &mut self.incoming.follows_panic;
        *follows_panic = is_stuck || *follows_panic && env.shared.is_incomplete();
    }
}
