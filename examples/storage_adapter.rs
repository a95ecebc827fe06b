//! A custom `Storage` on top of redb, checked by the library's conformance suite.
//!
//! A committed redb transaction is atomic and durable, so each `persist` call is simply one
//! transaction. docs/adapters.md explains the requirements behind each part.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use paxos::core::codec::{
    decode_membership, decode_value, encode_membership, encode_value, value_kind,
};
use paxos::core::durable::{Durable, Write, WriteBatch};
use paxos::core::ids::{Incarnation, LogClock};
use paxos::core::port::{
    Blocking, Format, LoadRange, Loaded, Recovered, RecoveredVote, Start, Storage, StorageError,
};
use paxos::core::sim::suite::storage::{Testbed, run};
use paxos::core::snapshot::EffectiveMembership;
use paxos::core::value::Value;
use paxos::{Ballot, DiskSpace, ReplicaId, Slot};
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition, WriteTransaction,
};

/// Maps a slot to its vote: ballot round, ballot leader, value kind and value bytes.
const VOTES: TableDefinition<u64, (u64, u16, u8, &[u8])> = TableDefinition::new("votes");
/// Maps a slot to the kind and bytes of its chosen value.
const CHOSEN: TableDefinition<u64, (u8, &[u8])> = TableDefinition::new("chosen");
/// The latest incarnation seen of each peer.
const PEERS: TableDefinition<u16, u64> = TableDefinition::new("peers");
/// Maps a slot to the membership in effect from that slot on. Slot 0 holds the initial membership.
const MEMBERSHIPS: TableDefinition<u64, &[u8]> = TableDefinition::new("governs");
/// Named scalar values, such as the promised ballot and the committed slot.
const FACTS: TableDefinition<&str, (u64, u64)> = TableDefinition::new("facts");

struct Store {
    database: Database,
    format: Format,
    failed: bool,
}

/// Wraps a redb error. It is fatal, because the write may or may not have happened.
fn io(error: impl Into<redb::Error>) -> StorageError {
    StorageError::Io { what: "the store failed".to_owned(), source: io::Error::other(error.into()) }
}

fn corrupt(error: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt { what: format!("the store holds an undecodable record: {error}") }
}

fn value(kind: u8, bytes: &[u8]) -> Result<Value, StorageError> {
    decode_value(kind, Bytes::copy_from_slice(bytes)).map_err(corrupt)
}

impl Store {
    /// Opens or creates a replica's log. Peers reject a wiped log, because they remember its
    /// incarnation.
    fn open(path: &Path, format: &Format) -> Result<Self, StorageError> {
        let database = Database::create(path).map_err(io)?;
        let write = database.begin_write().map_err(io)?;
        {
            let bits = format.cluster.bits();
            let identity = [
                ("cluster", (bits as u64, (bits >> 64) as u64)),
                ("group and replica", (format.group.number(), format.replica.number().into())),
            ];
            let mut facts = write.open_table(FACTS).map_err(io)?;
            for (name, expected) in identity {
                let found = facts.get(name).map_err(io)?.map(|found| found.value());
                if found.is_some_and(|found| found != expected) {
                    let what = format!("{} belongs to another {name}", path.display());
                    return Err(StorageError::Mismatch { what });
                }
                facts.insert(name, expected).map_err(io)?;
            }
            let mut governs = write.open_table(MEMBERSHIPS).map_err(io)?;
            if governs.get(0).map_err(io)?.is_none() {
                governs.insert(0, &encode_membership(&format.membership)[..]).map_err(io)?;
            }
            // Create the remaining tables, which readers expect to exist.
            write.open_table(VOTES).map_err(io)?;
            write.open_table(CHOSEN).map_err(io)?;
            write.open_table(PEERS).map_err(io)?;
        }
        write.commit().map_err(io)?;
        Ok(Self { database, format: format.clone(), failed: false })
    }

