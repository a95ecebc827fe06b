//! Snapshots and copies of the state: makes, sends, receives and installs them, and trims the log
//! (the Low-Water Mark pattern). See protocol.md §14.
//!
//! This file has the state, and the policy for making snapshots and trimming.
//!
//! # Invariants
//!
//! - Only slots that a durable snapshot includes are trimmed.
//! - Snapshots reach the state machine through the apply queue, in order with values.
//! - The driver never reads or writes an image.
//! - Older snapshots, and the log after them, stay until the state machine includes a newer one.

mod catch_up;
mod checkpoints;
mod interim;
mod log_budget;
mod making;
mod on_disk;
mod records;
mod repair;
mod requests;
mod transfer;
mod trimming;
mod turns;

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::replica::Replica;
use paxos_core::snapshot::SnapshotMeta;

use self::catch_up::CatchUp;
use self::log_budget::PendingTrim;
use self::on_disk::{Download, Incoming, OnDisk, Views};
use self::records::RecordSchedule;
use self::repair::Repair;
use self::requests::HeldSnapshotRequest;
use self::turns::Turns;
use crate::runtime::driver::{Env, Leadership, Links, Log, ProgressTracker};
use crate::runtime::history::HistoryCheck;
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{ImageResult, JobQueue, SnapshotJob, SnapshotRequest};
use crate::runtime::shared::Shared;
use crate::runtime::snapshot::downloads::DownloadShare;
use crate::runtime::snapshot::frame::{CHUNK_HEAD_LEN, Name};
use crate::runtime::snapshot::interim::Interim;
use crate::runtime::snapshot::log_bytes::LogBytes;
use crate::runtime::snapshot::mark::Mark;
use crate::runtime::snapshot::rate_limit::SharedRate;
use crate::runtime::snapshot::receive::Receiver;
use crate::runtime::snapshot::retry::Retry;
use crate::runtime::snapshot::send::Senders;
use crate::runtime::snapshot::shrinking::{Shrinking, StateSize};
use crate::runtime::snapshot::status::{Receiving, SnapshotInfo, SnapshotStatus};
use crate::types::error::MakeSnapshotError;
use crate::types::metrics::Meters;
use crate::types::options::NodeOptions;

/// Initial backoff for automatic snapshots after a failure. It doubles with each further failure.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A second unreadable snapshot within this time is replaced only after a backoff.
const DAMAGE_MEMORY: Duration = Duration::from_secs(600);
/// Minimum number of chunks per timeout, however low the rate limit. Otherwise a slow peer would
/// look dead, and chunks in flight would be requested again. The rate drops to a quarter while the
/// state machine has slots to apply.
const CHUNKS_PER_TIMEOUT: u128 = 8;
/// Snapshots that take more CPU time than this are spaced to take one part in [`CPU_SHARE`] of a core.
/// That time covers encoding and verifying, but not hashing and writing the file. A cheaper snapshot is
/// made whenever the log has grown enough, which doubles what a busy node writes.
const COSTLY: Duration = Duration::from_millis(50);
const CPU_SHARE: u32 = 40;
/// The log may grow to this many times its usual size meanwhile. The journal's budget still applies.
const LOG_FACTOR_MAX: u64 = 8;

/// The state of making a snapshot.
#[derive(Debug)]
struct Maker {
    /// The start time of the snapshot in progress.
    since: Option<Time>,
    /// Requests that the snapshot in progress will answer.
    requests: Vec<SnapshotRequest>,
    /// Requests for the next snapshot, since the current one may lack writes that their callers
    /// saw.
    next: Vec<SnapshotRequest>,
    /// The slot that must be applied before the next requested snapshot starts.
    next_includes: Slot,
    /// The time when the last snapshot finished or the node started.
    last_at: Time,
    retry: Retry,
    took: Duration,
    /// The CPU time of an app's last snapshot, or zero once the log is over its budget.
    cost: Duration,
    failed: Option<String>,
    made: u64,
    is_paced: bool,
}

impl Maker {
    fn new(now: Time) -> Self {
        Self {
            since: None,
            requests: Vec::new(),
            next: Vec::new(),
            next_includes: Slot::ZERO,
            last_at: now,
            retry: Retry::new(RETRY_AFTER),
            took: Duration::ZERO,
            cost: Duration::ZERO,
            failed: None,
            made: 0,
            is_paced: true,
        }
    }

