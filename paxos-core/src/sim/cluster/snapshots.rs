//! Creates, transfers and installs the snapshots of bare replicas (protocol.md §14).
//!
//! This does a host's work in small steps (write or send a chunk, finish the image, notify the
//! replica), and a fault may occur between any two.
//!
//! # Invariants
//!
//! - A replica is notified of a snapshot or an install only after the image is finished.
//! - A replica creates at most one image and receives at most one at a time.

use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use super::host::Process;
use crate::ids::{GroupId, ReplicaId, Slot};
use crate::output::InstallError;
use crate::port::{SnapshotStore, SnapshotWriter, StorageError};
use crate::sim::check::Invariant;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::network::Fate;
use crate::sim::env::rng::mix;
use crate::sim::report::marks::Mark;
use crate::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};
use crate::trace::Event;

/// The group of every simulated cluster.
const GROUP: GroupId = GroupId::new(1);
/// Maximum chunk size in bytes, before scaling.
const CHUNK: u64 = 96;
/// Per-mille chance that a snapshot step crashes the replica during the fault phase.
const CRASHES: u32 = 15;

/// The snapshot format: the state hash, the slot, and filler whose length depends on the hash.
pub(crate) struct Image;

impl Image {
    /// Encodes a state. Equal states at one slot give equal images.
    pub(crate) fn of(slot: Slot, state: u64, scale: u64) -> Bytes {
        let words = state % 40 * scale;
        let mut image = Vec::with_capacity(8 * (2 + words as usize));
        image.extend_from_slice(&state.to_le_bytes());
        image.extend_from_slice(&slot.number().to_le_bytes());

        let mut word = mix(state ^ slot.number());
        for _ in 0..words {
            word = mix(word);
            image.extend_from_slice(&word.to_le_bytes());
        }
        Bytes::from(image)
    }

    /// Decodes the state from an image, or returns `None` if it is not a valid image of `slot`.
    fn state(slot: Slot, image: &[u8], scale: u64) -> Option<u64> {
        let state = u64::from_le_bytes(*image.first_chunk()?);
        (Self::of(slot, state, scale) == image).then_some(state)
    }
}

/// A message of the snapshot transfer protocol.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotMessage {
    /// Asks for a snapshot above this slot.
    Ask(Slot),
    /// Offers the sender's newest snapshot.
    Offer(SnapshotMeta),
    /// Requests the chunk of an image at this offset.
    Read(Slot, ImageDigest, u64),
    /// Carries the requested chunk.
    Chunk(Slot, ImageDigest, u64, Bytes),
    /// Reports that the image was removed.
    Gone(Slot, ImageDigest),
}

/// The snapshot operation to advance.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Task {
    Create,
    Receive,
}

struct Creating {
    meta: SnapshotMeta,
    image: Bytes,
    at: usize,
    /// `None` once the image is finished.
    writer: Option<Box<dyn SnapshotWriter>>,
}

struct Receiving {
    meta: SnapshotMeta,
    from: ReplicaId,
    /// Bytes received at the last progress check.
    seen: u64,
    /// `None` once the image is finished.
    writer: Option<Box<dyn SnapshotWriter>>,
}

/// The snapshot work of one incarnation.
#[derive(Default)]
pub(crate) struct SnapshotState {
    store: Option<Box<dyn SnapshotStore>>,
    /// The slot of the newest durable snapshot.
    newest: Slot,
    creating: Option<Creating>,
    receiving: Option<Receiving>,
}

impl fmt::Debug for SnapshotState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let creating = self.creating.as_ref().map(|creating| (&creating.meta, creating.at));
        let receiving = self
            .receiving
            .as_ref()
            .map(|receiving| (&receiving.meta, receiving.from, receiving.seen));
        f.debug_struct("Keeper")
            .field("newest", &self.newest)
            .field("making", &creating)
            .field("taking", &receiving)
            .finish_non_exhaustive()
    }
}

impl SnapshotState {
    pub(crate) fn new(store: Option<Box<dyn SnapshotStore>>, newest: Slot) -> Self {
        Self { store, newest, creating: None, receiving: None }
    }

