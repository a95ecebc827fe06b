//! Clocks, placement and the checkers of transactions.

use std::sync::Mutex;
use std::time::Duration;

use paxos::GroupId;
use paxos::sharding::clocks::{
    BoundedClock, ClockFault, ClockGuard, HybridClock, Interval, SystemClock, Timestamp,
    commit_wait,
};
use paxos::sharding::placement::{MapCommand, Plan, ShardMap, Shards, hash_slot, step};
use paxos::sim::transactions::{Anomaly, check_bank};

const BOUND: Duration = Duration::from_millis(1);

struct FixedClock(u64);

impl BoundedClock for FixedClock {
    fn now(&self) -> Interval {
        Interval::around(Timestamp::from_micros(self.0), BOUND)
    }
}

#[tokio::test]
async fn clocks_order_events_and_detect_skew() {
    let mut hybrid = HybridClock::default();
    hybrid.observe(Timestamp::from_micros(9));
    let next = hybrid.tick(Timestamp::ZERO);
    assert_eq!((next.micros(), next.logical()), (9, 1));

    let clock: &dyn BoundedClock = &SystemClock::new(BOUND);
    let commit = clock.now().latest;
    commit_wait(clock, commit).await;
    assert!(clock.now().earliest > commit);

    let own = FixedClock(10_000).now();
    let mut guard = ClockGuard::default();
    guard.compare(Duration::ZERO, own, &[[own, FixedClock(20_000).now(), own]]);
    assert_eq!(guard.check(Duration::ZERO, own), Err(ClockFault::Skewed(8 * BOUND)));
}

/// Leads every shard, and splits whichever holds the key `t`.
#[derive(Default)]
struct LocalShards {
    map: Mutex<ShardMap>,
    released: Mutex<Vec<Vec<u8>>>,
}

impl Shards for LocalShards {
    type Error = String;

    async fn map(&self, command: Option<MapCommand>) -> Result<ShardMap, String> {
        let mut map = self.map.lock().unwrap();
        if let Some(command) = command {
            map.change(command);
        }
        Ok(map.clone())
    }

    fn leads(&self, _: GroupId) -> bool {
        true
    }

    fn split_key(&self, _: GroupId) -> Option<Vec<u8>> {
        Some(b"t".to_vec())
    }

    async fn hand_over(&self, _: &Plan) -> Result<(), String> {
        Ok(())
    }

    async fn release(&self, plan: &Plan) -> Result<(), String> {
        self.released.lock().unwrap().push(plan.span.start.clone());
        Ok(())
    }

    async fn rebalance(&self) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn the_control_loop_creates_and_splits_shards() {
    let shards = LocalShards::default();
    for _ in 0..2 {
        step(&shards, &[b"m".to_vec()]).await.unwrap();
    }

    let map = shards.map(None).await.unwrap();
    assert_eq!([b"a", b"m", b"z"].map(|key| map.owner(key).unwrap().number()), [2, 3, 4]);
    assert_eq!((map.shards().count(), map.plans().count()), (3, 0));
    assert_eq!(*shards.released.lock().unwrap(), [b"t"]);
}

#[test]
fn keys_keep_their_hash_slots() {
    assert_eq!(hash_slot(b"foo"), 12_182);
    assert_eq!(hash_slot(b"a{foo}b"), 12_182);
}

#[test]
fn the_bank_checker_finds_lost_money() {
    assert_eq!(check_bank(3, &[vec![1, 2]]), Ok(()));
    assert!(matches!(check_bank(3, &[vec![1, 1]]), Err(Anomaly::WrongTotal { sum: 2, .. })));
}