    /// Records, counts and logs the outcome of the snapshot in progress.
    fn finish(
        &mut self,
        result: &Result<SnapshotInfo, MakeSnapshotError>,
        replica: ReplicaId,
        meters: &Meters,
        now: Time,
    ) {
        let replica = replica.number();
        let took = now.since(self.since.take().unwrap_or(now));
        self.failed = result.as_ref().err().map(ToString::to_string);
        let SnapshotInfo { slot, bytes, is_shallow, .. } = match result {
            Ok(info) => *info,
            Err(error) => {
                let again_in = self.retry.failed(now);
                return tracing::warn!(replica, %error, ?again_in, "cannot make a snapshot");
            }
        };

        self.took = took;
        self.last_at = now;
        self.made += 1;
        self.retry.succeeded();

        meters.snapshots_made.add(1);
        if is_shallow {
            meters.shallow_snapshots_made.add(1);
            tracing::debug!(replica, slot = slot.number(), bytes, ?took, "made a shallow snapshot");
        } else {
            meters.full_images_made.add(1);
            tracing::info!(replica, slot = slot.number(), bytes, ?took, "made a snapshot");
        }
    }

    /// Answers the requests for the snapshot that has ended.
    fn answer(&mut self, result: &Result<SnapshotInfo, MakeSnapshotError>) {
        for request in self.requests.drain(..) {
            // The caller may have stopped waiting.
            let _ = request.send(result.clone());
        }
    }
}

/// Returns the chunk size for a rate limit that `shares` peers share.
fn paced_chunk_bytes(
    chunk_bytes: usize,
    bytes_per_second: u64,
    shares: usize,
    timeout: Duration,
) -> usize {
    let bytes_per_timeout =
        u128::from(bytes_per_second).saturating_mul(timeout.as_nanos()) / 1_000_000_000;
    let share = bytes_per_timeout / CHUNKS_PER_TIMEOUT / shares.max(1) as u128;
    usize::try_from(share).unwrap_or(usize::MAX).clamp(1, chunk_bytes)
}

/// The part that is the cause if a node supports no snapshots.
enum Lack {
    Storage,
    Machine,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) history: &'a mut HistoryCheck,
    pub(super) log: &'a Log,
    pub(super) progress: &'a ProgressTracker,
    pub(super) leadership: &'a Leadership,
    /// The last slot at which a majority had this replica's state.
    pub(super) confirmed: Option<Slot>,
    /// Whether the apply task waits before a panic.
    pub(super) is_paused: bool,
}

pub(super) struct Snapshots {
    /// The snapshot thread's queue; `None` if snapshots are not supported.
    jobs_tx: Option<Box<dyn JobQueue<SnapshotJob>>>,
    lack: Lack,
    /// The committed prefix at which the replica needed a snapshot that it cannot take.
    stuck_at: Option<Slot>,
    /// Durable full images, oldest first.
    known: Vec<SnapshotMeta>,
    /// The newest durable shallow snapshot.
    shallow: Option<SnapshotMeta>,
    /// Present if the node makes shallow snapshots.
    on_disk: Option<Box<OnDisk>>,
    /// The state machine's own applied slot at startup. It has no image of an earlier slot.
    included: Slot,
    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only recovery uses it"))]
    self_applied: Slot,
    /// Snapshots that could not be restored at startup, or for a catch-up.
    unrestorable: Vec<Name>,
    /// Snapshots that could not be read since, and that the store still lists.
    damaged: Vec<Name>,
    /// When a snapshot was last found to be unreadable.
    damaged_at: Option<Time>,
    /// Makes the full images.
    maker: Maker,
    interim: Interim,
    catch_up: CatchUp,
    senders: Senders,
    receiver: Receiver,
    download: Download,
    /// The streamed copies to and from this node.
    incoming: Incoming,
    views: Views,
    log: LogBytes,
    shrinking: Shrinking,
    trimmed: Slot,
    /// The last applied slot that the log lost to damage.
    lost_slot: Slot,
    /// The applied slot when the transfer of a peer's snapshot began.
    applied_at_receive_start: Option<Slot>,
    /// The time of the last check for slots to trim and snapshots to remove.
    checked_at: Time,
    /// The newest snapshot when the store was last told which older ones to keep.
    pruned_for: Slot,
    /// The trim that the host asked for, until it is done.
    pending_trim: Option<PendingTrim>,
    /// The host's limits on snapshots in progress. A plain node has none.
    make_permit: Option<Permit>,
    receive_permit: Option<Permit>,
    /// The peer and slot of the replica's latest request for a snapshot, while it lacks a permit.
    deferred: Option<(ReplicaId, Slot)>,
    held_requests: Vec<HeldSnapshotRequest>,
    /// An image of a slot that is applied, and not yet durable in the log.
    early_image: Option<Box<ImageResult>>,
    turns: Turns,
    records: Option<Box<RecordSchedule>>,
    repair: Repair,
}