    /// Takes the store for a host, which manages its own snapshots.
    pub(crate) fn take_store(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.store.take()
    }
}

/// Reads a snapshot and returns its state hash.
pub(crate) fn read_state(
    store: &mut dyn SnapshotStore,
    meta: &SnapshotMeta,
    scale: u64,
) -> Result<u64, StorageError> {
    let lost = || StorageError::Corrupt { what: format!("the image of {} is gone", meta.slot) };
    let mut reader = store.open(meta)?.ok_or_else(lost)?;
    let mut image = Vec::new();
    while (image.len() as u64) < meta.bytes {
        let part = reader.read_at(image.len() as u64, 64)?;
        if part.is_empty() {
            return Err(lost());
        }
        image.extend_from_slice(&part);
    }
    Image::state(meta.slot, &image, scale).ok_or_else(lost)
}

impl Cluster {
    fn snapshot_state(&mut self, id: ReplicaId) -> &mut SnapshotState {
        &mut self.node_mut(id).snapshot_state
    }

    /// Returns the slot of the newest durable snapshot that the current incarnation knows of.
    pub(crate) fn newest_snapshot(&self, id: ReplicaId) -> Slot {
        self.node(id).snapshot_state.newest
    }

    /// Returns whether a replica has received part of an image, but not all of it.
    pub(crate) fn is_receiving(&self, id: ReplicaId) -> bool {
        let receiving = self.node(id).snapshot_state.receiving.as_ref();
        let held =
            |receiving: &Receiving| receiving.writer.as_ref().map_or(0, |writer| writer.held());
        receiving.is_some_and(|receiving| (1..receiving.meta.bytes).contains(&held(receiving)))
    }

    fn do_soon(&mut self, id: ReplicaId, task: Task) {
        let generation = self.node(id).generation;
        let most = self.options.disk_delay_max;
        let delay = self.rng.duration(Duration::from_micros(10), most);
        self.queue(self.now.after(delay), Due::Snapshot(id, generation, task));
    }

    /// Randomly crashes the replica at this step, and returns whether it did.
    fn fails_now(&mut self, id: ReplicaId) -> bool {
        let fails = self.under_faults && self.rng.chance(CRASHES);
        if fails {
            self.crash(id);
            let longest = self.options.election_timeout();
            let down = self.rng.duration(Duration::from_millis(1), longest);
            self.restart_after(id, down);
        }
        fails
    }

    /// Abandons the images in progress after an I/O error. Any other error stops the process.
    fn image_failed(&mut self, id: ReplicaId, error: StorageError) {
        if !matches!(error, StorageError::Io { .. }) {
            return self.storage_failed(id, error);
        }

        self.check.storage_failed(id, &error, false);
        self.remark(format!("{id} gives an image up: {error}"));

        let snapshot_state = self.snapshot_state(id);
        snapshot_state.creating = None;
        snapshot_state.receiving = None;
    }

    /// Abandons an incoming image once a committed snapshot of that slot or a later one exists
    /// locally. A snapshot that was received but turned out unreadable is received again.
    fn drop_stale_receive(&mut self, id: ReplicaId) {
        let committed = self.glance(id).map_or(Slot::ZERO, |glance| glance.committed);
        let SnapshotState { newest, receiving, .. } = &mut self.node_mut(id).snapshot_state;
        let made = committed.min(*newest);
        let is_old =
            |receiving: &mut Receiving| receiving.writer.is_some() && receiving.meta.slot <= made;
        if receiving.take_if(is_old).is_some() {
            self.coverage.hit(Mark::InstallOvertaken);
        }
    }

    // Creating snapshots.

