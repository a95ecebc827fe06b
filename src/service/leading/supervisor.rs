//! Restarts leaders' tasks that panic, and reports them in health and metrics.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::GroupId;
use paxos_core::pacing::Backoff;
use tokio::time::{sleep, timeout};

use crate::base::problem::{Problem, Problems, Severity};
use crate::types::error::panic_message;
use crate::types::metrics::Page;

const PROBLEM: &str = "leader_task_panicked";
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The number of consecutive panics at which a task of the main group makes its node unready. Other
/// groups have leaders on every host, so their bug would leave no host ready.
const UNREADY_PANICS: u32 = 5;
/// The time without a panic after which the node is ready again.
const READY_AFTER: Duration = Duration::from_secs(5);
/// The time without a panic after which the earlier ones are forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Supervises the leaders' tasks of one host.
#[derive(Default)]
pub(crate) struct Supervisor {
    panics: AtomicU64,
    /// The last panic of each task that has had one recently, under a unique number.
    failures: Mutex<BTreeMap<u64, Problem>>,
}

impl Supervisor {
    /// Runs a future of `start`, and another after each panic. It never returns, and cancelling it
    /// withdraws the task's problem.
    pub(super) async fn run(
        &self,
        problems: &Problems,
        group: GroupId,
        mut start: impl FnMut() -> BoxFuture<'static, ()>,
    ) {
        let mut record = Record { supervisor: self, problems, number: None, panics: 0 };
        loop {
            let panicked = async {
                let mut attempt = Attempt { supervisor: self, future: None };
                let running = async { attempt.future.insert(start()).await };
                let outcome = AssertUnwindSafe(running).catch_unwind().await;
                drop(attempt);

                match outcome {
                    Ok(()) => core::future::pending().await,
                    Err(panic) => panic_message(&*panic),
                }
            };
            let message = record.expire_during(panicked, READY_AFTER, FORGET_AFTER).await;

            record.add_panic(group, &message);
            let pause = pause_after(record.panics);
            tracing::error!(
                group = group.number(),
                panic = message,
                ?pause,
                "a leader's task panicked"
            );
            sleep(pause).await;
        }
    }

    pub(crate) fn metrics(&self) -> Page {
        let mut page = Page::default();
        let panics = self.panics.load(Ordering::Relaxed);
        page.counter("paxos_leader_task_panics_total", "Panics of leaders' tasks.", panics);
        page
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<u64, Problem>> {
        self.failures.lock()
    }
}

fn pause_after(panics: u32) -> Duration {
    Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(panics - 1)
}

/// One run of a task. A panic in its destructors must not end the supervision of later leaderships.
struct Attempt<'a> {
    supervisor: &'a Supervisor,
    future: Option<BoxFuture<'static, ()>>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let future = self.future.take();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(future))) {
            self.supervisor.panics.fetch_add(1, Ordering::Relaxed);
            tracing::error!(panic = panic_message(&*panic), "a cancelled leader's task panicked");
        }
    }
}

/// The recent panics of one task.
struct Record<'a> {
    supervisor: &'a Supervisor,
    problems: &'a Problems,
    /// The task's key among the supervisor's failures.
    number: Option<u64>,
    panics: u32,
}

impl Record<'_> {
    fn add_panic(&mut self, group: GroupId, message: &str) {
        self.panics = self.panics.saturating_add(1);
        let cause =
            format!("a leader's task of {group} panicked ({} in a row): {message}", self.panics);
        let mut problem =
            Problem::warning(PROBLEM, cause, "it restarts by itself, but fix the bug")
                .quoting_data();
        if group == GroupId::default() && self.panics >= UNREADY_PANICS {
            problem.severity = Severity::Unready;
        }

        let number = self.supervisor.panics.fetch_add(1, Ordering::Relaxed);
        let number = *self.number.get_or_insert(number);
        self.publish(|failures| drop(failures.insert(number, problem)));
    }

    /// Awaits the task's next panic. As time passes, makes its problem a warning and then withdraws it.
    async fn expire_during(
        &mut self,
        panicked: impl Future<Output = String>,
        ready_after: Duration,
        forget_after: Duration,
    ) -> String {
        let mut panicked = pin!(panicked);
        let Some(number) = self.number else { return panicked.await };

        if let Ok(message) = timeout(ready_after, &mut panicked).await {
            return message;
        }
        self.publish(|failures| {
            failures.entry(number).and_modify(|problem| problem.severity = Severity::Warning);
        });

        if let Ok(message) = timeout(forget_after.saturating_sub(ready_after), &mut panicked).await
        {
            return message;
        }
        self.forget();
        panicked.await
    }

    fn forget(&mut self) {
        self.panics = 0;
        if let Some(number) = self.number.take() {
            self.publish(|failures| drop(failures.remove(&number)));
        }
    }

    /// Changes the host's failures, and reports the most severe.
    fn publish(&self, change: impl FnOnce(&mut BTreeMap<u64, Problem>)) {
        let mut failures = self.supervisor.failures();
        change(&mut failures);

        match failures.values().max_by_key(|problem| problem.is_unready()) {
            Some(problem) => self.problems.report(problem.clone()),
            None => self.problems.clear(PROBLEM),
        }
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.forget();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_their_limit() {
        let millis = [1, 2, 3, 10, u32::MAX].map(|panics| pause_after(panics).as_millis());
        assert_eq!(millis, [100, 200, 400, 30_000, 30_000]);
    }

    #[tokio::test]
    async fn only_the_main_groups_panics_make_the_host_unready_and_they_expire() {
        let supervisor = Supervisor::default();
        let problems = Problems::default();
        let severity = || problems.list().first().map(|problem| problem.severity);
        let new_record =
            || Record { supervisor: &supervisor, problems: &problems, number: None, panics: 0 };
        let mut main = new_record();
        let mut created = new_record();

        for _ in 0..UNREADY_PANICS {
            created.add_panic(GroupId::new(7), "a bug");
            assert_eq!(severity(), Some(Severity::Warning));
            main.add_panic(GroupId::default(), "a bug");
        }
        drop(created);
        assert_eq!(severity(), Some(Severity::Unready));

        for (forget_after, expected) in
            [(FORGET_AFTER, Some(Severity::Warning)), (Duration::ZERO, None)]
        {
            let expired = async || (severity() == expected).then(String::new);
            main.expire_during(
                testkit::eventually("the expiry", expired),
                Duration::ZERO,
                forget_after,
            )
            .await;
        }
        assert_eq!(main.panics, 0);
    }
}
