//! The key-value store that runs at depth `node`, and its sequential specification.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use paxos::sim::linear::Specification;
use paxos::sim::{Answer, Question, Rng, Simulation, digest_of};
use paxos::{Batch, Slot, SnapshotError, SnapshotStream, StateDigest, StateMachine, async_trait};
use serde::{Deserialize, Serialize};

/// The number of keys, kept small so that clients contend.
const KEYS: u64 = 3;
/// The number of distinct values, kept small so that some swaps succeed.
const VALUES: u64 = 5;

/// The size of a key and its value in a snapshot image.
const PAIR_LEN: usize = 9;

/// The maximum padding of a command, in bytes.
const PADDING_MAX: u64 = 16_000;

/// A write to the key in the first field. The reply is the previous value.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Change {
    /// Sets the value.
    Put(u8, u64),
    /// Sets the third field as the value if the current value equals the second.
    Swap(u8, u64, u64),
    /// Adds to the value.
    Add(u8, u64),
}

impl Change {
    fn key(&self) -> u8 {
        match self {
            Self::Put(key, _) | Self::Swap(key, ..) | Self::Add(key, _) => *key,
        }
    }

    /// Returns the value after this change.
    fn after(&self, held: u64) -> u64 {
        match self {
            Self::Put(_, value) => *value,
            Self::Swap(_, from, to) if *from == held => *to,
            Self::Swap(..) => held,
            Self::Add(_, more) => held.wrapping_add(*more),
        }
    }
}

/// A change with unused padding, without which no log would fill a segment.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Padded {
    change: Change,
    padding: Bytes,
}

/// The store. A key that was never written holds zero.
pub(crate) struct Store {
    values: BTreeMap<u8, u64>,
    is_in_memory: bool,
}

#[async_trait]
impl StateMachine for Store {
    type Command = Padded;
    type Reply = u64;
    type Query = u8;
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Padded>) -> Vec<u64> {
        let change = |Padded { change, .. }| {
            let held = self.values.entry(change.key()).or_default();
            let after = change.after(*held);
            std::mem::replace(held, after)
        };
        batch.commands.into_iter().map(change).collect()
    }

    fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    async fn query(&self, key: u8) -> u64 {
        self.values.get(&key).copied().unwrap_or_default()
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(u128::from(digest_of(&self.values))))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let pairs =
            self.values.clone().into_iter().map(|(key, value)| {
                Ok(Bytes::from([&[key][..], &value.to_le_bytes()[..]].concat()))
            });
        Ok(stream::iter(pairs).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(piece) = from.next().await {
            image.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        self.values.clear();
        for pair in image.as_chunks::<PAIR_LEN>().0 {
            let value = pair[1..].try_into().expect("a value has eight bytes");
            self.values.insert(pair[0], u64::from_le_bytes(value));
        }
        Ok(())
    }
}

/// The sequential specification of the store.
struct StoreSpec;

impl Specification for StoreSpec {
    type State = u64;
    type Call = Question<Padded, u8>;
    type Reply = Answer<u64, u64>;
    type Key = u8;

    fn key(&self, call: &Self::Call) -> u8 {
        match call {
            Question::Command(padded) => padded.change.key(),
            Question::Query(key) => *key,
        }
    }

    fn initial(&self, _: &u8) -> u64 {
        0
    }

    fn step(&self, held: &u64, call: &Self::Call, reply: Option<&Self::Reply>) -> Option<u64> {
        let after = match call {
            Question::Command(padded) => padded.change.after(*held),
            Question::Query(_) => *held,
        };
        let told = match reply {
            Some(Answer::Reply(told) | Answer::Answer(told)) => *told,
            None => return Some(after),
        };
        (told == *held).then_some(after)
    }
}

fn draw(rng: &mut Rng) -> Question<Padded, u8> {
    let key = rng.below(KEYS) as u8;
    let mut value = || rng.below(VALUES);
    let (one, other) = (value(), value());
    let change = match rng.below(10) {
        0..3 => return Question::Query(key),
        3..6 => Change::Put(key, one),
        6..8 => Change::Swap(key, one, other),
        _ => Change::Add(key, one + 1),
    };
    let length = if rng.chance(300) { rng.below(PADDING_MAX) as usize } else { 0 };
    Question::Command(Padded { change, padding: Bytes::from(vec![0; length]) })
}

/// Returns a simulation of nodes that run the store. In seeds that end in 2 or 9, leaders apply
/// commands before their own fsync (rule D8). In those that end in 4 or 7, the state is on disk.
pub(crate) fn simulation(seed: u64) -> Simulation<Store> {
    let is_in_memory = matches!(seed % 10, 2 | 9);
    let simulation = Simulation::new(move || Store { values: BTreeMap::new(), is_in_memory }, draw)
        .digest(|store| digest_of(&store.values))
        .linearizable(StoreSpec);
    if matches!(seed % 10, 4 | 7) { simulation.on_disk() } else { simulation }
}
