#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};
use paxos_storage::MemoryStorage;
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::quic::{ClientKeys, Identity, ListenOptions, QuicConnector, QuicListener};
use crate::{
    Batch, Bytes, Cbor, ClientError, ClusterId, Consistency, Format, GroupId, LogClock, Member,
    Membership, MemoryNetwork, Node, NodeOptions, Rejection, RemoteClient, RemoteOptions,
    ReplicaId, ServeOptions, Slot, SnapshotError, StateMachine,
};

#[derive(Default, Deserialize, Serialize)]
struct Store {
    values: HashMap<u64, Value>,
    keys: HashSet<u64>,
    #[serde(skip_deserializing)]
    unrestorable: bool,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "op")]
enum Command {
    Put { key: u64, value: Value },
    SetUnrestorable { to: bool },
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "is")]
enum Outcome {
    New,
    Replaced { old: Value },
}

impl App for Store {
    type Command = Command;
    type Reply = Outcome;

    fn apply(&mut self, _: &Context, command: Command) -> Outcome {
        match command {
            Command::Put { key, value } => {
                self.keys.insert(key);
                self.values.insert(key, value).map_or(Outcome::New, |old| Outcome::Replaced { old })
            }
            Command::SetUnrestorable { to } => {
                self.unrestorable = to;
                Outcome::New
            }
        }
    }

    fn digest(&self) -> Option<StateDigest> {
        digest(self)
    }
}

#[derive(Deserialize, Serialize)]
struct Get(u64);

impl Query<Store> for Get {
    type Answer = Option<Value>;

    fn answer(self, store: &Store) -> Option<Value> {
        store.values.get(&self.0).cloned()
    }
}

const TIMEOUT: Duration = Duration::from_secs(60);

fn format(replica: u16, membership: Membership) -> Format {
    let cluster = ClusterId::new(7);
    let group = GroupId::default();
    Format { cluster, group, replica: ReplicaId::new(replica), membership }
}

fn voters(count: u16) -> Membership {
    Membership::voters_only((1..=count).map(ReplicaId::new)).unwrap()
}

async fn start(
    network: &MemoryNetwork,
    format: Format,
    machine: Replicated<Store>,
) -> Node<Replicated<Store>> {
    let options = NodeOptions { digest_slots: 4, request_timeout: TIMEOUT, ..Default::default() };
    let builder = Node::builder().codec(Cbor).options(options);
    let builder = builder.transport(network.transport(format.replica));
    builder.storage(MemoryStorage::formatted(format)).start(machine).await.unwrap()
}

async fn put(node: &Node<Replicated<Store>>, keys: core::ops::Range<u64>) {
    for key in keys {
        node.client().execute(Command::Put { key, value: json!([key]) }).await.unwrap();
    }
}

#[tokio::test]
async fn late_replica_installs_a_snapshot_although_the_peers_images_differ() {
    let network = MemoryNetwork::new();
    let start = |id| start(&network, format(id, voters(3)), Replicated::new(Store::default()));
    let mut nodes = vec![start(1).await, start(2).await];
    put(&nodes[0], 0..40).await;
    let mut images = Vec::new();
    for node in &nodes {
        read_with(&node.client(), Consistency::Linearizable, |_| ()).await.unwrap();
        images.push(node.snapshot().await.unwrap().digest);
        node.trim(None).await.unwrap();
    }
    assert_ne!(images[0], images[1]);

    nodes.push(start(3).await);
    read_with(&nodes[2].client(), Consistency::Linearizable, |_| ()).await.unwrap();
    put(&nodes[2], 40..60).await;
    assert_eq!(nodes[2].metrics().snapshots_restored, 1);
    let mut digests = HashSet::new();
    for node in &nodes {
        let read = |store: &Store| (store.keys.len(), digest(store).unwrap());
        let (len, digest) =
            read_with(&node.client(), Consistency::Linearizable, read).await.unwrap();
        assert_eq!((len, node.metrics().digests_differing), (60, 0));
        digests.insert(digest);
    }
    assert_eq!(digests.len(), 1);
}

