//! Tests of the apply task in isolation.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::time::Duration;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{
    ClusterId, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, SessionId, SessionTtl,
    Time,
};
use paxos_core::membership::Membership;
use paxos_core::port::{Format, Recovered, TransportCounters};
use paxos_core::replica::Replica;
use paxos_core::session::Bounds;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Command, CommandKind};

use super::inbox::TIME_SLICE;
use super::*;
use crate::base::clock::{Alarm, Clock, SystemClock};
use crate::runtime::mailbox::{ApplySender, Image, ImageResult, apply_queue};
use crate::runtime::pipeline::admission::Load;
use crate::runtime::pipeline::reply::{self, ReplyReceiver, Waiter};
use crate::runtime::pipeline::run::{Callers, Run};
use crate::runtime::pipeline::session::OwnSession;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::pipeline::waiters::{Numbers, Waiting};
use crate::runtime::snapshot::image;
use crate::runtime::snapshot::tests::meta;
use crate::runtime::status::Published;
use crate::runtime::wire::payload::Payload;
use crate::types::codec::CommandCodec;
use crate::types::codec::Postcard;
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::machine::{SnapshotError, SnapshotStream, StateDigest};
use crate::types::metrics::Meters;
use crate::types::options::NodeOptions;
use crate::types::request::Applied;

type Log = Arc<Mutex<Vec<(Slot, u64)>>>;

/// A state machine that records its commands and replies with their count.
struct Scribe {
    applied: Slot,
    log: Log,
}

#[async_trait]
impl StateMachine for Scribe {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        let mut log = self.log.lock().unwrap();
        let mut write = |command| {
            log.push((batch.slot, command));
            log.len() as u64
        };
        batch.commands.into_iter().map(&mut write).collect()
    }

    async fn query(&self, (): ()) {}

    fn applied(&self) -> Slot {
        self.applied
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let log = self.log.lock().unwrap().clone();
        let bytes = postcard::to_vec(&log.iter().map(|(_, command)| *command).collect::<Vec<_>>());
        Ok(stream::iter([Ok(Bytes::from(bytes.unwrap()))]).boxed())
    }

    fn digest(&self) -> Option<StateDigest> {
        let sum = self.log.lock().unwrap().iter().map(|(_, command)| u128::from(*command)).sum();
        Some(StateDigest(sum))
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<_> = from.map(Result::unwrap).collect().await;
        let commands: Vec<u64> = postcard::from_bytes(&pieces.concat()).unwrap();
        *self.log.lock().unwrap() = commands.into_iter().map(|command| (slot, command)).collect();
        Ok(())
    }
}

const OWN: ClientId = ClientId::new(9);
const SESSION: SessionId = SessionId::new(5);

/// Test fixture around an applier.
struct Bed {
    applier: Applier<Scribe>,
    items: ApplySender,
    told: mpsc::UnboundedReceiver<WorkerEvent>,
    log: Log,
    slot: Slot,
}

impl Bed {
    fn new(included: u64, log: &Log) -> Self {
        Self::every(NodeOptions::default().digest_slots, included, log)
    }

    /// Creates a fixture that computes a digest every `digest_slots` slots.
    fn every(digest_slots: u64, included: u64, log: &Log) -> Self {
        let id = ReplicaId::new(1);
        let format = Format {
            cluster: ClusterId::new(7),
            group: GroupId::default(),
            replica: id,
            membership: Membership::voters_only([id]).unwrap(),
        };

        let recovered = Recovered::formatted(format, Incarnation::first(0));
        let config = Config::default();
        let replica =
            Replica::recover(config.clone(), recovered, Slot::ZERO, 1, Time::ZERO).unwrap();
        let published =
            Published::first(GroupId::default(), &replica, TransportCounters::default());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        let meters = Arc::new(Meters::new());
        let options = NodeOptions { digest_slots, ..NodeOptions::default() };
        let shared = Shared::new(&options, &config, clock, meters, published, Level::known(0));

        let (items, taken) = apply_queue();
        let (events_tx, told) = mpsc::unbounded_channel();
        let machine = Scribe { applied: Slot::new(included), log: Arc::clone(log) };
        let table = SessionTable::new(Bounds::default());
        let kept = SessionState::new(table);
        let codec: Arc<dyn CommandCodec<_>> = Arc::new(Postcard);
        let applier = Applier::new(machine, kept, &codec, OWN, taken, events_tx, shared);
        Self { applier, items, told, log: Arc::clone(log), slot: Slot::ZERO }
    }