impl Snapshots {
    pub(super) fn new(
        init: SnapshotInit,
        options: &NodeOptions,
        timeout: Duration,
        now: Time,
    ) -> Self {
        let frame_bytes_max = init.frame_bytes_max;
        let chunk_bytes_max = frame_bytes_max.saturating_sub(CHUNK_HEAD_LEN).max(1);
        let chunk_bytes = options.snapshot_chunk_bytes.min(chunk_bytes_max);
        let rate = |shared: &Option<SharedRate>, own: u64| {
            shared.as_ref().map_or(own, |shared| shared.bytes_per_second().min(own))
        };
        let receive_rate = rate(&init.receive_rate, options.snapshot_receive_bytes_per_second);
        let mut receiver = Receiver::new(
            paced_chunk_bytes(chunk_bytes, receive_rate, 1, timeout),
            receive_rate,
            timeout,
        );
        if let Some(unfinished) = &init.unfinished {
            receiver.holds(unfinished);
        }

        receiver.share_rate(init.receive_rate);
        let send_rate = rate(&init.send_rate, options.snapshot_send_bytes_per_second);
        let peers = options.snapshot_senders_max;
        let mut senders = Senders::new(
            peers,
            paced_chunk_bytes(chunk_bytes, send_rate, peers, timeout),
            send_rate,
            timeout,
        );

        senders.share_rate(init.send_rate);
        let patience = timeout.max(init.fetch_timeout);
        let on_disk = |bytes| Box::new(OnDisk::new(bytes, init.sync_permit, patience, now));
        Self {
            jobs_tx: init.jobs_tx,
            lack: if init.lacks_store { Lack::Storage } else { Lack::Machine },
            stuck_at: None,
            known: init.known,
            shallow: init.shallow,
            on_disk: init.state_bytes.map(on_disk),
            included: init.included,
            self_applied: init.self_applied,
            unrestorable: init.unrestorable,
            damaged: Vec::new(),
            damaged_at: None,
            maker: Maker::new(now),
            interim: init.interim,
            catch_up: CatchUp::default(),
            senders,
            receiver,
            download: Download { share: init.download_share, ..Download::default() },
            incoming: Incoming::new(init.streams && init.mark.is_some()),
            views: Views::new(init.streams, patience),
            log: LogBytes::recalled(&init.weights),
            shrinking: Shrinking::default(),
            trimmed: init.trimmed,
            lost_slot: init.lost_slot,
            applied_at_receive_start: None,
            checked_at: now,
            pruned_for: Slot::ZERO,
            pending_trim: None,
            make_permit: init.make_permit,
            receive_permit: init.receive_permit,
            deferred: None,
            held_requests: Vec::new(),
            early_image: None,
            turns: Turns::default(),
            records: None,
            repair: Repair::default(),
        }
    }

    /// Returns the size of the image that the next one replaces. A state on disk keeps none.
    fn replaced_bytes(&self) -> u64 {
        self.newest().filter(|_| self.on_disk.is_none()).map_or(0, |meta| meta.bytes)
    }

    /// Returns whether the host lets this group make a snapshot now. If not, the group is woken
    /// when it should ask again.
    fn may_make(&mut self, now: Time) -> bool {
        let bytes = self.replaced_bytes();
        self.make_permit.as_mut().is_none_or(|permit| permit.acquire(bytes, now))
    }

