//! Keeps views of the state open for peers and backups, and abandons them before they fill the disk.
//!
//! A backup file begins with its image's length and digest, so a backup gets two views of one slot:
//! the first is measured, and the second is read.

mod kept;

use core::task::{Poll, Waker};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Wake;

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::membership::Membership;
use paxos_core::port::DiskSpace;
use paxos_core::snapshot::{ImageDigest, SnapshotMeta};

use self::kept::Kept;
use super::offers::Unconfirmed;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::Env;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::mailbox::copies::{CopyJob, OpenedViews};
use crate::runtime::mailbox::{ApplyMsg, OpenRequest, OpenSnapshot, SnapshotJob};
use crate::runtime::shared::Shared;
use crate::runtime::snapshot::frame::{Name, SnapshotFrame};
use crate::runtime::snapshot::receive::COPY_SILENCES;
use crate::runtime::snapshot::retry::Retry;
use crate::runtime::snapshot::send::Wanted;
use crate::runtime::snapshot::view::{View, ViewReader, ViewReply, ViewRequest};

/// A view is abandoned if its stream neither yields nor wakes for this long.
const STALL_MAX: Duration = Duration::from_secs(300);
const SPACE_INTERVAL: Duration = Duration::from_millis(50);
/// The same for views that nobody reads yet. Each busy group of a host has those during a backup.
const UNREAD_SPACE_INTERVAL: Duration = Duration::from_millis(500);
/// A view must leave a quarter of the space that was free when it was opened, within these limits.
const RESERVE_BYTES_MIN: u64 = 4 << 20;
const RESERVE_BYTES_MAX: u64 = 4 << 30;
const UNUSED: &str = "it is no longer read";

#[derive(Debug)]
pub(in super::super) struct Views {
    /// Whether the state machine streams.
    pub(super) is_enabled: bool,
    /// The interval within which a peer repeats a request.
    pub(super) timeout: Duration,
    pub(super) unconfirmed: Unconfirmed,
    /// The slot of each peer's state that an operator has given up.
    pub(super) allowed: BTreeMap<ReplicaId, Slot>,
    /// The peers whose last report, however old, showed no state.
    stateless: BTreeSet<ReplicaId>,
    by_id: BTreeMap<u64, Entry>,
    last_id: u64,
    /// The states that backups have yet to read, by the number of their cut.
    kept: BTreeMap<u64, Kept>,
    /// After a failure, peers are sent to other replicas for a while.
    retry: Retry,
    /// The time of the next measurement of the disk, or `None` during one.
    measure_at: Option<Time>,
    /// The free space before the recent views that ran out of it. A database may not return what they
    /// took, so the reserve of the next must not shrink.
    base_bytes: u64,
}

#[derive(Debug)]
struct Entry {
    reader: Reader,
    /// Present once the views are open. It has the state's estimated size, and a peer's token.
    meta: Option<SnapshotMeta>,
    /// The snapshot thread reads the first.
    views: Vec<Arc<View>>,
    job: Option<Job>,
    free_bytes_at_start: Option<u64>,
}

#[derive(Debug)]
enum Reader {
    Peer {
        id: ReplicaId,
        token: ImageDigest,
        heard_at: Time,
        has_ended: bool,
    },
    /// The request, until it has been answered.
    Backup(Option<OpenRequest>),
    /// The backup with this cut, which has not asked yet.
    Kept(u64),
}

/// A peer's read, or else a measurement. It is submitted again whenever the stream wakes.
#[derive(Debug)]
struct Job {
    wanted: Option<Wanted>,
    wake: Arc<WakeDriver>,
    is_submitted: bool,
    began_at: Time,
    submitted_at: Time,
}

#[derive(Debug)]
struct WakeDriver {
    is_woken: AtomicBool,
    shared: Weak<Shared>,
}

impl Wake for WakeDriver {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.shared.upgrade().iter().for_each(|shared| shared.wake());
    }
}