#[tokio::test]
async fn state_that_cannot_be_restored_fails_the_snapshot_and_keeps_the_log() {
    let machine = Replicated::new(Store::default());
    let node = start(&MemoryNetwork::new(), format(1, voters(1)), machine).await;
    node.client().execute(Command::SetUnrestorable { to: true }).await.unwrap();
    let error = node.snapshot().await.unwrap_err().to_string();
    assert!(error.contains("Store") && error.contains("skip_deserializing"), "{error}");
    assert_eq!(node.trim(None).await, Ok(Slot::ZERO));

    node.client().execute(Command::SetUnrestorable { to: false }).await.unwrap();
    let slot = node.snapshot().await.unwrap().slot;
    assert_eq!(node.trim(None).await, Ok(slot));
}

#[tokio::test]
async fn panic_in_a_read_rejects_only_that_read() {
    let machine = Replicated::new(Store::default());
    let node = start(&MemoryNetwork::new(), format(1, voters(1)), machine).await;
    let read = |store: &Store| store.values[&1].clone();
    let failed = read_with(&node.client(), Consistency::Linearizable, read).await;
    assert!(matches!(failed, Err(ClientError::Rejected(Rejection::Answer(_)))), "{failed:?}");
    put(&node, 1..2).await;
    assert_eq!(read_with(&node.client(), Consistency::Linearizable, read).await, Ok(json!([1])));
}

#[tokio::test]
async fn remote_client_gets_self_describing_replies_and_answers() {
    let key = Identity::generate().unwrap();
    let client_key = Identity::generate().unwrap();
    let mut member = Member { keys: vec![key.pin()], ..Member::new(ReplicaId::new(1)) };
    let format = format(1, Membership::majority(vec![member.clone()]).unwrap());
    let port = ListenOptions::new(&format, key, ClientKeys::Pinned(vec![client_key.pin()]));
    let listener = QuicListener::new(port.listen("127.0.0.1:0")).unwrap();
    member.addresses.push(listener.local_addr().unwrap().to_string());
    let options = RemoteOptions::new(format.cluster);
    let machine = Replicated::new(Store::default());
    let queries = machine.queries();
    let node = start(&MemoryNetwork::new(), format, machine).await;
    let _serving = node.serve(listener, ServeOptions::default()).unwrap();
    let connector = QuicConnector::new(&[member], client_key).unwrap();
    let client = RemoteClient::<Replicated<Store>>::connect_with(connector, options, Cbor);
    let client = client.await.unwrap().with_timeout(TIMEOUT);

    let put = async |value| client.execute(Command::Put { key: 1, value }).await.unwrap();
    assert_eq!(put(json!({"a": 1})).await.into_inner(), Outcome::New);
    assert_eq!(put(Value::Null).await.into_inner(), Outcome::Replaced { old: json!({"a": 1}) });

    let get = |key| query_through(|read| client.query(read), Get(key));
    let unset = get(1).await.unwrap_err().to_string();
    assert!(unset.contains("answers no remote queries"), "{unset}");
    queries.add::<Get>(&[]);
    assert_eq!((get(1).await, get(2).await), (Ok(Some(Value::Null)), Ok(None)));
    let closure = client.query(Read::new(|_| ())).await.unwrap_err().to_string();
    assert!(closure.contains("a closure cannot be sent"), "{closure}");
}

/// A chain of any depth, whose replies show the context.
#[derive(Default, Deserialize, Serialize)]
struct Chain(Option<Box<Chain>>);

impl App for Chain {
    type Command = usize;
    type Reply = (SystemTime, u32);

    fn apply(&mut self, cx: &Context, links: usize) -> Self::Reply {
        for _ in 0..links {
            *self = Self(Some(Box::new(core::mem::take(self))));
        }
        (cx.now(), cx.level())
    }
}