    /// Asks `from` for a snapshot, as soon as the host lets this group receive one.
    fn fetch(&mut self, from: ReplicaId, above: Slot, now: Time) {
        if !self.may_ask(now) {
            // The replica asks again.
            return;
        }

        let bytes = self.replaced_bytes();
        if self.receive_permit.as_mut().is_none_or(|permit| permit.acquire(bytes, now)) {
            self.deferred = None;
            self.receiver.wanted(from, above, now);
        } else {
            self.deferred = Some((from, above));
        }
    }

    /// Gives up the permits, and the places in line, that this step had no use for.
    fn settle_permits(&mut self, now: Time) {
        self.settle_download(now);
        if let Some(permit) = &mut self.make_permit {
            permit.settle(self.maker.since.is_some());
        }
        if let Some(on_disk) = &mut self.on_disk
            && let Some(permit) = &mut on_disk.permit
        {
            permit.settle(on_disk.maker.since.is_some());
        }
        if let Some(permit) = &mut self.receive_permit {
            permit.settle(self.receiver.is_active(now));
        }
    }

    /// Returns the maker of the snapshots that let the log be trimmed.
    fn routine_maker(&self) -> &Maker {
        self.on_disk.as_ref().map_or(&self.maker, |on_disk| &on_disk.maker)
    }

    fn routine_maker_mut(&mut self) -> &mut Maker {
        self.on_disk.as_mut().map_or(&mut self.maker, |on_disk| &mut on_disk.maker)
    }

    /// Returns the newest snapshot, full or shallow.
    fn last(&self) -> Option<SnapshotInfo> {
        let shallow = self.shallow.iter().map(SnapshotInfo::of_shallow);
        shallow.chain(self.newest().map(SnapshotInfo::of)).max_by_key(|info| info.slot)
    }

    /// Returns the newest full image.
    fn newest(&self) -> Option<&SnapshotMeta> {
        self.known.last()
    }

    /// Returns the newest snapshot that the state machine includes. A peer's snapshot that was not
    /// restored must not displace the one that the node depends on.
    fn newest_held(&self, applied: Slot) -> Option<Slot> {
        self.held(applied).map(|meta| meta.slot)
    }

    fn held(&self, applied: Slot) -> Option<&SnapshotMeta> {
        let snapshots = self.known.iter().chain(&self.shallow);
        snapshots.filter(|meta| meta.slot <= applied).max_by_key(|meta| meta.slot)
    }

    /// Returns whether the snapshot is not known to be unrestorable.
    fn is_restorable(&self, meta: &SnapshotMeta) -> bool {
        !self.unrestorable.contains(&Name::of(meta))
    }

    /// Replaces the list of snapshots with the store's.
    fn replace_known(&mut self, mut stored: Vec<SnapshotMeta>) {
        self.damaged.retain(|name| stored.iter().any(|meta| Name::of(meta) == *name));
        stored.retain(|meta| self.is_restorable(meta) && !self.damaged.contains(&Name::of(meta)));
        // Keep a snapshot that finished after the store made its list.
        let newest = core::mem::replace(&mut self.known, stored).pop();
        if let Some(meta) = newest.filter(|_| self.on_disk.is_none()) {
            self.insert_known(meta);
        }
    }

    /// Stops offering an unreadable snapshot, and schedules a replacement: at once, because a peer
    /// is waiting for it, unless the disk keeps damaging snapshots.
    fn mark_damaged(&mut self, meta: &SnapshotMeta, now: Time) {
        self.known.retain(|known| known != meta);
        self.damaged.push(Name::of(meta));
        self.lost_slot = self.lost_slot.max(meta.slot);
        if self.damaged_at.replace(now).is_some_and(|last| now.since(last) < DAMAGE_MEMORY) {
            self.maker.retry.failed(now);
        }
    }

    /// Records a durable snapshot.
    fn insert_known(&mut self, meta: SnapshotMeta) {
        let name = Name::of(&meta);
        self.damaged.retain(|damaged| *damaged != name);
        self.shallow.take_if(|shallow| shallow.slot == meta.slot);

        let index = self.known.partition_point(|known| known.slot < meta.slot);
        match self.known.get_mut(index) {
            // The store keeps the later of two snapshots of one slot.
            Some(known) if known.slot == meta.slot => *known = meta,
            Some(_) | None => self.known.insert(index, meta),
        }
    }

    /// Cancels transfers with a peer that disconnected or restarted.
    pub(super) fn on_down(&mut self, peer: ReplicaId) {
        self.senders.on_down(peer);
        self.receiver.on_down(peer);
    }