impl Job {
    fn new(wanted: Option<Wanted>, shared: &Arc<Shared>, now: Time) -> Self {
        let wake = Arc::new(WakeDriver { is_woken: true.into(), shared: Arc::downgrade(shared) });
        Self { wanted, wake, is_submitted: false, began_at: now, submitted_at: now }
    }
}

impl Entry {
    fn new(reader: Reader) -> Self {
        Self { reader, meta: None, views: Vec::new(), job: None, free_bytes_at_start: None }
    }

    fn peer(&self) -> Option<(ReplicaId, ImageDigest)> {
        if let Reader::Peer { id, token, .. } = self.reader { Some((id, token)) } else { None }
    }

    fn is_unused(&self, silence: Duration, now: Time) -> bool {
        match &self.reader {
            Reader::Peer { heard_at, .. } => now.since(*heard_at) >= silence,
            Reader::Backup(Some(request)) => request.is_closed(),
            Reader::Backup(None) => self.views.iter().all(|view| Arc::strong_count(view) == 1),
            Reader::Kept(_) => false,
        }
    }

    fn take_due_job(&mut self, id: u64, now: Time) -> Option<SnapshotJob> {
        let job = self.job.as_mut().filter(|job| !job.is_submitted)?;
        if !job.wake.is_woken.swap(false, Ordering::AcqRel) {
            return None;
        }

        job.is_submitted = true;
        job.submitted_at = now;
        let request = match job.wanted {
            Some(Wanted { offset, len, .. }) => ViewRequest::Read { offset, len },
            None => ViewRequest::Measure,
        };
        let view = Arc::clone(self.views.first()?);
        Some(SnapshotJob::PollView { id, view, request, waker: Waker::from(Arc::clone(&job.wake)) })
    }
}

/// Returns whether a view must go, now that the free space has changed from `before` to `free`.
fn is_short(base: u64, before: u64, free: u64, log_space: DiskSpace) -> bool {
    let reserve = match log_space {
        DiskSpace::Ample => base.max(before) / 4,
        DiskSpace::Full => base.max(before) / 2,
    };
    free < before.min(reserve.clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX))
}

impl Views {
    pub(in super::super) fn new(is_enabled: bool, timeout: Duration) -> Self {
        Self {
            is_enabled,
            timeout,
            unconfirmed: Unconfirmed::new(),
            allowed: BTreeMap::new(),
            stateless: BTreeSet::new(),
            by_id: BTreeMap::new(),
            last_id: 0,
            kept: BTreeMap::new(),
            retry: Retry::new(timeout * 4),
            measure_at: Some(Time::ZERO),
            base_bytes: 0,
        }
    }

    pub(in super::super) fn is_busy(&self) -> bool {
        !self.by_id.is_empty() || !self.unconfirmed.is_empty()
    }

    pub(in super::super) fn wake_at(&self) -> Option<Time> {
        self.measure_at.filter(|_| !self.by_id.is_empty())
    }

    pub(in super::super) fn note_report(&mut self, peer: ReplicaId, is_stateless: bool) {
        if is_stateless {
            self.stateless.insert(peer);
        } else {
            self.stateless.remove(&peer);
        }
    }

    /// Returns whether a voter other than `receiver` has no state, or is about to replace it.
    pub(super) fn doubts_other_than(&self, receiver: ReplicaId, membership: &Membership) -> bool {
        let readers = self.by_id.values().filter_map(|entry| Some(entry.peer()?.0));
        let mut doubted = readers.chain(self.stateless.iter().copied());
        doubted.any(|peer| peer != receiver && membership.voter_index(peer).is_some())
    }

    fn ids_where(&self, is_chosen: impl Fn(&Entry) -> bool) -> Vec<u64> {
        self.by_id.iter().filter(|(_, entry)| is_chosen(entry)).map(|(id, _)| *id).collect()
    }

