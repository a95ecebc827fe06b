//! A transport that repeats old frames, and a disk that loses power while its groups change.

use core::task::{Context, Poll};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, ReplicaId};
use paxos_core::port::{
    Blocking, DiskSpace, Format, Frame, LoadRange, Loaded, Recovered, Sent, SnapshotStore, Storage,
    StorageError, Transport, TransportCounters, TransportEvent,
};
use paxos_storage::Wal;
use paxos_storage::sim::SimFs;

use crate::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use crate::settings::Settings;

/// Enough frames to outlast several moves.
const HISTORY_MAX: usize = 2048;

pub(super) fn inject(settings: Settings, network: &MemoryNetwork, disk: &Disk) -> Settings {
    let network = network.clone();
    let disk = disk.clone();
    let options = settings.wal.clone();

    let settings = settings.transport_adapter(move |format, _| {
        let links = network.transport(format.replica);
        async { Ok(Repeating { links, history: VecDeque::new(), sent: 0 }) }
    });
    settings.storage_adapter(move |_, format| {
        let wal = Wal::open_or_format_on(disk.fs.clone(), "/data", format, options.clone())?;
        Ok(Crashing { wal, disk: disk.clone() })
    })
}

/// Follows every fourth frame with a copy of an earlier one.
struct Repeating {
    links: MemoryTransport,
    history: VecDeque<(ReplicaId, Frame)>,
    sent: usize,
}

impl Transport for Repeating {
    fn replica(&self) -> ReplicaId {
        self.links.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.links.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        self.history.truncate(HISTORY_MAX);
        self.history.push_front((to, Frame { key: None, ..frame.clone() }));
        let outcome = self.links.send(to, frame);

        self.sent += 1;
        if self.sent.is_multiple_of(4) {
            let age = self.sent * 7919 % 10_007 % self.history.len();
            let (to, old) = self.history[age].clone();
            self.links.send(to, old);
        }
        outcome
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.links.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.links.counters()
    }
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    fs: SimFs,
    steps_left: Arc<Mutex<Option<u64>>>,
}

impl Disk {
    /// Cuts the power after this many steps of the next creation or retirement, or at its end.
    pub(super) fn cut_power_in_next_change(&self, steps: u64) {
        *self.steps_left.lock().unwrap() = Some(steps);
    }

    /// Discards a random part of what was not fsynced.
    pub(super) fn restore_power(&self, seed: u64) {
        self.fs.crash(seed);
    }

    fn change<T>(&self, call: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        let Some(steps) = self.steps_left.lock().unwrap().take() else { return call() };
        self.fs.cut_power_after(steps);
        drop(call());
        self.fs.cut_power_after(0);
        Err(StorageError::Poisoned)
    }
}

struct Crashing {
    wal: Wal<SimFs>,
    disk: Disk,
}

impl Storage for Crashing {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.wal.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.wal.persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.wal.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.wal.room()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.wal.snapshots()
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        self.disk.change(|| self.wal.create_groups(formats))
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.disk.change(|| self.wal.retire_groups(groups))
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.wal.is_retired(group)
    }
}