    /// Counts the bytes of a value delivered to the apply task.
    pub(super) fn count_delivered(&mut self, slot: Slot, bytes: usize) {
        self.log.add(slot, bytes);
    }

    /// Returns the slot from which the log's growth counts, if the last snapshot is of `slot`.
    fn growth_base(&self, slot: Slot) -> Slot {
        self.interim.base_of(slot).max(self.trimmed.min(slot))
    }

    /// Returns whether an automatic snapshot is due, other than an interim one.
    ///
    /// While a newer one is being received, none is due unless the log has grown enough since then.
    /// While a peer is reading one, only the log's size in bytes triggers another.
    fn is_due(&mut self, applied: Slot, options: &NodeOptions, now: Time) -> bool {
        let newest = self.newest();
        let slot = newest.map_or(Slot::ZERO, |meta| meta.slot);
        // Never write more snapshot bytes than log bytes.
        let bytes = options.snapshot_log_bytes.max(newest.map_or(0, |meta| meta.bytes));
        if applied <= slot || applied < self.included || !self.maker.retry.is_due(now) {
            return false;
        }

        let Maker { cost, last_at, .. } = self.maker;
        let is_early = cost > COSTLY && now.since(last_at) < cost * CPU_SHARE;
        let bytes = if is_early { bytes.saturating_mul(LOG_FACTOR_MAX) } else { bytes };

        let is_sending = self.senders.lowest().is_some();
        let has_grown_since = |log: &LogBytes, slot: Slot| {
            let has_enough_slots =
                !is_sending && applied.distance_from(slot) >= options.snapshot_slots;
            log.above(slot) >= bytes || has_enough_slots
        };
        if self.receiver.status().is_some() {
            let since = *self.applied_at_receive_start.get_or_insert(applied);
            return has_grown_since(&self.log, since);
        }

        self.applied_at_receive_start = None;
        slot < self.lost_slot
            || has_grown_since(&self.log, self.growth_base(slot))
            || options
                .snapshot_interval
                .is_some_and(|interval| !is_sending && now.since(self.maker.last_at) >= interval)
    }

    /// Returns the last slot that may be trimmed. `lowest_peer_prefix` is the lowest committed slot
    /// of a connected peer.
    ///
    /// The tail and the slots that peers need are kept, up to the reserve. For peers the reserve
    /// rises to the snapshot's size; otherwise each slow transfer would be followed by another.
    fn trimmable(
        &self,
        applied: Slot,
        lowest_peer_prefix: Option<Slot>,
        options: &NodeOptions,
    ) -> Slot {
        let Some(newest) = self.held(applied) else { return Slot::ZERO };
        let reserve = options.trim_reserve_bytes;
        let tail = Slot::new(applied.number().saturating_sub(options.trim_tail_slots));
        let tail = tail.max(self.log.within(reserve));
        let needed = |prefix: Slot| prefix.max(self.log.within(reserve.max(newest.bytes)));
        lowest_peer_prefix
            .map(needed)
            .map_or(tail, |lowest_peer_prefix| lowest_peer_prefix.min(tail))
            .min(self.interim.base_of(newest.slot))
    }

    /// Returns whether to make a snapshot because the state has become much smaller than the last.
    fn has_shrunk(&mut self, size: &StateSize, now: Time) -> bool {
        let is_free = self.senders.lowest().is_none() && self.receiver.status().is_none();
        // Interim snapshots may have followed the state down, while the ordinary one takes the space.
        let base = self.newest().map(|newest| self.interim.base_of(newest.slot));
        let ordinary = self.known.iter().find(|meta| Some(meta.slot) == base);
        ordinary.or(self.known.last()).is_some_and(|kept| self.shrinking.is_due(kept, size))
            && is_free
            && self.maker.retry.is_due(now)
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.on_disk.is_some()
    }

    pub(super) fn receiving(&self) -> Option<Receiving> {
        self.receiver.status()
    }

    /// Returns whether the apply task waits for the snapshot of a repair.
    pub(super) fn is_repairing(&self) -> bool {
        self.repair.is_fetching()
    }

    /// Sets the time after which a request to the sender of a snapshot is repeated.
    pub(super) fn set_patience(&mut self, patience: Duration) {
        self.receiver.set_patience(patience);
    }