    /// Describes the view that is open for a peer.
    pub(in super::super) fn meta_for(&self, peer: ReplicaId) -> Option<&SnapshotMeta> {
        let is_own = |entry: &&Entry| entry.peer().is_some_and(|(id, _)| id == peer);
        self.by_id.values().find(is_own)?.meta.as_ref()
    }

    pub(super) fn offer_for(&self, peer: ReplicaId, token: ImageDigest) -> Option<SnapshotMeta> {
        self.meta_for(peer).filter(|meta| meta.digest == token).cloned()
    }

    pub(in super::super) fn serves(&self, peer: ReplicaId, name: Name) -> bool {
        self.meta_for(peer).is_some_and(|meta| Name::of(meta) == name)
    }

    /// Finds a peer's view, and records that it is still wanted.
    fn touch(&mut self, peer: ReplicaId, token: ImageDigest, now: Time) -> Option<&mut Entry> {
        let entry = self.by_id.values_mut().find(|entry| entry.peer() == Some((peer, token)))?;
        if let Reader::Peer { heard_at, .. } = &mut entry.reader {
            *heard_at = now;
        }
        Some(entry)
    }
}

impl Snapshots {
    fn open_views(&mut self, env: &Env, reader: Reader, count: usize, holdings: Bytes) {
        let views = &mut self.views;
        views.last_id += 1;

        let id = views.last_id;
        views.by_id.insert(id, Entry::new(reader));
        env.apply_tx.send(ApplyMsg::Copy(Box::new(CopyJob::OpenViews { id, count, holdings })));
    }

    pub(super) fn open_views_for_backup(&mut self, env: &Env, request: OpenRequest) {
        self.open_views(env, Reader::Backup(Some(request)), 2, Bytes::new());
    }

    /// Opens a view for a peer's request, unless it has one. Returns false if it gets none.
    pub(super) fn open_view_for(
        &mut self,
        env: &Env,
        peer: ReplicaId,
        token: ImageDigest,
        holdings: Bytes,
        now: Time,
    ) -> bool {
        if self.views.touch(peer, token, now).is_some() {
            return true;
        }

        self.close_view_of(peer);
        let views = &self.views;
        let readers = views.by_id.values().filter_map(Entry::peer).count();
        let may_open = readers < env.options.snapshot_senders_max && views.retry.is_due(now);
        if may_open {
            let reader = Reader::Peer { id: peer, token, heard_at: now, has_ended: false };
            self.open_views(env, reader, 1, holdings);
        }
        may_open
    }

    pub(super) fn on_views_opened(
        &mut self,
        deps: &mut Deps<'_>,
        id: u64,
        opened: Result<OpenedViews, String>,
        now: Time,
    ) {
        let OpenedViews { head, state_bytes, images } = match opened {
            Ok(opened) => opened,
            Err(cause) => return self.abandon_view(deps.env, id, cause, now),
        };
        let described = Self::describe_snapshot(deps, &head);
        let encoded = head.encode();
        let views = images.into_iter().map(|image| View::new(encoded.clone(), image.0)).collect();

        let Some((entry, mut meta)) = self.views.by_id.get_mut(&id).zip(described) else {
            self.submit_snapshot_job(SnapshotJob::CloseViews(views, UNUSED.to_owned()));
            return self.close_view(id, "the membership after its slot is not known yet");
        };
        meta.bytes = state_bytes;
        meta.digest = entry.peer().map_or_default(|(_, token)| token);
        entry.meta = Some(meta.clone());
        entry.views = views;

        if let Some(((peer, _), on_disk)) = entry.peer().zip(self.on_disk.as_mut()) {
            on_disk.pins.on_view(peer, &meta, now);
            self.checkpoint_own(deps.history, &meta);
        } else if matches!(entry.reader, Reader::Backup(_)) {
            entry.job = Some(Job::new(None, &deps.env.shared, now));
        }
    }