    /// Applies `commands` in the next slot.
    async fn apply(&mut self, commands: Vec<Command>) {
        self.try_apply(commands).await.unwrap();
    }

    async fn try_apply(&mut self, commands: Vec<Command>) -> Result<(), StopReason> {
        self.slot = self.slot.next();
        let batch = paxos_core::value::Batch::new(LogClock::from_millis(10), commands);
        self.applier.inbox.work.push_back(Work::Value(self.slot, Value::Batch(batch)));
        self.applier.apply_all().await
    }

    /// Queues `work` and runs the applier until it is done.
    async fn work(&mut self, work: impl IntoIterator<Item = Work>) {
        self.applier.inbox.work.extend(work);
        self.applier.apply_all().await.unwrap();
    }

    /// Returns a snapshot of the current state, as a peer would receive it.
    async fn snapshot(&mut self) -> (SnapshotMeta, Image) {
        self.work([Work::Image { above: Slot::ZERO }]).await;
        let Ok(WorkerEvent::Image(ImageResult::Image(head, image))) = self.told.try_recv() else {
            panic!("no image");
        };

        let slot = head.slot;
        let clock = head.clock;
        let mut bytes = vec![head.encode()];
        bytes.extend(image.0.map(Result::unwrap).collect::<Vec<_>>().await);

        let bytes = bytes.concat();
        let meta = SnapshotMeta { slot, clock, ..meta(slot.number(), bytes.len() as u64) };
        (meta, Image(stream::iter([Ok(Bytes::from(bytes))]).boxed()))
    }

    fn written(&self) -> Vec<u64> {
        self.log.lock().unwrap().iter().map(|(_, command)| *command).collect()
    }

    /// Registers a waiter for request `number`.
    fn wait(&mut self, number: u64) -> Told {
        let (answer, told) = reply::channel(Timeline::default());
        let deadline = Time::from_nanos(u64::MAX);
        let waiter = Waiter::Command(answer);
        let load = Load::default();
        let waiting = vec![Callers::One(Waiting {
            waiter,
            deadline,
            patience: deadline,
            load,
            position: None,
        })];
        self.applier.inbox.shared.wait_list().waiters.register(number, waiting);
        Told(told)
    }
}

/// The receiver of a request's outcome.
struct Told(ReplyReceiver<u64>);

impl Told {
    fn try_recv(&mut self) -> Option<Result<Applied<u64>, ClientError>> {
        reply::tests::try_recv(&mut self.0)
    }
}

fn open() -> Command {
    let kind = CommandKind::OpenSession { session: SESSION, ttl: SessionTtl::from_millis(1000) };
    Command { kind, ..Command::apply(ClientId::new(1), RequestNumber::new(1), Bytes::new()) }
}

/// Builds a session request that this node's clients sent as `number`.
fn request(number: u64, request: u64, below: u64, command: u64) -> Command {
    Command {
        kind: CommandKind::InSession { session: SESSION, request: RequestNumber::new(request) },
        client: OWN,
        request: RequestNumber::new(number),
        acknowledged_below: RequestNumber::new(below),
        is_group: false,
        payload: postcard::to_vec(&command).unwrap().into(),
    }
}

