//! Measures library overhead with three in-process nodes, in-memory transport and in-memory logs.
//!
//! Clients run in a closed loop, with one or more commands per call. The last line of each row
//! names the bottleneck. The `bench` example covers latency, disks and networks.

#![allow(missing_docs, reason = "Criterion's macros generate undocumented items")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]
#![allow(clippy::print_stdout, reason = "the bottleneck is printed below each row")]

mod rows;

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use paxos_benches::cluster::{Cluster, Plan};

use crate::rows::{Row, Rows};

/// Pairs of client count and commands per call.
const LOADS: [(usize, usize); 6] = [(1, 1), (64, 1), (1024, 1), (4096, 1), (4096, 4), (1024, 64)];

fn cluster(criterion: &mut Criterion) {
    let rows = Rows::new();
    let cluster = rows.wait(Cluster::start(&Plan::default())).unwrap();
    let leader = rows.wait(cluster.leader()).unwrap();
    let mut group = criterion.benchmark_group("cluster");
    for (clients, together) in LOADS {
        let name = format!("{clients} clients, {together} a call");
        let row = Row { name, clients, answers: together };
        rows.measure(&mut group, &row, || {
            let client = cluster.nodes[leader].client();
            async move |calls| {
                for _ in 0..calls {
                    if together > 1 {
                        client.execute_all(vec![Bytes::new(); together]).await.unwrap();
                    } else {
                        client.execute(Bytes::new()).await.unwrap();
                    }
                }
            }
        });
    }
    group.finish();
    rows.wait(cluster.stop()).unwrap();
}

criterion_group!(benches, cluster);
criterion_main!(benches);
