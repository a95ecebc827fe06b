//! The released items of adapters, merges and clocks.

use std::fmt::Debug;
use std::future::Ready;
use std::hash::Hash;
use std::io;
use std::path::Path;
use std::time::Duration;

use paxos::core::port::{Headroom, Storage};
use paxos::placement::{MapCommand, Merge, Merges, Plan, ShardMap, Shards, merge_step};
use paxos::quic::{Carrier, CustomCarrier, Identity, StreamCarrier};
use paxos::storage::MemoryStorage;
use paxos::time::{ClockGuard, Interval, PeerReading};
use paxos::{Format, GroupId, MemoryTransport, Settings, StorageError};
use tokio::net::{UnixListener, UnixStream};

use super::Minimal;

shapes! {
    Headroom => Headroom { log_bytes_max: _, snapshot_bytes: _, is_low: _ },
    Merge => Merge { number: _, source: _, target: _, span: _, is_published: _, .. },
    PeerReading => PeerReading { readings: _, is_steady: _ },
    MapCommand => MapCommand::Merge(_) | MapCommand::PublishMerge(_)
        | MapCommand::FinishMerge(_) | _,
}

implements! {
    [Copy + Debug + Eq + Hash]: Headroom;
    [Clone + Debug + Eq]: Merge;
    [Copy + Debug]: PeerReading;
    [Clone + Debug]: CustomCarrier;
}

functions! {
    Settings::transport => fn(Settings, Vec<Carrier>) -> Settings;
    Settings::carrier => fn(Settings, Minimal) -> Settings;
    Settings::transport_adapter => fn(Settings, OpenTransport) -> Settings;
    Settings::storage_adapter => fn(Settings, OpenStorage) -> Settings;
    CustomCarrier::new => fn(Minimal) -> CustomCarrier;
    Storage::headroom => fn(&MemoryStorage) -> Option<Headroom>;
    ClockGuard::is_steady => fn(&ClockGuard, Duration, Interval) -> bool;
    ClockGuard::compare_peers => fn(&mut ClockGuard, Duration, Interval, &[Option<PeerReading>]);
}

async_functions! {
    merge_step => fn(&Minimal) -> Result<(), io::Error>;
}

type OpenTransport = fn(Format, Identity) -> Ready<io::Result<MemoryTransport>>;
type OpenStorage = fn(&Path, &Format) -> Result<MemoryStorage, StorageError>;

impl StreamCarrier for Minimal {
    type Stream = UnixStream;
    type Listener = UnixListener;

    fn listen(&self, address: &str) -> io::Result<UnixListener> {
        UnixListener::bind(address)
    }

    async fn accept(&self, listener: &mut UnixListener) -> io::Result<UnixStream> {
        Ok(listener.accept().await?.0)
    }

    async fn connect(&self, address: &str) -> io::Result<UnixStream> {
        UnixStream::connect(address).await
    }
}

impl Shards for Minimal {
    type Error = io::Error;

    async fn map(&self, _: Option<MapCommand>) -> io::Result<ShardMap> {
        Ok(ShardMap::default())
    }

    fn leads(&self, _: GroupId) -> bool {
        true
    }

    fn split_key(&self, _: GroupId) -> Option<Vec<u8>> {
        None
    }

    async fn hand_over(&self, _: &Plan) -> io::Result<()> {
        Ok(())
    }

    async fn release(&self, _: &Plan) -> io::Result<()> {
        Ok(())
    }

    async fn rebalance(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Merges for Minimal {
    fn small_shards(&self, map: &ShardMap) -> Vec<GroupId> {
        map.merges().map(|merge| merge.source).collect()
    }

    async fn merge(&self, _: &Merge) -> io::Result<()> {
        Ok(())
    }

    async fn retire(&self, _: GroupId) -> io::Result<bool> {
        Ok(true)
    }
}
