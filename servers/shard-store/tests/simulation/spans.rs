//! Flushes, and scripts that list keys and write, beside other transactions. Rule K15.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use paxos::sharding::placement::Span;
use resp_server::jobs::{Claim, Verdict};
use shard_store::key::{Database, Key};
use shard_store::op::{Action, Op, Outcome};
use shard_store::{Environment as _, Session, Store, StoreError};

use crate::current_reads::ops;
use crate::world::{HOSTS, Host};
use crate::{Run, SECOND, setting};

/// Each is on another shard of a quiet cluster.
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];

/// Returns the span of the ordered keys that start with this letter. The usual clients have none there.
fn span_of(letter: u8) -> Span {
    Span { start: vec![1, letter], end: Some(vec![1, letter + 1]) }
}

fn ordered(name: &str) -> Key {
    Database::Ordered.key(name.as_bytes())
}

/// Counts the keys of a span and adds one, as a script does. Returns the count if that commits.
async fn join(store: &Store<Host>, span: &Span, key: Key) -> Result<Option<usize>, StoreError> {
    let database = Database::of(&key) as u8;
    let mut scratch = store.begin(vec![key.clone()], Claim::Database(database)).await?;
    let counted = async {
        let mut count = 0;
        let mut next = Some(span.start.clone());
        while let Some(start) = next {
            let page = scratch.list(span, start, 100).await?;
            count += page.entries.len();
            next = page.next;
        }
        scratch.run(Op { key, action: Action::Increment(1) }).await.map(|_| count)
    };

    match counted.await {
        Ok(count) => Ok((scratch.commit(None).await? == Verdict::Committed).then_some(count)),
        Err(error) => {
            scratch.abandon();
            Err(error)
        }
    }
}

#[derive(Debug, Default)]
struct Seen {
    /// The outcomes of transactions on counters that always change together.
    counters: Vec<Vec<Outcome>>,
    flushes: usize,
    /// What each script that committed had counted.
    counts: Vec<usize>,
}

async fn client(store: Store<Host>, seen: Arc<Mutex<Seen>>, until: Duration) {
    let env = store.environment();
    let seen = || seen.lock().expect("no task has panicked");
    while env.elapsed() < until {
        env.sleep(Duration::from_micros(env.random() % (until.as_micros() as u64 / 20))).await;
        let session = &mut Session::default();
        match env.random() % 6 {
            _ if !env.allows_span_locks() => {}
            0 => {
                let flushed = store.flush(session, &span_of(b'x')).await;
                seen().flushes += usize::from(flushed.is_ok());
            }
            1 => {
                let key = ordered(&format!("y{}", env.random()));
                let count = join(&store, &span_of(b'y'), key).await;
                seen().counts.extend(count.ok().flatten());
            }
            kind => {
                let action = if kind == 2 { Action::Get } else { Action::Increment(1) };
                let op =
                    |number| Op { key: ordered(&format!("x{number}")), action: action.clone() };
                let outcomes = store.execute(session, (0..6).map(op).collect()).await;
                seen().counters.extend(outcomes);
            }
        }
    }
}

#[test]
fn flushes_and_scripts_are_atomic_under_faults_splits_and_skew() {
    let first = setting("FIRST_SEED", 0);
    let mut flushes = 0;
    let mut scripts = 0;
    for seed in first..first + setting("SEEDS", 12) {
        let mut run = Run::new(seed, if seed % 4 == 0 { 10 } else { 1 });
        let seen = Arc::new(Mutex::new(Seen::default()));
        for number in 0..2 * HOSTS {
            // The first ones die with their hosts.
            let store = Store::new(run.hosts[number % HOSTS].clone());
            let owner = (number < HOSTS).then_some(number);
            run.hosts[0].executor.spawn(owner, client(store, Arc::clone(&seen), run.faults_end));
        }
        run.settling = SECOND * 10;
        assert_eq!(run.run(), Ok(()), "seed {seed}");

        let mut seen = seen.lock().expect("no task has panicked");
        for counters in &seen.counters {
            assert!(counters.iter().all(|it| *it == counters[0]), "seed {seed}: {counters:?}");
        }
        seen.counts.sort_unstable();
        assert!(seen.counts.is_sorted_by(|a, b| a < b), "seed {seed}: {:?}", seen.counts);
        flushes += seen.flushes;
        scripts += seen.counts.len();
    }
    assert!(flushes > 10 && scripts > 10, "{flushes} flushes and {scripts} scripts");
}

#[test]
fn flush_whose_gateway_dies_at_any_moment_deletes_all_keys_or_none() {
    let mut outcomes = Vec::new();
    for millis in 0..8 {
        let mut run = Run::quiet();
        run.request(ops(&COUNTERS, &Action::Increment(1)));
        let store = run.stores[0].clone();
        let flush =
            async move { drop(store.flush(&mut Session::default(), &Span::default()).await) };
        run.hosts[0].spawn(flush.boxed());
        run.run_for(Duration::from_millis(millis));
        run.hosts[0].executor.kill(|owner| owner == Some(0));
        run.stores[0] = run.start(0);

        run.run_for(SECOND * 5);
        assert_eq!(run.locks_and_decisions().0, 0);
        let counters = run.request(ops(&COUNTERS, &Action::Kind));
        assert!(counters.iter().all(|it| *it == counters[0]), "after {millis} ms: {counters:?}");
        outcomes.push(counters[0].clone());
    }
    assert_ne!(outcomes.first(), outcomes.last());
}

#[test]
fn scripts_and_writers_that_never_pause_all_get_their_turns() {
    let mut run = Run::quiet();
    let results = run.clients(18, |store, number| async move {
        for round in 0..20 {
            if number < 6 {
                let key = Database::Hashed.key(format!("seat {number} {round}").as_bytes());
                while join(&store, &Database::Hashed.span(), key.clone()).await?.is_none() {}
            } else {
                store
                    .execute(&mut Session::default(), ops(&COUNTERS, &Action::Increment(1)))
                    .await?;
            }
        }
        Ok::<_, StoreError>(())
    });
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