    /// Has a running bare replica start a snapshot of its applied state, unless one is in progress
    /// or up to date.
    pub fn snapshot(&mut self, id: ReplicaId) {
        let slot = self.node(id).applied;
        let state = self.check.state_of(id);
        let scale = self.options.image_scale;
        let node = self.node_mut(id);
        let Some(replica) = node.process.as_mut().and_then(Process::replica) else { return };
        let Some(governs) = replica.memberships_above(slot) else { return };

        let SnapshotState { store: Some(store), newest, creating: None, .. } =
            &mut node.snapshot_state
        else {
            return;
        };
        if slot <= *newest {
            return;
        }

        let image = Image::of(slot, state, scale);
        let mut hasher = ImageHasher::new();
        hasher.update(&image);

        let writer = match store.create(GROUP) {
            Ok(writer) => writer,
            Err(error) => return self.image_failed(id, error),
        };

        let bytes = image.len() as u64;
        let digest = hasher.finish();
        let clock = self.check.clock_through(slot);
        let meta = SnapshotMeta { group: GROUP, slot, clock, governs, bytes, digest };
        self.check.snapshot_made(id, &meta);
        self.snapshot_state(id).creating =
            Some(Creating { meta, image, at: 0, writer: Some(writer) });
        self.do_soon(id, Task::Create);
    }

    /// Runs the next step of creating or receiving a snapshot.
    pub(crate) fn snapshot_step(&mut self, id: ReplicaId, task: Task) {
        if self.fails_now(id) {
            return;
        }
        match task {
            Task::Create => self.make(id),
            Task::Receive => self.take(id),
        }
    }

    fn draw_chunk_len(&mut self) -> usize {
        self.rng.between(1, CHUNK * self.options.image_scale) as usize
    }

    fn make(&mut self, id: ReplicaId) {
        let Some(mut creating) = self.snapshot_state(id).creating.take() else { return };
        let done = match creating.writer.take() {
            Some(mut writer) if creating.at < creating.image.len() => {
                let rest = creating.image.len() - creating.at;
                let end = creating.at + rest.min(self.draw_chunk_len());
                let written = writer.write(&creating.image[creating.at..end]);
                creating.at = end;
                creating.writer = Some(writer);
                written
            }
            Some(writer) => {
                let finished = writer.finish(&creating.meta);
                if finished.is_ok() {
                    self.kept(id, &creating.meta);
                }
                finished
            }
            None => {
                self.input(id, |replica, _| replica.handle_snapshot(&creating.meta));
                if self.options.trim {
                    // Use this snapshot's slot: a newer one may have been received but not
                    // installed yet.
                    self.trim_behind(id, creating.meta.slot);
                }
                return;
            }
        };

        match done {
            Ok(()) => {
                self.snapshot_state(id).creating = Some(creating);
                self.do_soon(id, Task::Create);
            }
            Err(error) => self.image_failed(id, error),
        }
    }

    /// Records a durable snapshot.
    pub(crate) fn kept(&mut self, id: ReplicaId, meta: &SnapshotMeta) {
        let newest = &mut self.snapshot_state(id).newest;
        *newest = meta.slot.max(*newest);
        self.totals.snapshots += 1;
        self.check.snapshot_kept(id, meta);
        self.observe(|observer| observer.kept(id, meta));
        self.log(id, &Event::SnapshotKept { slot: meta.slot });
    }

    /// Trims the log behind a snapshot that the replica knows of. Keeps a random tail, sometimes
    /// keeps the slots that connected peers lack, and sometimes removes older snapshots.
    fn trim_behind(&mut self, id: ReplicaId, made: Slot) {
        let tail = self.rng.below(self.options.tail_max + 1);
        let holds = self.rng.chance(500);
        let removes = self.rng.chance(500);
        let Some(glance) = self.glance(id) else { return };
        let node = self.node_mut(id);
        let mut through = made.min(glance.applied);
        through = Slot::new(through.number().saturating_sub(tail));

        let Some(replica) = node.process.as_mut().and_then(Process::replica) else { return };
        let lowest = replica.peer_prefixes().map(|(_, slot)| slot).min();
        let held_back = holds && lowest.is_some_and(|lowest| lowest < through);
        if held_back {
            through = lowest.unwrap_or(through);
        }

        // An older snapshot that was received but not installed is removed too.
        node.snapshot_state.receiving.take_if(|receiving| {
            removes && receiving.writer.is_none() && receiving.meta.slot < made
        });

        let store = node.snapshot_state.store.as_mut().filter(|_| removes);
        if let Some(Err(error)) = store.map(|store| store.remove_below(GROUP, made)) {
            return self.image_failed(id, error);
        }

        if held_back {
            self.coverage.hit(Mark::TrimHeldBack);
        }
        self.trim_through(id, through);
    }

