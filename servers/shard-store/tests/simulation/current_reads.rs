//! Reads without a command, and what they require of snapshots and watches.

use futures::FutureExt as _;
use resp_server::expiry::Expiry;
use shard_store::key::Database;
use shard_store::op::{Action, Condition, Op, Outcome};
use shard_store::{Environment as _, Session, StoreError};

use crate::{Run, SECOND};

pub(crate) fn ops(names: &[&str], action: &Action) -> Vec<Op> {
    let op =
        |name: &&str| Op { key: Database::Hashed.key(name.as_bytes()), action: action.clone() };
    names.iter().map(op).collect()
}

impl Run {
    /// Runs requests on the last host, for a second.
    pub(crate) fn complete<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (task, result) = work.remote_handle();
        self.hosts[2].spawn(task.boxed());
        self.run_for(SECOND);
        result.now_or_never().expect("the requests end")
    }

    pub(crate) fn request(&mut self, ops: Vec<Op>) -> Vec<Outcome> {
        let store = self.stores[2].clone();
        let result =
            self.complete(async move { store.execute(&mut Session::default(), ops).await });
        result.expect("it commits")
    }

    /// Starts a client on the first host that increments keys this many times.
    fn increment(&self, names: &'static [&str], times: usize) {
        let store = self.stores[0].clone();
        self.hosts[0].spawn(Box::pin(async move {
            for _ in 0..times {
                drop(
                    store.execute(&mut Session::default(), ops(names, &Action::Increment(1))).await,
                );
            }
        }));
    }

    pub(crate) fn commands(&self) -> usize {
        self.hosts[0].world().groups.values().map(|group| group.log.len()).sum()
    }
}

#[test]
fn get_needs_a_command_only_until_the_level_is_raised() {
    for (raised_at, commands) in [(SECOND, 0), (SECOND * 1000, 1)] {
        let mut run = Run::quiet();
        run.hosts[0].world().raised_at.fill(raised_at);
        run.increment(&["a"], 1);
        run.run_for(SECOND);

        let before = run.commands();
        assert_eq!(run.request(ops(&["a"], &Action::Get)), [Outcome::String("1".into())]);
        assert_eq!(run.commands() - before, commands);
    }
}

#[test]
fn snapshot_of_idle_keys_needs_one_command_per_shard() {
    let mut run = Run::quiet();
    run.request(ops(&["a", "b"], &Action::Increment(1)));

    let before = run.commands();
    run.request(ops(&["a", "b"], &Action::Get));
    assert_eq!(run.commands() - before, 2);
}

#[test]
fn snapshot_of_keys_that_keep_changing_ends() {
    let mut run = Run::quiet();
    run.hosts[0].world().slowness.fill(SECOND / 100);
    for _ in 0..8 {
        run.increment(&["a"], 1000);
        run.increment(&["b"], 1000);
        run.run_for(SECOND / 700);
    }

    assert!(!run.request(ops(&["a", "b"], &Action::Get)).contains(&Outcome::Nil));
}

#[test]
fn delayed_write_that_a_get_misses_fails_an_earlier_watch() {
    let mut run = Run::quiet();
    run.hosts[0].world().slowness[0] = SECOND / 4;
    run.increment(&["a"], 1);
    run.run_for(SECOND / 20);

    let store = run.stores[2].clone();
    let result = run.complete(async move {
        let mut session = Session::default();
        store.watch(&mut session, vec![Database::Hashed.key(b"a")]).await?;
        let found = store.execute(&mut Session::default(), ops(&["a"], &Action::Get)).await?;
        assert_eq!(found, [Outcome::Nil]);

        store.environment().sleep(SECOND / 2).await;
        store.exec(&mut session, ops(&["a"], &Action::Delete)).await
    });
    assert!(matches!(result, Err(StoreError::Conflict)), "{result:?}");
}

#[test]
fn keepttl_keeps_a_deadline_that_is_set_while_its_host_has_the_old_level() {
    let set = |expiry| ops(&["a"], &Action::SetExpiring("1".into(), Condition::Always, expiry));
    for delay in 0..12 {
        let mut run = Run::quiet();
        run.hosts[0].world().raised_at[0] = SECOND * 1000;
        run.hosts[0].world().slowness[0] = SECOND / 10;

        let store = run.stores[0].clone();
        let keep = async move { store.execute(&mut Session::default(), set(Expiry::Keep)).await };
        let (task, kept) = keep.remote_handle();
        run.hosts[0].spawn(task.boxed());
        run.run_for(SECOND / 30 * delay);
        run.request(set(Expiry::At(2_000_000)));

        assert_eq!(kept.now_or_never(), Some(Ok(vec![Outcome::Integer(1)])));
        let deadline = run.request(ops(&["a"], &Action::Deadline));
        assert_eq!(deadline, [Outcome::Integer(2_000_000)], "delay {delay}");
    }
}
