//! Dumps that are taken during transfers, splits and faults, and loaded into new clusters.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::RemoteHandle;
use futures::{FutureExt as _, StreamExt as _, sink, stream};
use paxos::service::DumpError;
use paxos::sharding::placement::Span;
use paxos::sim::transactions::check_bank;
use shard_store::key::Database;
use shard_store::op::{Action, Condition, Op, Outcome};
use shard_store::{Environment as _, Layout, Placer, Session, Store};

use crate::workload::TOTAL;
use crate::world::Host;
use crate::{Run, SECOND, setting};

/// Writes a dump to a destination that takes `pause` for each frame.
async fn dump(store: Store<Host>, pause: Duration) -> Result<Vec<Bytes>, DumpError> {
    let mut frames = Vec::new();
    let env = store.environment();
    let output = sink::unfold(&mut frames, |frames, frame| async move {
        env.sleep(pause).await;
        frames.push(frame);
        Ok::<_, DumpError>(frames)
    });

    store.dump(pin!(output)).await?;
    Ok(frames)
}

impl Run {
    /// Returns a cluster with one gateway and no shards.
    fn empty(seed: u64) -> Self {
        let mut run = Self::new(seed, 0);
        run.hosts[0].world().raised_at.fill(Duration::ZERO);
        run.stores = vec![Store::new(run.hosts[0].clone())];
        run
    }

    /// Starts a cluster of one shard, without faults or clients.
    fn single(split_bytes: usize) -> Self {
        let mut run = Self::empty(1);
        run.hosts[0].world().fault_rate = 0;
        run.hosts[0].world().latency = Duration::from_millis(1);
        for host in &run.hosts {
            let store = Store::new(host.clone());
            host.spawn(store.clone().maintain().boxed());
            host.spawn(Placer::run(store, Layout { boundaries: Vec::new(), split_bytes }).boxed());
        }
        run.run_for(SECOND);
        run
    }

    fn begin<T: Send>(&self, work: impl Future<Output = T> + Send + 'static) -> RemoteHandle<T> {
        let (task, handle) = work.remote_handle();
        self.hosts[0].spawn(task.boxed());
        handle
    }

    fn wait_for<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        let mut handle = self.begin(work);
        let result = (0..10_000).find_map(|_| {
            self.run_for(SECOND / 10);
            (&mut handle).now_or_never()
        });
        result.expect("it ends")
    }

    fn load(&mut self, frames: &[Bytes]) -> Result<(), DumpError> {
        let store = self.stores[0].clone();
        let input = stream::iter(frames.to_vec()).map(Ok).boxed();
        self.wait_for(async move { store.load(input).await })
    }

    /// Loads a dump into a new cluster, under faults.
    fn restored(seed: u64, frames: &[Bytes]) -> Self {
        let mut run = Self::empty(seed);
        assert!((0..200).any(|_| run.load(frames).is_ok()), "seed {seed}: the load never ends");
        run.hosts[0].world().fault_rate = 0;
        run
    }

    fn act(&mut self, key: &str, action: Action) -> Option<Outcome> {
        let store = self.stores[0].clone();
        let ops = vec![Op { key: Database::Ordered.key(key.as_bytes()), action }];
        self.wait_for(async move { store.execute(&mut Session::default(), ops).await.ok()?.pop() })
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) {
        self.act(key, Action::Set(value.into(), Condition::Always)).expect("it commits");
    }

    fn group_count(&self) -> usize {
        self.hosts[0].world().groups.len()
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "the summary of a long run")]
fn every_dump_under_faults_and_skew_restores_the_exact_total() {
    let first = setting("FIRST_SEED", 0);
    let seeds = setting("SEEDS", 12);
    let mut completed = 0;
    for seed in first..first + seeds {
        let mut run = Run::new(seed, if seed % 4 == 0 { 10 } else { 1 });
        let dumps = Arc::new(Mutex::new(Vec::new()));
        for turn in 0..6 {
            let host = run.hosts[turn % 3].clone();
            let start = run.rng.duration(Duration::ZERO, run.faults_end);
            let pause = run.rng.duration(Duration::ZERO, run.faults_end / 200);
            let dumps = Arc::clone(&dumps);
            run.hosts[0].executor.spawn(None, async move {
                host.sleep(start).await;
                let dumped = dump(Store::new(host), pause).await;
                dumps.lock().expect("no task has panicked").extend(dumped);
            });
        }

        // A hold whose end was lost lasts for a minute.
        run.settling = SECOND * 70;
        assert_eq!(run.run(), Ok(()), "seed {seed}");

        for frames in dumps.lock().expect("no task has panicked").iter() {
            let mut restored = Run::restored(seed, frames);
            let requests = restored.client(&restored.stores[0].clone()).final_requests();
            restored.wait_for(requests).expect("the restored cluster serves");

            let balances = &restored.history.lock().expect("no task has panicked").balances;
            assert!(!balances.is_empty());
            assert!(check_bank(TOTAL, balances).is_ok(), "seed {seed}: {balances:?}");
            completed += 1;
        }
    }

    println!("{completed} of {} dumps were completed and restored", seeds * 6);
    assert!(completed >= seeds * 3);
}

