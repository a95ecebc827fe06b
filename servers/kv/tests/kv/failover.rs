//! Failover time of real processes when the leader is killed.

use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;

/// The longest wait before a follower campaigns: 1.5 times `kv`'s election timeout.
const LONGEST: Duration = Duration::from_millis(750);
/// Allowance for two fsyncs, four local round trips and the poll that finds the new leader.
const ROUNDS: Duration = Duration::from_millis(5);

/// Kills the leader and returns the time until another replica reports that it leads.
fn depose(cluster: &mut Cluster) -> Duration {
    let old = cluster.leader();
    let others: Vec<u16> = cluster.ids().filter(|id| *id != old).collect();
    cluster.servers[old].kill();
    let begin = Instant::now();
    let leads = |id: &u16| cluster.info(*id, "role").as_deref() == Some("leader");
    while !others.iter().any(leads) {
        assert!(begin.elapsed() < Duration::from_secs(30), "no leader");
        thread::sleep(Duration::from_millis(1));
    }
    let took = begin.elapsed();
    if took > LONGEST + ROUNDS {
        // The election waits for an fsync of each, which another program's writes can delay.
        let sync = |id: &u16| cluster.info_of("stats", *id, "log_sync_p99_us");
        let syncs: Vec<_> = others.iter().filter_map(sync).collect();
        println!("an election took {took:.1?}, with an fsync p99 of {} us", syncs.join(" and "));
    }

    cluster.start(old);
    cluster.wait_until_equal();
    took
}

/// `KV_KILLS` overrides the number of kills.
#[test]
#[ignore = "load: takes some minutes, and needs an idle machine"]
fn killed_leader_is_replaced_within_an_election_timeout() {
    let kills = std::env::var("KV_KILLS").map_or(100, |text| text.parse().unwrap());
    let mut cluster = Cluster::started(3);
    let mut took: Vec<_> = (0..kills).map(|_| depose(&mut cluster)).collect();
    took.sort_unstable();
    let median = took[kills / 2];
    let longest = took[kills - 1];
    let slowest = &took[kills.saturating_sub(5)..];
    println!(
        "{kills} leaders killed: another one after {median:.1?} at the median, the slowest {slowest:.1?}"
    );
    assert!(median <= LONGEST + ROUNDS, "the median is {median:?}");
    assert!(
        longest <= LONGEST + ROUNDS + Duration::from_millis(50),
        "the slowest took {longest:?}"
    );
}