    /// Queues a peer's read of its view. Returns a sign of life if an earlier one takes long.
    pub(in super::super) fn on_view_read(
        &mut self,
        env: &Env,
        from: ReplicaId,
        name: Name,
        offset: u64,
        len: u32,
        now: Time,
    ) -> Option<SnapshotFrame> {
        let entry = self.views.touch(from, name.digest, now)?;
        let meta = entry.meta.as_ref()?;
        self.on_disk.as_mut()?.pins.on_view_read(from, meta, now);

        let endless = [SnapshotMeta { bytes: u64::MAX, ..meta.clone() }];
        self.senders.read(from, name, offset, len, &endless, now);
        let is_slow = now.since(entry.job.as_ref()?.began_at) >= env.config.election_timeout;
        is_slow.then_some(SnapshotFrame::Preparing { bytes: meta.bytes })
    }

    /// Has the snapshot thread read a chunk, from the peer's view or from a stored image.
    pub(in super::super) fn read_chunk(&mut self, env: &Env, wanted: Wanted, now: Time) {
        match self.views.touch(wanted.to, wanted.meta.digest, now) {
            // The peer's session has expired during a read, and it will ask again.
            Some(Entry { job: Some(_), .. }) => self.senders.reply(&wanted, None),
            Some(entry) => entry.job = Some(Job::new(Some(wanted), &env.shared, now)),
            None => self.submit_snapshot_job(SnapshotJob::Read(wanted)),
        }
    }

    pub(in super::super) fn on_view_polled(
        &mut self,
        env: &Env,
        id: u64,
        polled: Poll<Result<ViewReply, String>>,
        now: Time,
    ) {
        let Some(entry) = self.views.by_id.get_mut(&id) else { return };
        let reply = match polled {
            Poll::Pending => return entry.job.iter_mut().for_each(|job| job.is_submitted = false),
            Poll::Ready(Err(cause)) => return self.abandon_view(env, id, cause, now),
            Poll::Ready(Ok(reply)) => reply,
        };

        match (entry.job.take().and_then(|job| job.wanted), reply, &mut entry.reader) {
            (Some(wanted), ViewReply::Bytes(bytes), _) => {
                self.senders.was_read(&wanted, Some(bytes));
            }
            (Some(wanted), ViewReply::End(total), Reader::Peer { has_ended, .. }) => {
                let end = SnapshotFrame::End { name: Name::of(&wanted.meta), total };
                self.senders.reply(&wanted, Some(end));
                if !core::mem::replace(has_ended, true) {
                    self.on_view_ended(env, now);
                }
            }
            (None, ViewReply::End(total), Reader::Backup(request)) => {
                let Some((request, meta)) = request.take().zip(entry.meta.clone()) else { return };
                let meta = SnapshotMeta { bytes: total.bytes, digest: total.digest, ..meta };
                entry.views.remove(0);

                let reader = Box::new(ViewReader::new(Arc::clone(&entry.views[0]), &meta));
                // The caller may have stopped waiting.
                let _ = request.send(Ok(OpenSnapshot { meta, reader }));
                self.on_view_ended(env, now);
            }
            _ => unreachable!("a peer reads its view, and a backup measures it"),
        }
    }

    fn on_view_ended(&mut self, env: &Env, now: Time) {
        env.shared.meters.copies_streamed.add(1);
        self.views.retry.succeeded();
        self.report_image(env, None, now);
    }

