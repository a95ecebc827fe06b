//! One group's log in a [`super::MemoryStorage`].

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, RecoveredVote, Start};
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Value;

use super::snapshots::Images;

#[derive(Debug)]
pub(super) struct Group {
    pub(super) format: Format,
    pub(super) refused: Option<(ReplicaId, Incarnation)>,
    promised: Option<Ballot>,
    committed: Slot,
    trimmed: Slot,
    clock: LogClock,
    peers: BTreeMap<ReplicaId, Incarnation>,
    governs: Vec<EffectiveMembership>,
    /// The slots above `trimmed`.
    slots: VecDeque<Entry>,
    /// Slots far beyond `slots`, in which a lagging replica may vote.
    far: BTreeMap<Slot, Entry>,
    /// The size of the values in `slots` and `far`.
    pub(super) bytes: u64,
    pub(super) snapshots: Images,
}

/// A slot further than this past the end of `slots` goes into `far`.
const STRETCH_MAX: u64 = 65_536;

#[derive(Clone, Debug, Default)]
struct Entry {
    accepted: Option<(Ballot, Value)>,
    chosen: Option<Value>,
}

impl Entry {
    /// Returns the value to read back.
    fn value(&self) -> Option<&Value> {
        self.chosen.as_ref().or(self.accepted.as_ref().map(|(_, value)| value))
    }

    fn bytes(&self) -> u64 {
        self.value().map_or(0, |value| value.encoded_len() as u64)
    }
}

impl Group {
    pub(super) fn new(format: Format) -> Self {
        Self {
            format,
            refused: None,
            promised: None,
            committed: Slot::ZERO,
            trimmed: Slot::ZERO,
            clock: LogClock::default(),
            peers: BTreeMap::new(),
            governs: Vec::new(),
            slots: VecDeque::new(),
            far: BTreeMap::new(),
            bytes: 0,
            snapshots: Images::default(),
        }
    }

    pub(super) fn take(&mut self, write: &Write) {
        match write {
            Write::Promised(ballot) => self.promised = self.promised.max(Some(*ballot)),
            Write::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(Some(*ballot));
                self.saw(value);
                self.update(*slot, |entry| entry.accepted = Some((*ballot, value.clone())));
            }
            Write::Chosen { slot, value } => {
                self.saw(value);
                self.update(*slot, |entry| entry.chosen = Some(value.clone()));
            }
            Write::Committed(through) => self.committed = self.committed.max(*through),
            Write::Governs { from, membership } => {
                self.governs
                    .push(EffectiveMembership { from: *from, membership: (**membership).clone() });
            }
            Write::Trimmed(through) => self.trim(*through),
            Write::Peer { peer, incarnation } => {
                self.peers.insert(*peer, *incarnation);
            }
            Write::Refused { by, remembered } => self.refused = Some((*by, *remembered)),
        }
    }

    fn saw(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.clock = self.clock.max(batch.clock());
        }
    }

    fn update(&mut self, slot: Slot, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entry(slot) else { return };
        let before = entry.bytes();
        change(entry);
        let after = entry.bytes();
        self.bytes = self.bytes + after - before;
    }

    fn entry(&mut self, slot: Slot) -> Option<&mut Entry> {
        if slot <= self.trimmed {
            return None;
        }

        let at = slot.distance_from(self.trimmed.next());
        if at >= self.slots.len() as u64 + STRETCH_MAX {
            return Some(self.far.entry(slot).or_default());
        }

        let at = at as usize;
        if at >= self.slots.len() {
            self.slots.resize(at + 1, Entry::default());
            // Move the far slots that are now in range.
            let reached = self.trimmed.plus(self.slots.len() as u64);
            while let Some(far) = self.far.first_entry().filter(|far| *far.key() <= reached) {
                let at = far.key().distance_from(self.trimmed.next()) as usize;
                self.slots[at] = far.remove();
            }
        }
        self.slots.get_mut(at)
    }

    fn trim(&mut self, through: Slot) {
        let count = through.distance_from(self.trimmed);
        let count = count.min(self.slots.len() as u64) as usize;
        self.bytes -= self.slots.drain(..count).map(|entry| entry.bytes()).sum::<u64>();
        self.trimmed = self.trimmed.max(through);
        self.committed = self.committed.max(through);

        while let Some(far) = self.far.first_entry().filter(|far| *far.key() <= through) {
            self.bytes -= far.remove().bytes();
        }
    }

    fn find(&self, slot: Slot) -> Option<&Entry> {
        if slot <= self.trimmed {
            return None;
        }
        let at = usize::try_from(slot.distance_from(self.trimmed.next())).ok()?;
        self.slots.get(at).or_else(|| self.far.get(&slot))
    }

    pub(super) fn recovered(&self, start: Start, incarnation: Incarnation) -> Recovered {
        let near = (self.trimmed.next().number()..).zip(&self.slots);
        let near = near.map(|(slot, entry)| (Slot::new(slot), entry));
        let far = self.far.iter().map(|(slot, entry)| (*slot, entry));
        let mut recovered = Recovered {
            format: self.format.clone(),
            start,
            incarnation,
            promised: self.promised,
            committed: self.committed,
            trimmed: self.trimmed,
            votes: Vec::new(),
            chosen: Vec::new(),
            lost: Vec::new(),
            clock: self.clock,
            peers: self.peers.iter().map(|(p, i)| (*p, *i)).collect(),
            governs: self.governs.clone(),
            snapshot: self.snapshots.newest().cloned(),
        };

        for (slot, entry) in near.chain(far).filter(|(slot, _)| *slot > self.committed) {
            if let Some((ballot, value)) = &entry.accepted {
                recovered.votes.push(RecoveredVote { slot, ballot: *ballot, value: value.clone() });
            }
            if let Some(value) = &entry.chosen {
                recovered.chosen.push((slot, value.clone()));
            }
        }
        recovered
    }

    pub(super) fn load(&self, range: LoadRange) -> Loaded {
        let mut loaded = Loaded { values: Vec::new(), trimmed: self.trimmed };
        let mut slot = range.from;
        let mut bytes = 0;
        while slot <= range.through {
            let Some(value) = self.find(slot).and_then(Entry::value) else { break };
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !loaded.values.is_empty() {
                break;
            }
            loaded.values.push(value.clone());
            if slot == Slot::MAX {
                break;
            }
            slot = slot.next();
        }
        loaded
    }

    /// Returns committed slots with the cumulative size of their values, about `step` bytes apart.
    pub(super) fn marks(&self, step: u64) -> Vec<(Slot, u64)> {
        let slots = (self.trimmed.next().number()..).map(Slot::new).zip(&self.slots);
        let mut marks = Vec::new();
        let mut last = None;
        let mut bytes = 0;
        for (slot, entry) in slots.take_while(|(slot, _)| *slot <= self.committed) {
            bytes += entry.bytes();
            last = Some((slot, bytes));
            let progress = marks.last().map_or(0, |(_, progress)| *progress);
            if bytes >= progress + step {
                marks.extend(last.take());
            }
        }

        marks.extend(last);
        marks
    }
}