#[test]
fn slow_dump_keeps_its_versions_and_postpones_splits_until_it_ends() {
    let mut run = Run::single(500);
    run.put("a", "old");
    let dumping = run.begin(dump(run.stores[0].clone(), SECOND * 40));
    run.run_for(SECOND);

    run.put("a", vec![0; 400]);
    run.put("b", vec![0; 400]);
    let store = run.stores[0].clone();
    let clearing = async move { store.clear(&mut Session::default(), &Span::default()).await };
    run.wait_for(clearing).expect("it leaves the keys of a shard that refuses");
    run.run_for(SECOND * 80);
    assert_eq!(run.group_count(), 1);

    let mut restored = Run::restored(1, &run.wait_for(dumping).expect("the hold is renewed"));
    assert_eq!(restored.act("a", Action::Get), Some(Outcome::String("old".into())));
    assert_eq!(restored.act("b", Action::Get), Some(Outcome::Nil));
    run.run_for(SECOND * 2);
    assert_eq!(run.group_count(), 2);
}

#[test]
fn flush_during_a_dump_deletes_the_keys_and_the_dump_keeps_them() {
    let mut run = Run::single(usize::MAX);
    run.put("a", "old");
    let dumping = run.begin(dump(run.stores[0].clone(), SECOND * 5));
    run.run_for(SECOND);

    let store = run.stores[0].clone();
    let flushing = async move { store.flush(&mut Session::default(), &Span::default()).await };
    run.wait_for(flushing).expect("it commits");
    assert_eq!(run.act("a", Action::Get), Some(Outcome::Nil));

    let frames = run.wait_for(dumping).expect("its versions are kept");
    let mut restored = Run::restored(1, &frames);
    assert_eq!(restored.act("a", Action::Get), Some(Outcome::String("old".into())));
}

#[test]
fn hold_that_expires_or_overflows_fails_the_dump_and_no_write() {
    let value = Bytes::from(vec![0; 500 << 10]);
    for (pause, writes) in [(SECOND * 90, 1), (SECOND * 50, 140)] {
        let mut run = Run::single(usize::MAX);
        let dumping = run.begin(dump(run.stores[0].clone(), pause));
        run.run_for(SECOND);
        (0..writes).for_each(|_| run.put("a", value.clone()));

        let error = run.wait_for(dumping).expect_err("its versions are gone");
        assert!(error.to_string().contains("dropped versions"), "{error}");
    }
}

#[test]
fn load_serves_only_a_whole_dump_and_never_overwrites_later_writes() {
    let mut run = Run::single(usize::MAX);
    run.put("a", "old");
    let frames = run.wait_for(dump(run.stores[0].clone(), Duration::ZERO)).expect("it ends");
    let pinned: [&[u8]; 3] = [
        b"\x16\0\0\0\0\0\0\0shard-store dump 1\n\x01\0\0",
        b"\x14\0\0\0\0\0\0\0\x0c\0\0\0\0\0\0\0\x01\x02\x01a\x01\x01\x03old\0\0",
        &[0; 8],
    ];
    assert_eq!(frames, pinned);
    run.load(&frames).expect_err("the cluster is in use");

    let mut restored = Run::empty(1);
    restored.hosts[0].world().fault_rate = 0;
    restored.load(&frames[..2]).expect_err("it is truncated");
    restored.load(&[&frames[..], &frames].concat()).expect_err("it is too long");
    assert_eq!(restored.act("a", Action::Get), None);

    restored.load(&frames).expect("it is whole");
    restored.put("a", "new");
    restored.load(&frames).expect("it may be repeated");
    assert_eq!(restored.act("a", Action::Get), Some(Outcome::String("new".into())));
}