    pub(in super::super) fn tend_views(&mut self, env: &Env, now: Time) {
        if !self.views.is_busy() {
            return;
        }

        self.expire_unconfirmed(env, now);
        if env.shared.is_incomplete() {
            self.close_views("this replica's state is incomplete");
        } else if env.shared.visibility.refuses(Use::Copy) {
            self.close_views("this replica's state differs from the cluster's");
        }
        let silence = self.views.timeout * COPY_SILENCES;
        for id in self.views.ids_where(|entry| entry.is_unused(silence, now)) {
            self.close_view(id, UNUSED);
        }

        let is_stalled = |job: &Job| now.since(job.submitted_at) >= STALL_MAX;
        for id in self.views.ids_where(|entry| entry.job.iter().any(is_stalled)) {
            self.abandon_view(
                env,
                id,
                format!("the state machine's image stalled for {STALL_MAX:?}"),
                now,
            );
        }

        let views = &mut self.views;
        let Some(jobs_tx) = &self.jobs_tx else { return };
        if views.wake_at().is_some_and(|at| at <= now) {
            views.measure_at = None;
            jobs_tx.push(SnapshotJob::MeasureSpace);
        }
        for job in views.by_id.iter_mut().filter_map(|(id, entry)| entry.take_due_job(*id, now)) {
            jobs_tx.push(job);
        }
    }

    pub(in super::super) fn abandon_views_if_short(
        &mut self,
        deps: &Deps<'_>,
        free_bytes: u64,
        now: Time,
    ) {
        let views = &mut self.views;
        let is_unread = views.by_id.values().all(|entry| matches!(entry.reader, Reader::Kept(_)));
        let is_slow = is_unread && !views.by_id.is_empty();
        views.measure_at =
            Some(now.after(if is_slow { UNREAD_SPACE_INTERVAL } else { SPACE_INTERVAL }));
        if self.on_disk.as_ref().is_some_and(|on_disk| on_disk.failed_at.is_none()) {
            views.base_bytes = 0;
        }

        let mut short = Vec::new();
        for (id, entry) in &mut views.by_id {
            let before = *entry.free_bytes_at_start.get_or_insert(free_bytes);
            let holds_space = !matches!(entry.reader, Reader::Peer { has_ended: true, .. });
            if holds_space && is_short(views.base_bytes, before, free_bytes, deps.log.disk_space())
            {
                views.base_bytes = views.base_bytes.max(before);
                short.push((*id, before));
            }
        }

        for (id, before) in short {
            let cause = format!(
                "the free space fell from {before} to {free_bytes} bytes during a copy, so lower \
                 the load, raise the snapshot rates or enlarge the volume"
            );
            self.abandon_view(deps.env, id, cause, now);
        }
    }

    fn abandon_view(&mut self, env: &Env, id: u64, cause: String, now: Time) {
        if !self.views.by_id.contains_key(&id) {
            return;
        }

        self.close_view(id, &cause);
        self.views.retry.failed(now);
        env.shared.meters.views_abandoned.add(1);
        self.report_image(env, Some(cause), now);
    }

    pub(in super::super) fn close_view_of(&mut self, peer: ReplicaId) {
        let is_own = |entry: &Entry| entry.peer().is_some_and(|(id, _)| id == peer);
        for id in self.views.ids_where(is_own) {
            self.close_view(id, UNUSED);
        }
    }

    pub(in super::super) fn close_views(&mut self, cause: &str) {
        for id in self.views.ids_where(|_| true) {
            self.close_view(id, cause);
        }
    }

    /// A peer's next read is answered with `Gone`.
    fn close_view(&mut self, id: u64, cause: &str) {
        let Some(entry) = self.views.by_id.remove(&id) else { return };
        match entry.reader {
            Reader::Peer { id: peer, has_ended, .. } => {
                self.senders.retain(|other| other != peer);
                // A peer that has the whole copy needs the log after it.
                if let Some(on_disk) = self.on_disk.as_mut().filter(|_| !has_ended) {
                    on_disk.pins.on_view_closed(peer);
                }
            }
            // The caller may have stopped waiting.
            Reader::Backup(Some(request)) => drop(request.send(Err(cause.to_owned()))),
            Reader::Backup(None) => {}
            Reader::Kept(cut) => drop(self.views.kept.insert(cut, Kept::Lost(cause.to_owned()))),
        }
        self.submit_snapshot_job(SnapshotJob::CloseViews(entry.views, cause.to_owned()));
    }
}