async fn apply(chain: &mut Replicated<Chain>, millis: u64, links: usize) -> (SystemTime, u32) {
    let clock = LogClock::from_millis(millis);
    let batch = Batch { slot: Slot::FIRST, clock, commands: vec![links] };
    chain.apply(batch).await.remove(0).into_inner()
}

async fn image(chain: &Replicated<Chain>) -> Result<Vec<u8>, SnapshotError> {
    let chunks: Vec<Bytes> = chain.snapshot().await?.try_collect().await.unwrap();
    Ok(chunks.concat())
}

async fn restore(image: &[u8]) -> Result<Replicated<Chain>, SnapshotError> {
    let chunks: Vec<_> = image.chunks(7).map(Bytes::copy_from_slice).map(Ok).collect();
    let mut chain = Replicated::new(Chain::default());
    chain.restore(Slot::FIRST, stream::iter(chunks).boxed()).await.map(|()| chain)
}

#[tokio::test]
async fn time_never_goes_back_even_after_a_restore() {
    let mut chain = Replicated::new(Chain::default());
    let later = SystemTime::UNIX_EPOCH + Duration::from_millis(258);
    assert_eq!(apply(&mut chain, 258, 1).await, (later, 0));
    chain.raised(2);
    assert_eq!(apply(&mut chain, 100, 0).await, (later, 2));

    let image = image(&chain).await.unwrap();
    assert_eq!(image, b"PAXOSAPP\x01\0\x02\x01\0\0\0\0\0\0\xdaSome\xf6");
    assert_eq!(apply(&mut restore(&image).await.unwrap(), 100, 0).await.0, later);
}

#[tokio::test]
async fn deep_state_restores_or_fails_when_the_snapshot_is_made() {
    let mut chain = Replicated::new(Chain::default());
    // Each link is two levels.
    apply(&mut chain, 0, 2000).await;

    let deep = image(&chain).await.unwrap();
    assert_eq!(image(&restore(&deep).await.unwrap()).await.unwrap(), deep);
    apply(&mut chain, 0, 2001).await;

    let error = image(&chain).await.unwrap_err().to_string();
    assert!(error.contains("nested too deeply"), "{error}");
}

#[tokio::test]
async fn foreign_newer_or_truncated_image_is_refused() {
    let cases: [(&[u8], &str); 4] = [
        (b"PAXOSAPP", "not made by an `App`"),
        (b"the image of another state machine", "not made by an `App`"),
        (b"PAXOSAPP\x02\0\0\0\0\0\0\0\0\0\xf6", "has version 2"),
        (b"PAXOSAPP\x01\0\0\0\0\0\0\0\0\0\xdaSome", "end before"),
    ];

    for (image, words) in cases {
        let error = restore(image).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn image_of_many_chunks_restores() {
    let values = (0..3).map(|key| (key, json!("x".repeat(50_000)))).collect();
    let store = Replicated::new(Store { values, ..Store::default() });
    let mut copy = Replicated::new(Store::default());
    copy.restore(Slot::FIRST, store.snapshot().await.unwrap()).await.unwrap();
    assert_eq!(copy.state().values, store.state().values);
}

/// A state whose decoding waits for the test, and then fails.
#[derive(Serialize)]
struct Undecodable;

static DECODING: std::sync::Barrier = std::sync::Barrier::new(2);

impl<'de> Deserialize<'de> for Undecodable {
    fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        DECODING.wait();
        Err(serde::de::Error::custom("undecodable"))
    }
}

#[tokio::test]
async fn image_is_streamed_during_its_verification_and_ends_with_the_verdict() {
    let machine = Replicated::new(image::tests::State(Undecodable));
    let mut image = machine.snapshot().await.unwrap();
    let whole = tokio::time::timeout(TIMEOUT, image.next()).await.unwrap();
    assert!(whole.unwrap().unwrap().starts_with(b"PAXOSAPP"));
    assert!(futures::poll!(image.next()).is_pending());

    DECODING.wait();
    let error = image.next().await.unwrap().unwrap_err().to_string();
    assert!(error.contains("undecodable"), "{error}");
}