    /// Trims a bare replica's log up to its newest snapshot or its applied slot, whichever is
    /// lower.
    pub(crate) fn trim_all(&mut self, id: ReplicaId) {
        if let Some(glance) = self.glance(id) {
            let through = self.snapshot_state(id).newest.min(glance.applied);
            self.trim_through(id, through);
        }
    }

    /// Trims the log of a bare replica.
    fn trim_through(&mut self, id: ReplicaId, through: Slot) {
        let node = self.node_mut(id);
        let Some(replica) = node.process.as_mut().and_then(Process::replica) else { return };
        if through <= node.trimmed {
            return;
        }

        let trimmed = replica.trim(through);
        node.trimmed = through;
        if let Err(error) = trimmed {
            let detail = || format!("{id} refuses to trim {through}: {error}");
            self.check.fail(Invariant::SnapshotFirst, detail);
        }

        self.totals.trims += 1;
        self.drain(id);
    }

    // Receiving snapshots.

    /// Starts or continues a snapshot transfer for a replica whose peers have trimmed the slots it
    /// needs.
    pub(crate) fn snapshot_wanted(&mut self, id: ReplicaId, from: ReplicaId, above: Slot) {
        self.log(id, &Event::SnapshotWanted { from, above });
        self.observe(|observer| observer.wants(id, from));

        let SnapshotState { store: Some(store), receiving, .. } =
            &mut self.node_mut(id).snapshot_state
        else {
            return;
        };
        if let Some(under_way) = receiving.as_mut().filter(|receiving| receiving.meta.slot > above)
        {
            let Some(writer) = &under_way.writer else { return };
            let held = writer.held();
            let before = under_way.seen;
            under_way.seen = held;

            if held > before {
                return;
            }

            // Another peer may have the same image and can resume the transfer.
            let changed = core::mem::replace(&mut under_way.from, from) != from;
            if changed && held > 0 {
                self.coverage.hit(Mark::SnapshotOfTwo);
            }
            return self.read_on(id);
        }

        *receiving = None;
        match store.unfinished(GROUP) {
            Ok(Some(meta)) if meta.slot > above => self.begin_receiving(id, from, meta),
            Ok(Some(_) | None) => self.send_snapshot_message(id, from, SnapshotMessage::Ask(above)),
            Err(error) => self.image_failed(id, error),
        }
    }

    fn begin_receiving(&mut self, id: ReplicaId, from: ReplicaId, meta: SnapshotMeta) {
        let Some(store) = &mut self.snapshot_state(id).store else { return };
        let writer = match store.receive(&meta) {
            Ok(writer) => writer,
            Err(error) => return self.image_failed(id, error),
        };
        let held = writer.held();
        if held > 0 {
            self.coverage.hit(Mark::SnapshotResumed);
        }

        self.snapshot_state(id).receiving =
            Some(Receiving { meta, from, seen: held, writer: Some(writer) });
        self.read_on(id);
    }

    /// Requests the next chunk, or schedules finishing the image if it is complete.
    fn read_on(&mut self, id: ReplicaId) {
        let Some(Receiving { meta, from, writer: Some(writer), .. }) =
            &self.snapshot_state(id).receiving
        else {
            return;
        };

        let held = writer.held();
        let from = *from;
        if held < meta.bytes {
            let message = SnapshotMessage::Read(meta.slot, meta.digest, held);
            self.send_snapshot_message(id, from, message);
        } else {
            self.do_soon(id, Task::Receive);
        }
    }

