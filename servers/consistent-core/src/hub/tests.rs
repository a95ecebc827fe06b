//! Tests of the hub against a store, with the steps of writers and clients in a chosen order.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use bytes::Bytes;
use futures::FutureExt as _;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::store::Command;
use crate::store::entry::LeaseId;
use crate::store::span::Span;
use crate::store::txn::{Op, Previous, Put, Txn};

static VALUE: [u8; 400_000] = [0; 400_000];

fn interest(span: Span, start: Option<i64>) -> Interest {
    Interest {
        span,
        start: start.map(Revision),
        puts: true,
        deletes: true,
        previous: true,
        progress: true,
        fragment: false,
    }
}

/// A store with one stream of watches.
struct Bench {
    store: Store,
    hub: Arc<Hub>,
    stream: Subscription,
}

impl Bench {
    fn new() -> Self {
        let store = Store::default();
        let hub = Arc::<Hub>::default();
        hub.reset(&store);
        Self { store, stream: hub.subscribe(), hub }
    }

    /// Puts keys in one revision, without telling the hub.
    fn write(&mut self, keys: &[u8], len: usize) {
        let put = |key: &u8| {
            let key = vec![*key].into();
            let value = Some(Bytes::from_static(&VALUE[..len]));
            Op::Put(Put { key, value, lease: Some(LeaseId::NONE), previous: Previous::Unwanted })
        };
        let then = keys.iter().map(put).collect();
        self.store.execute(&Command::Txn(Txn { then, ..Txn::default() }));
    }

    fn put(&mut self, keys: &[u8], len: usize) {
        self.write(keys, len);
        self.hub.deliver(&self.store);
    }

    fn compact_all(&mut self) {
        self.store.execute(&Command::Trim(self.store.revision()));
        self.hub.deliver(&self.store);
    }

    fn watch(&self, key: u8, start: Option<i64>) {
        self.stream.create(None, interest(Span::One(vec![key].into()), start));
    }

    fn read(&self) -> Option<Notice> {
        loop {
            match self.stream.next() {
                Next::Send(notice) => return Some(notice),
                Next::CatchUp => self.hub.catch_up(self.stream.id, &self.store),
                Next::Idle => return None,
            }
        }
    }

    fn drain(&self) -> Vec<Notice> {
        std::iter::from_fn(|| self.read()).collect()
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>, usize),
    /// Puts that reach the member in a snapshot.
    Restore(Vec<u8>),
    Watch(u8, Option<i64>),
    RequestProgress,
    Tick,
    Read,
}

fn step() -> impl Strategy<Value = Step> {
    let keys = || proptest::sample::subsequence(vec![1, 2, 3], 1..=3);
    prop_oneof![
        6 => (keys(), prop_oneof![Just(1), Just(VALUE.len())]).prop_map(|(k, len)| Step::Put(k, len)),
        1 => keys().prop_map(Step::Restore),
        2 => (1..4_u8, option::of(1..20_i64)).prop_map(|(key, start)| Step::Watch(key, start)),
        2 => Just(Step::RequestProgress),
        1 => Just(Step::Tick),
        4 => Just(Step::Read),
    ]
}

/// A watch as the Go client keeps it.
struct Resumable {
    key: u8,
    start: Option<i64>,
    /// The revision from which the client would resume.
    next: i64,
}

/// Checks that no notice moves a client's resume point back, or forward over an event.
fn judge(store: &Store, watches: &mut [Resumable], notices: Vec<Notice>) {
    let expected = |watch: &Resumable, through: i64| {
        let changes = store.changes(Revision(watch.next)).flatten();
        let own = changes.filter(|change| change.key()[..] == [watch.key]);
        own.map(|change| change.revision().0).filter(|at| *at <= through).collect::<Vec<_>>()
    };

    let mut created = 0;
    for Notice { watch: id, revision: Revision(now), kind } in notices {
        let own = usize::try_from(id.0).map_or(0..created, |id| id..id + 1);
        for watch in &mut watches[own] {
            match &kind {
                Kind::Created => {
                    watch.next = watch.start.unwrap_or(now + 1);
                    created += 1;
                    continue;
                }
                Kind::Progress => {
                    assert!(now + 1 >= watch.next && watch.start <= Some(now), "back to {now}");
                    assert!(expected(watch, now).is_empty(), "progress {now} overtakes events");
                }
                Kind::Events { events, .. } => {
                    let told: Vec<_> = events.iter().map(|one| one.change.revision().0).collect();
                    assert_eq!(told, expected(watch, now));
                }
                other => panic!("unexpected {other:?}"),
            }
            watch.next = now + 1;
        }
    }
    assert!(watches.iter().all(|watch| expected(watch, i64::MAX).is_empty()), "events are missing");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn client_that_resumes_from_any_notice_gets_each_event_once(steps in vec(step(), 1..60)) {
        let mut bench = Bench::new();
        let mut watches = Vec::new();
        let mut notices = Vec::new();
        for step in steps {
            match step {
                Step::Put(keys, len) => bench.put(&keys, len),
                Step::Restore(keys) => {
                    for key in keys {
                        bench.write(&[key], 1);
                    }
                    bench.hub.reset(&bench.store);
                }
                Step::Watch(key, start) => {
                    bench.watch(key, start);
                    watches.push(Resumable { key, start, next: 0 });
                }
                Step::RequestProgress => bench.stream.request_progress(),
                Step::Tick => bench.stream.notify_idle(),
                Step::Read => notices.extend(bench.read()),
            }
        }
        notices.extend(bench.drain());
        judge(&bench.store, &mut watches, notices);
    }
}

