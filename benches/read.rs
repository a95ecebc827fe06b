//! Measures linearizable reads on three in-process nodes: by read index, where one quorum round
//! serves all waiting reads, and by lease, which needs no round.
//!
//! The last line of each row names the bottleneck.

#![allow(missing_docs, reason = "Criterion's macros generate undocumented items")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]
#![allow(clippy::print_stdout, reason = "the bottleneck is printed below each row")]

mod rows;

use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use paxos_benches::cluster::{Cluster, Plan};

use crate::rows::{Row, Rows};

const READERS: [usize; 3] = [1, 64, 256];

fn read(criterion: &mut Criterion) {
    let rows = Rows::new();
    let mut group = criterion.benchmark_group("read");
    for (how, lease) in [("a round", None), ("a lease", Some(Duration::from_millis(300)))] {
        let plan = Plan { lease, ..Plan::default() };
        let cluster = rows.wait(Cluster::start(&plan)).unwrap();
        let leader = rows.wait(cluster.leader()).unwrap();
        for clients in READERS {
            let row = Row { name: format!("by {how}, {clients} readers"), clients, answers: 1 };
            rows.measure(&mut group, &row, || {
                let client = cluster.nodes[leader].client();
                async move |calls| {
                    for _ in 0..calls {
                        client.query(()).await.unwrap();
                    }
                }
            });
        }
        rows.wait(cluster.stop()).unwrap();
    }
    group.finish();
}

criterion_group!(benches, read);
criterion_main!(benches);