    fn send_snapshot_message(&mut self, from: ReplicaId, to: ReplicaId, message: SnapshotMessage) {
        let (first, again) = match self.network.host_fate(from, to, self.now) {
            Fate::Cut | Fate::Lost => return,
            Fate::Once(delay) => (delay, None),
            Fate::Twice(delay, again) => (delay, Some(again)),
        };

        let message = Box::new(message);
        if let Some(again) = again {
            let message = message.clone();
            self.queue(self.now.after(again), Due::SnapshotMessage { from, to, message });
        }
        self.queue(self.now.after(first), Due::SnapshotMessage { from, to, message });
    }

    /// Handles a snapshot transfer message.
    pub(crate) fn snapshot_message(
        &mut self,
        id: ReplicaId,
        from: ReplicaId,
        message: SnapshotMessage,
    ) {
        match message {
            SnapshotMessage::Ask(above) => match self.snapshots_of(id) {
                Ok(mut known) => {
                    if let Some(newest) = known.pop().filter(|meta| meta.slot > above) {
                        self.send_snapshot_message(id, from, SnapshotMessage::Offer(newest));
                    } else if self.check.has_rotted(id) {
                        // A node whose log lost an applied slot creates a snapshot on request
                        // (protocol.md §19).
                        self.snapshot(id);
                    }
                }
                Err(error) => self.image_failed(id, error),
            },
            SnapshotMessage::Offer(meta) => {
                let node = self.node_mut(id);
                let replica = node.process.as_mut().and_then(Process::replica);
                let accepts =
                    replica.is_some_and(|replica| replica.accepts_snapshot(&meta).is_ok());
                if accepts && node.snapshot_state.receiving.is_none() {
                    self.begin_receiving(id, from, meta);
                }
            }
            SnapshotMessage::Read(slot, digest, offset) => {
                self.serve(id, from, slot, digest, offset);
            }
            SnapshotMessage::Chunk(slot, digest, offset, bytes) => {
                self.chunk(id, slot, digest, offset, &bytes);
            }
            SnapshotMessage::Gone(slot, digest) => {
                let receiving = &mut self.snapshot_state(id).receiving;
                // Ignore a late reply if the image is already finished.
                let is_it = |receiving: &mut Receiving| {
                    receiving.writer.is_some()
                        && receiving.from == from
                        && (receiving.meta.slot, receiving.meta.digest) == (slot, digest)
                };
                if receiving.take_if(is_it).is_some() {
                    let above = self.glance(id).map_or(Slot::ZERO, |glance| glance.committed);
                    self.coverage.hit(Mark::SnapshotGone);
                    self.send_snapshot_message(id, from, SnapshotMessage::Ask(above));
                }
            }
        }
    }

    fn snapshots_of(&mut self, id: ReplicaId) -> Result<Vec<SnapshotMeta>, StorageError> {
        let store = self.snapshot_state(id).store.as_mut();
        store.map_or_else(|| Ok(Vec::new()), |store| store.list(GROUP))
    }

    fn serve(
        &mut self,
        id: ReplicaId,
        to: ReplicaId,
        slot: Slot,
        digest: ImageDigest,
        offset: u64,
    ) {
        let len = self.draw_chunk_len();
        let known = self.snapshots_of(id);
        let Some(store) = &mut self.snapshot_state(id).store else { return };
        let part = known.and_then(|known| {
            let found = known.iter().find(|meta| (meta.slot, meta.digest) == (slot, digest));
            let Some(meta) = found else { return Ok(None) };
            let reader = store.open(meta)?;
            reader.map(|mut reader| reader.read_at(offset, len)).transpose()
        });

        match part {
            Ok(Some(bytes)) => self.send_snapshot_message(
                id,
                to,
                SnapshotMessage::Chunk(slot, digest, offset, bytes),
            ),
            Ok(None) => self.send_snapshot_message(id, to, SnapshotMessage::Gone(slot, digest)),
            Err(error) => self.image_failed(id, error),
        }
    }