    pub(super) fn status(&self) -> SnapshotStatus {
        let mut sending = self.senders.status();
        for copy in &mut sending {
            if let Some(view) = self.views.meta_for(copy.to) {
                copy.bytes = view.bytes.max(copy.sent_bytes);
            }
        }

        let routine = self.routine_maker();
        SnapshotStatus {
            supported: self.jobs_tx.is_some(),
            last: self.last(),
            last_duration: routine.took,
            making: routine.since.or(self.maker.since).is_some(),
            failed: routine.failed.as_ref().or(self.maker.failed.as_ref()).cloned(),
            full_made: self.maker.made,
            shallow_made: self.on_disk.as_ref().map_or(0, |on_disk| on_disk.maker.made),
            sending,
            receiving: self.receiver.status(),
        }
    }
}

/// The snapshot state found at startup.
#[derive(Debug, Default)]
pub(crate) struct SnapshotInit {
    /// Whether the storage has no snapshot store.
    pub(crate) lacks_store: bool,
    /// Whether a sole founder moves to a floor even if it has no data. Rule B15.
    pub(crate) begins_at_floor: bool,
    pub(crate) jobs_tx: Option<Box<dyn JobQueue<SnapshotJob>>>,
    /// Restorable full images, oldest first.
    pub(crate) known: Vec<SnapshotMeta>,
    /// The shallow snapshot that the node starts from.
    pub(crate) shallow: Option<SnapshotMeta>,
    /// The state machine's estimate of its size, if both it and the store support shallow snapshots.
    pub(crate) state_bytes: Option<u64>,
    /// Whether it also streams its copies.
    pub(crate) streams: bool,
    pub(crate) mark: Option<Mark>,
    /// The state machine's own applied slot.
    pub(crate) included: Slot,
    /// The same, or zero if the state may have come from another replica instead of this log.
    pub(crate) self_applied: Slot,
    /// Stored snapshots that could not be restored.
    pub(crate) unrestorable: Vec<Name>,
    pub(crate) unfinished: Option<SnapshotMeta>,
    pub(crate) interim: Interim,
    /// Cumulative log bytes by slot, for the slots that will not be replayed.
    pub(crate) weights: Vec<(Slot, u64)>,
    pub(crate) trimmed: Slot,
    /// The last applied slot that the log lost to damage.
    pub(crate) lost_slot: Slot,
    pub(crate) frame_bytes_max: usize,
    /// The interval at which a replica repeats its request for a snapshot.
    pub(crate) fetch_timeout: Duration,
    pub(crate) checkpoints: crate::runtime::history::Checkpoints,
    pub(crate) past: Option<crate::runtime::history::PastSlots>,
    /// The rate limits that all groups of a host share.
    pub(crate) send_rate: Option<SharedRate>,
    pub(crate) receive_rate: Option<SharedRate>,
    /// The group's handles to the host's limits on snapshots in progress.
    pub(crate) make_permit: Option<Permit>,
    pub(crate) download_share: DownloadShare,
    pub(crate) sync_permit: Option<Permit>,
    pub(crate) receive_permit: Option<Permit>,
}

impl SnapshotInit {
    pub(crate) fn is_incomplete(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.found.is_some())
    }

    /// Lets command streams begin before the snapshot of `restored`, whose state has this level.
    pub(crate) fn extend_streams(&self, restored: Slot, level: u32, shared: &Shared) {
        // A note of release 0.1.9 has only this.
        if let Some(slots) = self.interim.slots.filter(|slots| slots.contains(restored)) {
            shared.unapplied.recall(slots.streams_after);
        }

        let mut level_since = restored;
        if let Some(past) = self.past.filter(|past| restored <= past.through) {
            shared.unapplied.recall(past.streams_after);
            level_since = level_since.min(past.level_since);
        }
        shared.unapplied.record_level(level_since, level);
    }

    /// Call it before the apply task is built, which would trust the machine's own applied slot.
    pub(crate) fn publish_mark(&self, shared: &Shared) {
        shared.init_state_dir(self.mark.is_some() && self.state_bytes.is_some());
        if self.is_incomplete() {
            shared.init_included(Slot::ZERO);
            shared.set_incomplete(true);
        }
    }
}

#[cfg(test)]
mod tests;
