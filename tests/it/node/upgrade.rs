//! Tests of rolling upgrades: mixed releases, new commands and refused downgrades
//! (docs/protocol.md, Releases).
//!
//! In `TigerBeetle` 0.16.26 and hashicorp/raft 1.6.0, upgrades failed on an older format (p42 in
//! tests/docs/coverage.toml).

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use paxos::core::port::{Channel, Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos::storage::MemoryStorage;
use paxos::{
    Batch, Bytes, Client, ClientError, CodecError, CommandCodec, Encoded, Incarnation, Level,
    MemoryNetwork, MemoryTransport, Node, NodeOptions, Postcard, RaiseError, Rejection, ReplicaId,
    Slot, SnapshotError, SnapshotStream, StartError, StateDigest, StateMachine, StopReason,
    async_trait,
};
use serde::{Deserialize, Serialize};

use crate::support::{config, id, simulate, soon, storage, until};

/// The first kind of host frame that needs an announcement.
const FIRST_OPTIONAL_KIND: u8 = 7;
/// The kind of the frame in which a node announces its level.
const ANNOUNCE: u8 = 8;

/// The byte and the mask of feature bit 21, which releases before 0.1.8 do not announce.
const SINCE_0_1_8: (usize, u8) = (26, 1 << 5);

/// What happens to the announcements that the third node sends and receives.
#[derive(Default)]
struct Tampering {
    holds_back: bool,
    hides_release: bool,
    /// The optional kinds of frames that peers sent to it.
    met: BTreeSet<u8>,
}

struct Tampered {
    end: MemoryTransport,
    tampering: Arc<Mutex<Tampering>>,
}

fn kind(channel: Channel, bytes: &Bytes) -> Option<u8> {
    let kind = (channel == Channel::Host).then(|| bytes.get(1).copied())??;
    (kind >= FIRST_OPTIONAL_KIND).then_some(kind)
}

impl Transport for Tampered {
    fn replica(&self) -> ReplicaId {
        self.end.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.end.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, mut frame: Frame) -> Sent {
        let tampering = self.tampering.lock().unwrap();
        if frame.chunks.first().and_then(|first| kind(frame.channel, first)) == Some(ANNOUNCE) {
            if tampering.holds_back {
                return Sent::Queued;
            }
            if tampering.hides_release {
                let mut bytes = frame.chunks.concat();
                bytes[SINCE_0_1_8.0] &= !SINCE_0_1_8.1;
                frame.chunks = vec![bytes.into()];
            }
        }
        self.end.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        loop {
            let event = std::task::ready!(self.end.poll_event(cx));
            if let Some(TransportEvent::Frame { channel, bytes, .. }) = &event
                && let Some(kind) = kind(*channel, bytes)
            {
                let mut tampering = self.tampering.lock().unwrap();
                tampering.met.insert(kind);
                if kind == ANNOUNCE && tampering.holds_back {
                    continue;
                }
            }
            return Poll::Ready(event);
        }
    }

    fn counters(&self) -> TransportCounters {
        self.end.counters()
    }

    fn frame_bytes_max(&self) -> usize {
        self.end.frame_bytes_max()
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
enum Command {
    Push(u64),
    /// Since level 1.
    Double,
}

/// The older release's codec, which knows only one command.
struct OlderCodec;

impl CommandCodec<Command> for OlderCodec {
    fn encode(&self, command: &Command) -> Result<Bytes, CodecError> {
        CommandCodec::<Command>::encode(&Postcard, command)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Command, CodecError> {
        match CommandCodec::<Command>::decode(&Postcard, bytes)? {
            Command::Double => Err(CodecError("no such variant".to_owned())),
            command @ Command::Push(_) => Ok(command),
        }
    }
}

/// A machine's state and the levels it was raised to, shared with the test.
#[derive(Debug, Default)]
struct Seen {
    raised: Vec<u32>,
    numbers: Vec<u64>,
}

/// A list of numbers that supports commands up to level `knows`.
struct Numbers {
    knows: u32,
    held: Vec<u64>,
    seen: Arc<Mutex<Seen>>,
}

#[async_trait]
impl StateMachine for Numbers {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = Vec<u64>;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<u64> {
        let mut replies = Vec::new();
        for command in batch.commands {
            match command {
                Command::Push(number) => self.held.push(number),
                Command::Double => self.held.iter_mut().for_each(|number| *number *= 2),
            }
            replies.push(self.held.len() as u64);
        }
        self.seen.lock().unwrap().numbers.clone_from(&self.held);
        replies
    }

    async fn query(&self, (): ()) -> Vec<u64> {
        self.held.clone()
    }

    fn level(&self) -> u32 {
        self.knows
    }

    fn level_of(command: &Command) -> u32 {
        match command {
            Command::Push(_) => 0,
            Command::Double => 1,
        }
    }

    fn raised(&mut self, level: u32) {
        self.seen.lock().unwrap().raised.push(level);
    }

    fn digest(&self) -> Option<StateDigest> {
        let weigh = |(place, number): (usize, &u64)| (place as u128 + 1) * u128::from(*number);
        Some(StateDigest(self.held.iter().enumerate().map(weigh).sum()))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let pieces: VecDeque<_> =
            self.held.iter().map(|number| Ok(Bytes::from(number.to_le_bytes().to_vec()))).collect();
        Ok(stream::iter(pieces).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        while let Some(piece) = from.next().await {
            bytes.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        self.held = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        self.seen.lock().unwrap().numbers.clone_from(&self.held);
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Release {
    /// Knows one command.
    Old,
    /// Knows both commands.
    New,
}

struct Cluster {
    network: MemoryNetwork,
    storages: Vec<MemoryStorage>,
    nodes: Vec<Option<Node<Numbers>>>,
    seen: Vec<Arc<Mutex<Seen>>>,
    tampering: Arc<Mutex<Tampering>>,
}

impl Cluster {
    /// Starts the first of three nodes, one for each release.
    async fn start(releases: &[Release]) -> Self {
        let mut cluster = Self {
            network: MemoryNetwork::new(),
            storages: (0..3).map(|place| storage(place, 3)).collect(),
            nodes: (0..3).map(|_| None).collect(),
            seen: (0..3).map(|_| Arc::default()).collect(),
            tampering: Arc::default(),
        };
        for (place, release) in releases.iter().copied().enumerate() {
            cluster.start_node(place, release).await.unwrap();
        }
        cluster
    }

    async fn start_node(&mut self, place: usize, release: Release) -> Result<(), StartError> {
        let seen = Arc::default();
        self.seen[place] = Arc::clone(&seen);
        let knows = u32::from(release == Release::New);
        let machine = Numbers { knows, held: Vec::new(), seen };
        let end = self.network.transport(id(place));
        let builder = Node::builder().storage(self.storages[place].clone()).config(config());
        let builder = builder.options(NodeOptions { digest_slots: 1, ..NodeOptions::default() });
        let tampering = if place == 2 { Arc::clone(&self.tampering) } else { Arc::default() };
        let builder = builder.transport(Tampered { end, tampering });
        let builder = match release {
            Release::Old => builder.codec(OlderCodec),
            Release::New => builder,
        };
        self.nodes[place] = Some(builder.start(machine).await?);
        Ok(())
    }

    async fn stop_node(&mut self, place: usize) {
        let node = self.nodes[place].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
    }

    fn node(&self, place: usize) -> &Node<Numbers> {
        self.nodes[place].as_ref().unwrap()
    }

    fn refusal(&self, place: usize) -> Option<String> {
        let problems = self.node(place).problems().list();
        problems.iter().find(|problem| problem.name == "outdated_peer").map(ToString::to_string)
    }

    /// Waits until the nodes in `places` all hold `numbers`.
    async fn all_hold(&self, places: &[usize], numbers: &[u64]) {
        let holds = |place: &usize| self.seen[*place].lock().unwrap().numbers == numbers;
        until("equal states", || places.iter().all(holds)).await;
    }
}

/// Sends a command, retrying rejections during leader changes.
async fn send(client: &Client<Numbers>, command: Command) -> Result<u64, ClientError> {
    soon("a reply", async {
        loop {
            match client.execute(command.clone()).await {
                Err(ClientError::Rejected(Rejection::Superseded | Rejection::NoLeader)) => {}
                outcome => return outcome,
            }
        }
    })
    .await
}

/// Raises the level, retrying until every member has announced its own.
async fn raise(node: &Node<Numbers>) -> Result<Level, RaiseError> {
    soon("a level", async {
        loop {
            match node.raise_level(1).await {
                // A member's current incarnation may not have announced its level yet.
                Err(RaiseError::Members(_)) => tokio::time::sleep(Duration::from_millis(2)).await,
                Err(RaiseError::Client(ClientError::Rejected(_))) => {}
                outcome => return outcome,
            }
        }
    })
    .await
}

fn told(member: usize, known: Option<Level>) -> RaiseError {
    RaiseError::Members(vec![(id(member), known)])
}

/// Members of an older release keep working beside newer ones. Until all are upgraded, commands
/// that they do not support are not written to the log (p42).
///
/// **U3** A node accepts a client command of a given level only after it has applied a slot that
/// raised the log to that level.
#[test]
fn p42_mixed_releases_work_and_raise_waits_for_every_member() {
    simulate(async {
        let mut cluster = Cluster::start(&[Release::New, Release::New, Release::Old]).await;
        let client = cluster.node(0).client();
        assert_eq!(send(&client, Command::Push(1)).await, Ok(1));
        assert_eq!(send(&cluster.node(2).client(), Command::Push(2)).await, Ok(2));
        cluster.all_hold(&[0, 1, 2], &[1, 2]).await;
        let refused = Err(ClientError::Rejected(Rejection::Level { needed: 1, raised: 0 }));
        assert_eq!(client.execute(Command::Double).await, refused);
        let group = client.execute_all(vec![Command::Push(3), Command::Double]).await;
        assert_eq!(group, refused.map(|reply| vec![reply]));

        until_raise_says(cluster.node(0), &told(2, Some(Level { library: 0, machine: 0 }))).await;
        assert_eq!(
            cluster.node(2).raise_level(1).await,
            Err(RaiseError::NotKnown { known: 0 }),
            "the node's own level is too low"
        );
        // A member that is down also blocks the raise.
        cluster.stop_node(2).await;
        assert!(matches!(cluster.node(0).raise_level(1).await, Err(RaiseError::Members(_))));

        cluster.start_node(2, Release::New).await.unwrap();
        assert_eq!(raise(cluster.node(0)).await, Ok(Level { library: 0, machine: 1 }));
        assert_eq!(send(&client, Command::Double).await, Ok(2));
        cluster.all_hold(&[0, 1, 2], &[2, 4]).await;
        for place in 0..3 {
            assert_eq!(cluster.node(place).client().level(), Level { library: 0, machine: 1 });
            assert_eq!(cluster.seen[place].lock().unwrap().raised, [1]);
        }
    });
}

/// Starts two nodes that commit the number 1, and then the third.
async fn beside_third(tampering: Tampering) -> Cluster {
    let mut cluster = Cluster::start(&[Release::New; 2]).await;
    assert_eq!(send(&cluster.node(0).client(), Command::Push(1)).await, Ok(1));
    *cluster.tampering.lock().unwrap() = tampering;
    cluster.start_node(2, Release::New).await.unwrap();
    cluster
}

#[test]
fn node_without_announcements_is_not_refused_and_serves_only_once_they_arrive() {
    simulate(async {
        let cluster = beside_third(Tampering { holds_back: true, ..Tampering::default() }).await;
        let client = cluster.node(2).client();
        let patient = cluster.node(2).client().with_timeout(config().election_timeout * 10);
        let outcome = patient.execute(Command::Push(9)).await;
        assert!(matches!(outcome, Err(ClientError::Rejected(_))), "{outcome:?}");

        assert_eq!(send(&cluster.node(0).client(), Command::Push(2)).await, Ok(2));
        cluster.all_hold(&[0, 1, 2], &[1, 2]).await;
        until_raise_says(cluster.node(0), &told(2, None)).await;
        assert_eq!(cluster.refusal(0), None);
        assert_eq!(cluster.tampering.lock().unwrap().met, BTreeSet::from([ANNOUNCE]));

        cluster.tampering.lock().unwrap().holds_back = false;
        assert_eq!(send(&client, Command::Push(3)).await, Ok(3));
    });
}

#[test]
fn peer_of_a_release_before_0_1_8_is_refused_until_it_is_upgraded() {
    simulate(async {
        let tampering = Tampering { hides_release: true, ..Tampering::default() };
        let mut cluster = beside_third(tampering).await;
        until("the refusals", || cluster.refusal(0).and(cluster.refusal(1)).is_some()).await;
        let refusal = cluster.refusal(0).unwrap();
        for part in ["replica 3", "one node at a time", "stop the whole cluster"] {
            assert!(refusal.contains(part), "{refusal}");
        }

        assert_eq!(send(&cluster.node(0).client(), Command::Push(2)).await, Ok(2));
        tokio::time::sleep(config().election_timeout * 5).await;
        assert!(!cluster.seen[2].lock().unwrap().numbers.contains(&2));
        assert!(!cluster.node(0).status().replica.connected_peers.contains(&id(2)));

        cluster.stop_node(2).await;
        cluster.tampering.lock().unwrap().hides_release = false;
        cluster.start_node(2, Release::New).await.unwrap();
        cluster.all_hold(&[0, 1, 2], &[1, 2]).await;
        until("their end", || cluster.refusal(0).or(cluster.refusal(1)).is_none()).await;
    });
}

/// Retries the raise until it fails with `expected`, since announcements take time to arrive.
async fn until_raise_says(node: &Node<Numbers>, expected: &RaiseError) {
    soon("this answer", async {
        while node.raise_level(1).await.as_ref() != Err(expected) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// **U2** A replica that does not support the level to which a slot raises the log applies neither
/// that slot nor any later one, and no replica starts from a snapshot with a level that it does not
/// support. The replica stops, and never skips anything.
#[test]
fn u2_downgraded_node_stops_without_skipping_slots() {
    simulate(async {
        let mut cluster = Cluster::start(&[Release::New; 3]).await;
        let client = cluster.node(0).client();
        assert_eq!(send(&client, Command::Push(3)).await, Ok(1));
        assert_eq!(raise(cluster.node(0)).await, Ok(Level { library: 0, machine: 1 }));
        assert_eq!(send(&client, Command::Double).await, Ok(1));
        cluster.all_hold(&[0, 1, 2], &[6]).await;

        cluster.stop_node(2).await;
        cluster.start_node(2, Release::Old).await.unwrap();
        let reason = soon("the node to stop", cluster.node(2).stopped()).await;
        let StopReason::Level { needed, known, .. } = reason else {
            panic!("stopped for another reason: {reason}");
        };
        assert_eq!((needed.machine, known.machine), (1, 0));
        assert!(reason.to_string().contains("cannot be downgraded"), "{reason}");
        assert_eq!(cluster.seen[2].lock().unwrap().numbers, [3], "the slots before it");
        cluster.nodes[2] = None;

        cluster.start_node(2, Release::New).await.unwrap();
        cluster.all_hold(&[2], &[6]).await;
        assert_eq!(cluster.seen[2].lock().unwrap().raised, [1]);
        soon("a snapshot", cluster.node(2).snapshot()).await.unwrap();
        cluster.stop_node(2).await;
        let refused = cluster.start_node(2, Release::Old).await;
        let Err(StartError::Restore { why: SnapshotError::Level { needed, known }, .. }) = refused
        else {
            panic!("it started, or not for that reason: {refused:?}");
        };
        assert_eq!((needed.machine, known.machine), (1, 0));

        cluster.start_node(2, Release::New).await.unwrap();
        cluster.all_hold(&[2], &[6]).await;
        assert_eq!(cluster.seen[2].lock().unwrap().raised, [1], "a snapshot tells the level too");
        assert_eq!(send(&cluster.node(2).client(), Command::Double).await, Ok(1));
    });
}
