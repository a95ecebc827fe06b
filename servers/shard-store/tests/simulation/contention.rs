//! Many clients on few keys, and pipelines.

use futures::FutureExt as _;
use futures::future::join_all;
use shard_store::op::{Action, Op, Outcome};
use shard_store::{Environment as _, Session, Store, StoreError};

use crate::current_reads::ops;
use crate::world::{HOSTS, Host};
use crate::{Run, SECOND};

/// Each is on another shard.
const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];

impl Run {
    /// Runs clients on all hosts at once, and returns their results.
    pub(crate) fn clients<F>(
        &mut self,
        count: usize,
        client: impl Fn(Store<Host>, usize) -> F,
    ) -> Vec<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let start = |number: usize| {
            let (task, result) =
                client(self.stores[number % HOSTS].clone(), number).remote_handle();
            self.hosts[number % HOSTS].spawn(task.boxed());
            result
        };
        let results: Vec<_> = (0..count).map(start).collect();
        self.run_for(SECOND * 8);
        join_all(results).now_or_never().expect("the clients end")
    }
}

#[test]
fn transactions_on_four_keys_all_commit_and_share_their_commands() {
    let mut run = Run::quiet();
    let before = run.commands();
    let results = run.clients(256, |store, number| async move {
        let began = store.environment().elapsed();
        let mut counts = Vec::new();
        for round in 0..4 {
            let names = [ACCOUNTS[number % 4], ACCOUNTS[(number + 1 + round % 3) % 4]];
            let outcomes =
                store.execute(&mut Session::default(), ops(&names, &Action::Increment(1))).await;
            counts.extend(names.into_iter().zip(outcomes.expect("it commits")));
        }
        let took = store.environment().elapsed().saturating_sub(began);
        assert!(took < SECOND / 4, "it waited for a timeout: {took:?}");
        counts
    });

    // Each client got the results of its own operations.
    let results = results.concat();
    for name in ACCOUNTS {
        assert!((1..=512).all(|count| results.contains(&(name, Outcome::Integer(count)))));
    }
    assert!(run.commands() - before < 1024, "{} commands", run.commands() - before);
}

#[test]
fn reservations_spare_most_watches_a_conflict() {
    let mut run = Run::quiet();
    let results = run.clients(60, |store, _| async move {
        let ops = ops(&ACCOUNTS[..2], &Action::Increment(1));
        let keys: Vec<_> = ops.iter().map(|op| op.key.clone()).collect();
        let mut session = Session::default();
        store.reserve(&mut session, keys.clone()).await?;
        store.watch(&mut session, keys).await?;
        store.exec(&mut session, ops).await
    });
    assert!(results.iter().flatten().count() >= 55, "{results:?}");
}

#[test]
fn request_whose_results_are_too_large_does_not_fail_those_combined_with_it() {
    let mut run = Run::quiet();
    run.request(ops(&["c"], &Action::Append(vec![0; 400 << 10].into())));
    let results = run.clients(12, |store, number| async move {
        let reads = ops(&vec!["c"; number % 4], &Action::Get);
        store
            .execute(
                &mut Session::default(),
                [ops(&ACCOUNTS[..2], &Action::Increment(1)), reads].concat(),
            )
            .await
            .err()
    });

    let expected = (0..12).map(|number| (number % 4 == 3).then_some(StoreError::TooLarge));
    assert_eq!(results, expected.collect::<Vec<_>>());
    assert_eq!(run.request(ops(&["a"], &Action::Get)), [Outcome::String("9".into())]);
}

fn one_by_one(ops: &[Op]) -> Vec<&[Op]> {
    ops.chunks(1).collect()
}

#[test]
fn short_pipeline_of_writes_runs_on_one_shard_at_a_time() {
    let run = Run::quiet();
    let length = |names, action| run.stores[0].batch_length(&one_by_one(&ops(names, &action)));
    assert_eq!(length(&["a", "a", "b"], Action::Delete), 2);
    assert_eq!(length(&["a", "a", "b"], Action::Get), 3);
    assert_eq!(length(&ACCOUNTS, Action::Delete), 4);
}

#[test]
fn pipelined_gets_need_no_command() {
    let mut run = Run::quiet();
    run.request(ops(&ACCOUNTS, &Action::Increment(1)));

    let before = run.commands();
    let store = run.stores[2].clone();
    let outcomes = run.complete(async move {
        store
            .execute_batch(&mut Session::default(), &one_by_one(&ops(&ACCOUNTS, &Action::Get)))
            .await
    });
    assert_eq!(outcomes, Ok(vec![Outcome::String("1".into()); 4]));
    assert_eq!(run.commands(), before);
}