    fn start_incarnation(&self, nonce: u32) -> Result<Recovered, StorageError> {
        let write = self.database.begin_write().map_err(io)?;
        let recovered = {
            let mut facts = write.open_table(FACTS).map_err(io)?;
            let fact = |name: &str| -> Result<Option<(u64, u64)>, StorageError> {
                Ok(facts.get(name).map_err(io)?.map(|found| found.value()))
            };
            if let Some((by, remembered)) = fact("refused")? {
                let (by, remembered) = (replica(by), Incarnation::from_bits(remembered));
                return Err(StorageError::Refused { by, remembered });
            }
            let last =
                fact("incarnation")?.map(|(incarnation, _)| Incarnation::from_bits(incarnation));
            let incarnation = last.map_or(Incarnation::first(nonce), |last| last.following(nonce));
            let mut recovered = Recovered::formatted(self.format.clone(), incarnation);
            recovered.start = if last.is_none() { Start::First } else { Start::Again };
            recovered.promised =
                fact("promised")?.map(|(round, leader)| Ballot::new(round, replica(leader)));
            recovered.committed = Slot::new(fact("committed")?.unwrap_or_default().0);
            recovered.trimmed = Slot::new(fact("trimmed")?.unwrap_or_default().0);
            recovered.clock = LogClock::from_millis(fact("clock")?.unwrap_or_default().0);
            facts.insert("incarnation", (incarnation.bits(), 0)).map_err(io)?;
            read_tables(&write, &mut recovered)?;
            recovered
        };
        write.commit().map_err(io)?;
        Ok(recovered)
    }

    /// Writes all batches in one transaction. redb fsyncs on commit by default.
    fn write(&self, batches: &[WriteBatch]) -> Result<(), StorageError> {
        let write = self.database.begin_write().map_err(io)?;
        {
            let mut facts = write.open_table(FACTS).map_err(io)?;
            for fact in batches.iter().flat_map(WriteBatch::writes) {
                put(&write, &mut facts, fact)?;
            }
        }
        write.commit().map_err(io)
    }
}

fn read_tables(write: &WriteTransaction, recovered: &mut Recovered) -> Result<(), StorageError> {
    let above = recovered.committed.next().number();
    for entry in write.open_table(VOTES).map_err(io)?.range(above..).map_err(io)? {
        let (slot, vote) = entry.map_err(io)?;
        let (round, leader, kind, bytes) = vote.value();
        let ballot = Ballot::new(round, ReplicaId::new(leader));
        let (slot, value) = (Slot::new(slot.value()), value(kind, bytes)?);
        recovered.votes.push(RecoveredVote { slot, ballot, value });
    }
    for entry in write.open_table(CHOSEN).map_err(io)?.range(above..).map_err(io)? {
        let (slot, chosen) = entry.map_err(io)?;
        let (kind, bytes) = chosen.value();
        recovered.chosen.push((Slot::new(slot.value()), value(kind, bytes)?));
    }
    for entry in write.open_table(PEERS).map_err(io)?.iter().map_err(io)? {
        let (peer, incarnation) = entry.map_err(io)?;
        let peer = ReplicaId::new(peer.value());
        recovered.peers.push((peer, Incarnation::from_bits(incarnation.value())));
    }
    for entry in write.open_table(MEMBERSHIPS).map_err(io)?.iter().map_err(io)? {
        let (from, bytes) = entry.map_err(io)?;
        let membership = decode_membership(bytes.value()).map_err(corrupt)?;
        match from.value() {
            0 => recovered.format.membership = membership,
            from => {
                recovered.governs.push(EffectiveMembership { from: Slot::new(from), membership });
            }
        }
    }
    Ok(())
}

fn replica(number: u64) -> ReplicaId {
    ReplicaId::new(number as u16)
}

type Facts<'a> = Table<'a, &'static str, (u64, u64)>;

/// Stores `fact` only if it is higher. Ballots, prefixes and the clock never decrease.
fn raise(facts: &mut Facts<'_>, name: &str, fact: (u64, u64)) -> Result<(), StorageError> {
    let found = facts.get(name).map_err(io)?.map(|found| found.value());
    if found < Some(fact) {
        facts.insert(name, fact).map_err(io)?;
    }
    Ok(())
}