#[test]
fn progress_request_is_answered_after_the_slowest_watch_has_caught_up() {
    let mut bench = Bench::new();
    (0..10).for_each(|_| bench.put(&[1], VALUE.len()));
    bench.watch(1, Some(2));
    bench.stream.request_progress();

    let notices = bench.drain();
    let last = notices.last().unwrap();
    assert!(notices.len() > 3 && matches!(last.kind, Kind::Progress));
    assert_eq!((last.watch, last.revision), (WatchId::NONE, Revision(11)));
}

#[test]
fn compaction_ends_only_watches_that_are_behind() {
    let mut bench = Bench::new();
    bench.watch(1, None);
    bench.watch(2, None);
    bench.drain();
    bench.put(&[1], 1);
    bench.put(&[1], 1);
    bench.compact_all();
    let [Notice { kind: Kind::Events { events, .. }, .. }] = &bench.drain()[..] else { panic!() };
    assert_eq!(events[1].previous, Some(Arc::clone(&events[0].change)));

    // The client stops reading.
    (0..10).for_each(|_| bench.put(&[1], VALUE.len()));
    bench.compact_all();
    let notices = bench.drain();
    assert!(notices.len() <= 3, "the queue is bounded");
    assert!(matches!(notices.last().unwrap().kind, Kind::Compacted(Revision(13))));
    bench.put(&[1, 2], 1);
    assert!(matches!(bench.drain()[..], [Notice { watch: WatchId(1), .. }]));
    assert_eq!(bench.hub.watches.load(Ordering::Relaxed), 1);
    drop(bench.stream);
    assert_eq!(bench.hub.watches.load(Ordering::Relaxed), 0);
    assert!(bench.hub.state().spans.is_empty());
}

#[test]
fn large_revision_under_many_watches_is_read_from_the_history() {
    let mut bench = Bench::new();
    let span = Span::From(vec![1].into());
    (0..500).for_each(|_| bench.stream.create(None, interest(span.clone(), None)));
    bench.drain();
    // This stream has one watch that matches, and one that does not.
    let busy = std::mem::replace(&mut bench.stream, bench.hub.subscribe());
    bench.watch(0, None);
    bench.watch(7, None);
    bench.drain();
    bench.stream.changed().now_or_never();

    bench.put(&(1..=255).rev().collect::<Vec<_>>(), 1);
    assert!(matches!(busy.next(), Next::CatchUp), "the command selected events");
    assert!(bench.stream.changed().now_or_never().is_some(), "the stream was not woken");
    let notices = bench.drain();
    assert!(matches!(notices[..], [Notice { watch: WatchId(1), kind: Kind::Events { .. }, .. }]));
    let other = std::mem::replace(&mut bench.stream, busy);
    let is_whole =
        |it: &&Notice| matches!(&it.kind, Kind::Events { events, .. } if events.len() == 255);
    assert_eq!(bench.drain().iter().filter(is_whole).count(), 500);

    bench.put(&(8..=255).collect::<Vec<_>>(), 1);
    assert!(matches!(other.next(), Next::Idle), "a watch that does not match fell behind");
}

#[test]
fn watch_from_before_a_restore_gets_the_history_and_ends_at_the_floor() {
    let mut bench = Bench::new();
    bench.put(&[1], 1);
    bench.put(&[1], 1);
    bench.store.raise_revision(Revision(100));
    bench.hub.reset(&bench.store);
    bench.put(&[1], 1);

    for (start, expected, is_ended) in
        [(1, &[2, 3][..], true), (4, &[], true), (50, &[], true), (100, &[101], false)]
    {
        bench.watch(1, Some(start));
        let mut revisions = Vec::new();
        let mut compacted = None;
        for notice in bench.drain() {
            match notice.kind {
                Kind::Events { events, .. } => {
                    revisions.extend(events.iter().map(|event| event.change.revision().0));
                }
                Kind::Compacted(at) => compacted = Some(at.0),
                _ => {}
            }
        }
        assert_eq!((&revisions[..], compacted), (expected, is_ended.then_some(100)), "{start}");
    }
}