    fn chunk(&mut self, id: ReplicaId, slot: Slot, digest: ImageDigest, offset: u64, bytes: &[u8]) {
        self.drop_stale_receive(id);
        let Some(Receiving { meta, writer: Some(writer), .. }) =
            &mut self.snapshot_state(id).receiving
        else {
            return;
        };

        // Ignore duplicates and chunks of other images.
        if (meta.slot, meta.digest, writer.held()) != (slot, digest, offset) || bytes.is_empty() {
            return;
        }
        if let Err(error) = writer.write(bytes) {
            return self.image_failed(id, error);
        }

        if !self.fails_now(id) {
            self.read_on(id);
        }
    }

    /// Finishes the received image, or installs it if it is finished already.
    fn take(&mut self, id: ReplicaId) {
        self.drop_stale_receive(id);
        let Some(mut receiving) = self.snapshot_state(id).receiving.take() else { return };
        if let Some(writer) = receiving.writer.take() {
            if writer.held() < receiving.meta.bytes {
                // Finishing was scheduled twice, and a new transfer started in between.
                receiving.writer = Some(writer);
                self.snapshot_state(id).receiving = Some(receiving);
                return;
            }

            if let Err(error) = writer.finish(&receiving.meta) {
                return self.image_failed(id, error);
            }

            self.kept(id, &receiving.meta);
            self.snapshot_state(id).receiving = Some(receiving);
            return self.do_soon(id, Task::Receive);
        }

        self.install(id, &receiving.meta);
    }

    fn install(&mut self, id: ReplicaId, meta: &SnapshotMeta) {
        let scale = self.options.image_scale;
        let Some(store) = &mut self.snapshot_state(id).store else { return };
        let state = match read_state(store.as_mut(), meta, scale) {
            Ok(state) => state,
            Err(error) => return self.image_failed(id, error),
        };

        let now = self.now;
        let node = self.node_mut(id);
        let local = node.clock.local(now);
        let Some(replica) = node.process.as_mut().and_then(Process::replica) else { return };

        let led = replica.role();
        let joined = replica.memberships_above(replica.committed()).is_none();
        if node.applying && replica.accepts_snapshot(meta).is_ok() {
            // A host handles all ready inputs before draining outputs, so values that this unblocks
            // wait in the outbox.
            replica.handle_applied(node.applied, local);
        }

        match replica.install(meta, local) {
            Ok(()) => {
                let slot = meta.slot;
                let knows = replica.memberships_above(slot).is_some();
                node.applied = slot;
                node.applied_said = slot;
                // The image is durable, so the state machine is too.
                node.applied_durable = slot;
                node.trimmed = slot;
                self.installed(id, meta, Some(state));

                if joined && knows {
                    self.coverage.hit(Mark::JoinedBySnapshot);
                }
                if led == crate::output::Role::Leader {
                    self.coverage.hit(Mark::InstalledByLeader);
                }
            }
            Err(InstallError::Old { .. }) => self.coverage.hit(Mark::InstallOvertaken),
            // The replica was refused and is persisting that before it stops.
            Err(InstallError::Halted) => {}
            Err(error) => {
                let detail = || format!("{id} refuses the snapshot of {}: {error}", meta.slot);
                self.check.fail(Invariant::SnapshotFirst, detail);
            }
        }
        self.drain(id);
    }

    /// Records an installed snapshot. `state` is known only for bare replicas.
    pub(crate) fn installed(&mut self, id: ReplicaId, meta: &SnapshotMeta, state: Option<u64>) {
        let slot = meta.slot;
        self.totals.installs += 1;
        self.check.installed(id, slot, state);
        self.observe(|observer| observer.installed(id, slot));
        self.log(id, &Event::Installed { slot });
        self.give_up_attempts(id, slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_decodes_only_with_right_slot_and_length() {
        for state in [0, 1, 39, 0xdead_beef] {
            let image = Image::of(Slot::new(3), state, 2);
            assert_eq!(image.len() as u64, 16 + 16 * (state % 40));
            assert_eq!(Image::state(Slot::new(3), &image, 2), Some(state));
            assert_eq!(Image::state(Slot::new(4), &image, 2), None);
            assert_eq!(Image::state(Slot::new(3), &image[..image.len() - 1], 2), None);
        }
    }
}