fn put(write: &WriteTransaction, facts: &mut Facts<'_>, fact: &Write) -> Result<(), StorageError> {
    if let Write::Accepted { value: Value::Batch(batch), .. }
    | Write::Chosen { value: Value::Batch(batch), .. } = fact
    {
        raise(facts, "clock", (batch.clock().millis(), 0))?;
    }
    match fact {
        Write::Promised(ballot) => {
            raise(facts, "promised", (ballot.round(), ballot.leader().number().into()))?;
        }
        Write::Accepted { slot, ballot, value } => {
            let (round, leader) = (ballot.round(), ballot.leader().number());
            raise(facts, "promised", (round, leader.into()))?;
            let vote = (round, leader, value_kind(value), &encode_value(value)[..]);
            write.open_table(VOTES).map_err(io)?.insert(slot.number(), vote).map_err(io)?;
        }
        Write::Chosen { slot, value } => {
            let chosen = (value_kind(value), &encode_value(value)[..]);
            write.open_table(CHOSEN).map_err(io)?.insert(slot.number(), chosen).map_err(io)?;
        }
        Write::Committed(through) => raise(facts, "committed", (through.number(), 0))?,
        Write::Trimmed(through) => {
            raise(facts, "trimmed", (through.number(), 0))?;
            let gone = ..=through.number();
            write.open_table(VOTES).map_err(io)?.retain_in(gone, |_, _| false).map_err(io)?;
            write.open_table(CHOSEN).map_err(io)?.retain_in(gone, |_, _| false).map_err(io)?;
        }
        Write::Peer { peer, incarnation } => {
            let mut peers = write.open_table(PEERS).map_err(io)?;
            peers.insert(peer.number(), incarnation.bits()).map_err(io)?;
        }
        Write::Governs { from, membership } => {
            let mut governs = write.open_table(MEMBERSHIPS).map_err(io)?;
            governs.insert(from.number(), &encode_membership(membership)[..]).map_err(io)?;
        }
        Write::Refused { by, remembered } => {
            let refused = (by.number().into(), remembered.bits());
            facts.insert("refused", refused).map_err(io)?;
        }
    }
    Ok(())
}

impl Storage for Store {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.start_incarnation(nonce).map(|recovered| vec![recovered])
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        if self.failed {
            return Err(StorageError::Poisoned);
        }
        self.write(&batches).inspect_err(|_| self.failed = true)?;
        // Safety depends on this line: report a batch as durable only after its fsync.
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let read = self.database.begin_read().map_err(io)?;
        let (votes, chosen) =
            (read.open_table(VOTES).map_err(io)?, read.open_table(CHOSEN).map_err(io)?);
        let trimmed = read.open_table(FACTS).map_err(io)?.get("trimmed").map_err(io)?;
        let trimmed = Slot::new(trimmed.map_or(0, |trimmed| trimmed.value().0));
        let (mut values, mut bytes) = (Vec::new(), 0);
        for slot in range.from.number()..=range.through.number() {
            let value = if let Some(chosen) = chosen.get(slot).map_err(io)? {
                value(chosen.value().0, chosen.value().1)?
            } else if let Some(vote) = votes.get(slot).map_err(io)? {
                value(vote.value().2, vote.value().3)?
            } else {
                break;
            };
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !values.is_empty() {
                break;
            }
            values.push(value);
        }
        Ok(Loaded { values, trimmed })
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }
}

/// A testbed backed by one file. It can simulate a process crash, but not a power loss.
struct File(PathBuf);

impl Testbed for File {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(Store::open(&self.0, format)?))
    }

    fn crash(&mut self, _seed: u64) {}
}

fn main() -> Result<(), Box<dyn Error>> {
    let scratch = tempfile::tempdir()?;
    let mut files = 0;
    let passed = run(|| {
        files += 1;
        File(scratch.path().join(format!("{files}.redb")))
    })?;
    println!("{passed}");
    Ok(())
}
