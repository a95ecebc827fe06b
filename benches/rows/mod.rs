//! Runs Criterion benchmarks with concurrent clients, and prints the bottleneck of each.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Throughput};
use paxos::bench::Usage;
use tokio::runtime::{Builder, Runtime};

/// Calls per client in one iteration. This amortizes the lower concurrency at its start and end.
const CALLS: u64 = 16;

/// One benchmark: the number of clients, and the answers per call.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) clients: usize,
    pub(crate) answers: usize,
}

pub(crate) struct Rows(Runtime);

impl Rows {
    pub(crate) fn new() -> Self {
        Self(Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap())
    }

    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.0.block_on(future)
    }

    /// Measures a row. `client` creates a client, which takes the number of calls to make.
    pub(crate) fn measure<C, F>(
        &self,
        group: &mut BenchmarkGroup<'_, WallTime>,
        row: &Row,
        client: impl Fn() -> C,
    ) where
        C: FnOnce(u64) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let Row { name, clients, answers } = row;
        group
            .sample_size(10)
            .warm_up_time(Duration::from_millis(500))
            .measurement_time(Duration::from_secs(2))
            .throughput(Throughput::Elements(CALLS * (clients * answers) as u64));
        let before = Usage::now();
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|times| {
                let clients: Vec<C> = (0..*clients).map(|_| client()).collect();
                self.wait(async {
                    let begin = Instant::now();
                    let call = |client: C| tokio::spawn(client(CALLS * times));
                    let calls: Vec<_> = clients.into_iter().map(call).collect();
                    for call in calls {
                        call.await.unwrap();
                    }
                    begin.elapsed()
                })
            });
        });
        if let Some(shares) = before.and_then(Usage::so_far) {
            println!("  {shares}");
        }
    }
}