/// S5: after a restart, a persistent state machine skips the slots it has applied, but the session
/// table replays them all and so matches a peer's.
#[tokio::test]
async fn persistent_machine_deduplicates_like_peers_after_restart() {
    let peer_log = Log::default();
    let own_log = Log::default();
    let mut peer = Bed::new(0, &peer_log);
    let mut before = Bed::new(0, &own_log);
    let first = [vec![open()], vec![request(1, 1, 1, 100), request(2, 3, 1, 300)]];
    for commands in &first {
        peer.apply(commands.clone()).await;
        before.apply(commands.clone()).await;
    }

    drop(before);
    let mut own = Bed::new(2, &own_log);
    for commands in first {
        own.apply(commands).await;
    }

    assert_eq!(own.written(), [100, 300], "no slot is applied twice");
    let mut told = own.wait(7);
    let rest = [
        vec![request(3, 1, 1, 100), request(4, 2, 2, 200), request(5, 1, 2, 100)],
        vec![request(6, 2, 2, 200), request(7, 3, 2, 300), request(8, 4, 2, 400)],
    ];
    for commands in rest {
        peer.apply(commands.clone()).await;
        own.apply(commands).await;
    }

    assert_eq!(
        (own.written(), peer.written()),
        (vec![100, 300, 200, 400], vec![100, 300, 200, 400])
    );

    let verdicts = |bed: &Bed| bed.applier.dedup.table().clone().without_replies();
    assert_eq!(verdicts(&own), verdicts(&peer));

    let kept = |bed: &Bed, number| {
        let reply = bed.applier.dedup.table().reply(SESSION, RequestNumber::new(number));
        reply.map(|bytes| postcard::from_bytes::<u64>(bytes).unwrap())
    };
    assert_eq!(
        (kept(&peer, 3), kept(&own, 3)),
        (Some(2), None),
        "the restart lost the cached reply"
    );
    assert_eq!((kept(&peer, 4), kept(&own, 4)), (Some(4), Some(4)));

    let slot = Slot::new(4);
    assert_eq!(told.try_recv().unwrap(), Err(ClientError::ReplyNotKept { slot }));
    drop(own.items);
}

/// S1 to S3: the outcome reported for each kind of request.
#[tokio::test]
async fn reports_outcome_matching_each_requests_disposition() {
    let mut bed = Bed::new(0, &Log::default());
    let mut astray = bed.wait(1);
    bed.apply(vec![request(1, 1, 1, 100)]).await;

    let unknown = Err(ClientError::Rejected(Rejection::SessionUnknown));
    assert_eq!(astray.try_recv().unwrap(), unknown);

    let mut first = bed.wait(2);
    let mut twin = bed.wait(3);
    bed.apply(vec![open(), request(2, 1, 1, 100), request(3, 1, 1, 100)]).await;

    let applied = Ok(Applied { slot: Slot::new(2), reply: 1 });
    assert_eq!((first.try_recv().unwrap(), twin.try_recv().unwrap()), (applied.clone(), applied));

    let mut again = bed.wait(4);
    let mut next = bed.wait(5);
    bed.apply(vec![request(4, 1, 1, 100), request(5, 2, 1, 200)]).await;

    let slot = Slot::new(3);
    assert_eq!(
        again.try_recv().unwrap(),
        Ok(Applied { slot, reply: 1 }),
        "a retry gets the cached reply"
    );
    assert_eq!(next.try_recv().unwrap(), Ok(Applied { slot, reply: 2 }));

    let mut stale = bed.wait(6);
    bed.apply(vec![request(6, 2, 3, 200)]).await;

    let acknowledged = Err(ClientError::Rejected(Rejection::StaleRequest));
    assert_eq!(stale.try_recv().unwrap(), acknowledged);
    assert_eq!(bed.written(), [100, 200]);
}

/// Builds a value with one command from another node's client.
/// S10: the callers in a run get their own replies, from the state machine or from the cache.
#[tokio::test]
async fn each_caller_in_a_run_gets_its_own_reply_also_on_a_retry() {
    let mut bed = Bed::new(0, &Log::default());
    let long = Duration::from_secs(9);
    let ticket =
        OwnSession::new(OWN, long, long, &bed.applier.inbox.shared.numbering).take_ticket();
    let payload = Payload::group(&Postcard, &[100_u64, 200, 300]).unwrap();
    let run = Arc::new(Run { ticket, payload });
    bed.apply(vec![open()]).await;

    // Each attempt has one caller left.
    for (number, index, reply) in [(1, 1, 2), (2, 2, 3), (3, 0, 1)] {
        let (answer, told) = reply::channel(Timeline::default());
        let waiter = Waiter::Command(answer);
        let deadline = Time::from_nanos(u64::MAX);
        let mut callers = Callers::Run(Arc::clone(&run), Vec::new());
        callers.rejoin(
            index,
            Waiting { waiter, deadline, patience: deadline, load: Load::default(), position: None },
        );
        bed.applier.inbox.shared.wait_list().waiters.register(number, vec![callers]);
        let payload = run.payload.bytes.clone();
        bed.apply(vec![Command { is_group: true, payload, ..request(number, 1, 1, 0) }]).await;
        assert_eq!(Told(told).try_recv(), Some(Ok(Applied { slot: bed.slot, reply })));
    }
    assert_eq!(bed.written(), [100, 200, 300]);
}

