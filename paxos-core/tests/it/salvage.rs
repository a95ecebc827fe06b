//! Checks rule B6 in random runs: salvage from one surviving replica keeps every value chosen with
//! its vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::bootstrap::{SalvageReason, known_prefix, salvage};
use paxos_core::durable::{Durable, Write, WriteBatch};
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::Membership;
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, RecoveredVote, SnapshotStore,
    Storage, StorageError,
};
use paxos_core::quorum::VoterSet;
use paxos_core::sim::{CrashStorage, DiskFault, FaultImpact, Limits, Rng, SimDisk, run_seed_on};
use paxos_core::value::Value;
use testkit::few_or_all;

/// All votes that were ever durable, and the current contents of each disk.
#[derive(Debug, Default)]
struct Ledger {
    /// The value and the durable voters for each slot and ballot.
    votes: BTreeMap<(Slot, Ballot), (Value, VoterSet)>,
    disks: BTreeMap<ReplicaId, Recovered>,
    /// Replicas whose disks were wiped, rolled back or damaged, and so may have lost votes (§11).
    forgetful: BTreeSet<ReplicaId>,
    /// Number of salvaged slots checked. `chosen` counts the chosen ones.
    looked_at: u64,
    chosen: u64,
}

impl Ledger {
    fn write(&mut self, id: ReplicaId, write: &Write) {
        let disk = self.disks.get_mut(&id).unwrap();
        match write {
            Write::Promised(ballot) => disk.promised = disk.promised.max(Some(*ballot)),
            Write::Accepted { slot, ballot, value } => {
                let (slot, ballot, value) = (*slot, *ballot, value.clone());
                let place = disk.format.membership.voter_index(id);
                let vote = self.votes.entry((slot, ballot));
                let (_, voters) = vote.or_insert((value.clone(), VoterSet::default()));
                place.map(|place| voters.insert(place));
                disk.votes.retain(|vote| vote.slot != slot);
                disk.votes.push(RecoveredVote { slot, ballot, value });
            }
            Write::Chosen { slot, value } => {
                disk.chosen.retain(|(known, _)| known != slot);
                disk.chosen.push((*slot, value.clone()));
            }
            Write::Committed(slot) | Write::Trimmed(slot) => {
                disk.committed = disk.committed.max(*slot);
            }
            Write::Refused { .. } | Write::Peer { .. } | Write::Governs { .. } => {}
        }
        let committed = disk.committed;
        disk.votes.retain(|vote| vote.slot > committed);
        disk.chosen.retain(|(slot, _)| *slot > committed);
    }

    /// Treats `id` as the only survivor and checks that salvage keeps every value chosen with its
    /// vote.
    fn survive(&mut self, id: ReplicaId) {
        let disk = &self.disks[&id];
        let membership: &Membership = &disk.format.membership;
        let Some(place) = membership.voter_index(id) else { return };
        if self.forgetful.contains(&id) {
            return;
        }
        let prefix = known_prefix(disk);
        let kept: BTreeMap<_, _> =
            salvage(disk).into_iter().map(|kept| (kept.slot, kept)).collect();
        for (expected, slot) in kept.keys().enumerate() {
            assert_eq!(*slot, prefix.plus(expected as u64 + 1), "every slot, in order");
        }
        self.looked_at += kept.len() as u64;
        for ((slot, ballot), (value, voters)) in
            self.votes.range((prefix.next(), Ballot::new(0, ReplicaId::new(0)))..)
        {
            let mine = voters.iter().any(|voter| voter == place);
            if !mine || !membership.quorums().is_accept_quorum(*voters) {
                continue;
            }
            self.chosen += 1;
            let kept = kept.get(slot).unwrap_or_else(|| panic!("{slot} of {ballot} is lost"));
            assert_eq!(kept.value, *value, "{slot} was chosen at {ballot}: {:?}", kept.grounds);
            assert_ne!(kept.grounds, SalvageReason::Unknown);
        }
    }
}

/// A simulated disk that records its writes in the ledger.
#[derive(Debug)]
struct Watched {
    id: ReplicaId,
    disk: Box<dyn CrashStorage>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Watched {
    fn new(format: Format, disk: Box<dyn CrashStorage>, ledger: &Arc<Mutex<Ledger>>) -> Self {
        let id = format.replica;
        let life = paxos_core::ids::Incarnation::first(0);
        let blank = Recovered::formatted(format, life);
        ledger.lock().unwrap().disks.insert(id, blank);
        Self { id, disk, ledger: Arc::clone(ledger) }
    }
}

impl Storage for Watched {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let recovered = self.disk.recover(nonce)?;
        // Writes without a durability proof may have survived the crash.
        if let [group] = recovered.as_slice() {
            self.ledger.lock().unwrap().disks.insert(self.id, group.clone());
        }
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let writes: Vec<_> = batches.iter().flat_map(WriteBatch::writes).cloned().collect();
        let proofs = self.disk.persist(batches)?;
        let mut ledger = self.ledger.lock().unwrap();
        for write in &writes {
            ledger.write(self.id, write);
        }
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.disk.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.disk.room()
    }

    fn blocking(&self) -> Blocking {
        self.disk.blocking()
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.disk.snapshots()
    }
}

impl CrashStorage for Watched {
    fn crash(&mut self, unproved: Vec<WriteBatch>, rng: &mut Rng) {
        self.ledger.lock().unwrap().survive(self.id);
        self.disk.crash(unproved, rng);
    }

    fn blank(&self, format: Format) -> Box<dyn CrashStorage> {
        self.ledger.lock().unwrap().forgetful.insert(self.id);
        let disk = self.disk.blank(format.clone());
        Box::new(Self::new(format, disk, &self.ledger))
    }

    fn inject(&mut self, fault: DiskFault, rng: &mut Rng) -> bool {
        let struck = self.disk.inject(fault, rng);
        if struck && fault.harm() != FaultImpact::Passing {
            self.ledger.lock().unwrap().forgetful.insert(self.id);
        }
        struck
    }

    fn calm(&mut self) {
        self.disk.calm();
    }

    fn delay(&self) -> Duration {
        self.disk.delay()
    }

    fn audit(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.disk.audit(range)
    }
}

/// Each crash is treated as a disaster that only the crashed replica's disk survives.
#[test]
fn b6_salvage_keeps_every_value_chosen_with_the_survivors_vote() {
    let (mut looked_at, mut chosen) = (0, 0);
    for seed in 0..few_or_all(5, 220) {
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let outcome = run_seed_on(seed, &Limits::default(), |format| {
            let disk = Box::new(SimDisk::new(format.clone()));
            Box::new(Watched::new(format, disk, &ledger))
        });
        assert_eq!(outcome.violation, None, "seed {seed}");
        let ledger = ledger.lock().unwrap();
        looked_at += ledger.looked_at;
        chosen += ledger.chosen;
    }
    assert!(
        looked_at > few_or_all(10, 1000) && chosen > few_or_all(5, 500),
        "{looked_at} slots, {chosen} chosen"
    );
}