fn value(slot: u64, command: u64) -> Work {
    let payload = postcard::to_vec(&command).unwrap();
    let command = Command::apply(ClientId::new(1), RequestNumber::new(command), payload.into());
    let batch = paxos_core::value::Batch::new(LogClock::from_millis(10), vec![command]);
    Work::Value(Slot::new(slot), Value::Batch(batch))
}

/// A clock that advances by one time slice on every reading.
#[derive(Debug)]
struct Hasty(AtomicU64);

impl Clock for Hasty {
    fn now(&self) -> Time {
        Time::from_nanos(self.0.fetch_add(TIME_SLICE.as_nanos() as u64, Ordering::Relaxed))
    }

    fn wall(&self) -> LogClock {
        LogClock::default()
    }

    fn alarm(&self) -> Box<dyn Alarm> {
        SystemClock::start().alarm()
    }

    fn seed(&self) -> u64 {
        0
    }
}

/// A node that is catching up must keep serving its peers, and the driver may share its thread.
#[tokio::test]
async fn long_apply_run_yields_to_other_tasks() {
    let mut bed = Bed::new(0, &Log::default());
    bed.applier.inbox.clock = Arc::new(Hasty(AtomicU64::new(TIME_SLICE.as_nanos() as u64)));
    bed.applier.inbox.slice_started_at = Time::ZERO;

    let log = Arc::clone(&bed.log);
    let other = tokio::spawn(async move {
        let mut seen = Vec::new();
        while seen.last() != Some(&5) {
            seen.push(log.lock().unwrap().len());
            tokio::task::yield_now().await;
        }
        seen
    });
    bed.work((1..=5).map(|slot| value(slot, slot))).await;
    assert_eq!(other.await.unwrap(), [1, 2, 3, 4, 5], "the other task ran after each slot");
}

/// r35: a restore is ordered with the queued values. Values that the snapshot includes are skipped,
/// and later ones are applied.
#[tokio::test]
async fn r35_restore_is_ordered_with_values_and_skips_included_slots() {
    let peer_log = Log::default();
    let own_log = Log::default();
    let mut peer = Bed::new(0, &peer_log);
    peer.work((1..=5).map(|slot| value(slot, slot * 100))).await;

    let (meta, image) = peer.snapshot().await;
    assert_eq!(meta.slot, Slot::new(5));

    let mut own = Bed::new(0, &own_log);
    let mut told = own.wait(7);
    own.applier
        .inbox
        .shared
        .wait_list()
        .waiters
        .sent_to(Numbers { first: 7, count: 1 }, Some(Ballot::new(1, ReplicaId::new(1))));

    let before = (1..=2).map(|slot| value(slot, slot * 100));
    let restore = [Work::Restore(meta.clone(), image)];
    let late = (3..=7).map(|slot| value(slot, slot * 100));
    own.work(before.chain(restore).chain(late)).await;
    assert_eq!(own.written(), [100, 200, 300, 400, 500, 600, 700]);
    assert_eq!(own.applier.applied, Slot::new(7));
    assert_eq!(told.try_recv().unwrap(), Err(ClientError::Unknown(Uncertainty::Skipped)));
    assert!(matches!(own.told.try_recv(), Ok(WorkerEvent::Restored(restored)) if restored == meta));

    // A stale snapshot changes nothing.
    let (meta, image) = peer.snapshot().await;
    own.work([Work::Restore(meta, image)]).await;
    assert_eq!((own.written().len(), own.applier.applied), (7, Slot::new(7)));
}

/// A machine that is ahead of the session table matches no single slot of the log.
#[tokio::test]
async fn p35_refuses_image_of_machine_ahead_of_log() {
    let log = Log::default();
    let mut bed = Bed::new(3, &log);
    bed.work([value(1, 100), value(2, 200), Work::Image { above: Slot::ZERO }]).await;
    assert!(matches!(bed.told.try_recv(), Ok(WorkerEvent::Image(ImageResult::Nothing(_)))));

    bed.work([value(3, 300), Work::Image { above: Slot::new(3) }]).await;
    assert!(matches!(bed.told.try_recv(), Ok(WorkerEvent::Image(ImageResult::Unchanged))));
    bed.work([Work::Image { above: Slot::ZERO }]).await;
    assert!(matches!(bed.told.try_recv(), Ok(WorkerEvent::Image(ImageResult::Image(..)))));
}

/// **H1** The digest that a node reports for a slot is of a state that includes that slot and no
/// later one. Digests are reported for the slots that are multiples of an interval, which is the
/// same on all nodes.
#[tokio::test]
async fn h1_digest_covers_exactly_its_slot() {
    let log = Log::default();
    let other = Log::default();
    let [mut fresh, mut ahead] = [Bed::every(3, 0, &log), Bed::every(3, 5, &other)];
    other.lock().unwrap().extend((1..=5).map(|slot| (Slot::new(slot), slot * 100)));

    let values = || (1..=9).map(|slot| value(slot, slot * 100));
    fresh.work(values()).await;
    // Slots without commands count as well.
    fresh.work([Work::Value(Slot::new(10), Value::Noop)]).await;
    fresh.work((11..=12).map(|slot| Work::Value(Slot::new(slot), Value::Noop))).await;
    ahead.work(values()).await;

    let marks = |bed: &mut Bed| {
        let mut marks = Vec::new();
        while let Ok(events_tx) = bed.told.try_recv() {
            let WorkerEvent::Digest(SlotDigest { slot, digest }) = events_tx else {
                panic!("unexpected event")
            };
            marks.push((slot.number(), digest.0));
        }
        marks
    };

    let sum = |slots: u128| slots * (slots + 1) / 2 * 100;
    let expected = [(3, sum(3)), (6, sum(6)), (9, sum(9)), (12, sum(9))];
    assert_eq!(marks(&mut fresh), expected);
    assert_eq!(marks(&mut ahead), expected[1..3], "its state is already past slot 3");
}

/// **U4** The level never decreases: each of its numbers is the highest named in any slot.
#[tokio::test]
async fn u4_the_level_never_falls() {
    let log = Log::default();
    let mut bed = Bed::new(0, &log);
    bed.applier.dedup = Dedup::new(
        SessionState::new(SessionTable::new(Bounds::default())),
        Level { library: 9, machine: 9 },
        crate::types::codec::DEFAULT_NESTING_MAX,
        Arc::clone(&bed.applier.inbox.shared.meters),
    );

    let named = [(2, 1), (1, 3), (0, 0), (2, 2)];
    for (slot, (library, machine)) in (1..).zip(named) {
        let kind = CommandKind::Raise { level: Level { library, machine } };
        let raise = Command { kind, ..Command::apply(OWN, RequestNumber::new(slot), Bytes::new()) };
        bed.apply(vec![raise]).await;
    }

    let reached = Level { library: 2, machine: 3 };
    assert_eq!(bed.applier.inbox.shared.level(), reached);
    assert!(bed.written().is_empty(), "raises do not reach the state machine");

    // A snapshot records the level, and restoring an older snapshot does not lower it.
    let (meta, image) = bed.snapshot().await;
    let (head, _) = image::open(image.0, &meta).await.unwrap();
    assert_eq!(head.level, reached);
}

/// Applying only the slot's other commands would diverge from a peer that understands them all.
#[tokio::test]
async fn applies_nothing_from_slot_with_unsupported_command() {
    let empty = Command::apply(OWN, RequestNumber::new(9), Bytes::new());
    let raise = |library, machine| Command {
        kind: CommandKind::Raise { level: Level { library, machine } },
        ..empty.clone()
    };

    for strange in [empty.clone(), raise(u16::MAX, 0), raise(0, 1)] {
        for position in 0..=2 {
            let mut bed = Bed::new(0, &Log::default());
            bed.apply(vec![open(), request(1, 1, 1, 100)]).await;
            let mut commands = vec![request(2, 2, 1, 200), request(3, 3, 1, 300)];
            commands.insert(position, strange.clone());

            let reason = bed.try_apply(commands).await.unwrap_err();
            if strange == empty {
                assert!(matches!(reason, StopReason::Undecodable { .. }), "{reason}");
            } else {
                assert!(matches!(reason, StopReason::Level { .. }), "{reason}");
            }
            assert_eq!(bed.written(), [100]);
        }
    }
}
