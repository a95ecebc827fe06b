//! The released items of clocks, placement and the checkers of transactions.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use paxos::GroupId;
use paxos::placement::{MAP_GROUP, MapCommand, Plan, SLOTS, ShardMap, Span, hash_slot};
use paxos::sim::transactions::{
    Action, Anomaly, Dependency, Edge, Isolation, Outcome, Transaction, check_appends, check_bank,
};
use paxos::time::{ClockFault, ClockGuard, HybridClock, Interval, SystemClock, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;

shapes! {
    Plan => Plan { target: _, span: _, source: _, .. },
    MapCommand => MapCommand::Initialize(_) | MapCommand::Split { source: _, at: _ }
        | MapCommand::Publish(_) | MapCommand::Finish(_) | _,
    Span => Span { start: _, end: _ },
    Anomaly => Anomaly::ReusedValue { first: _, second: _, key: _, value: _ }
        | Anomaly::InvalidTimes { transaction: _ }
        | Anomaly::Duplicate { reader: _, key: _, value: _ }
        | Anomaly::Garbage { reader: _, key: _, value: _ }
        | Anomaly::AbortedRead { reader: _, writer: _, key: _, value: _ }
        | Anomaly::IntermediateRead { reader: _, writer: _, key: _, value: _ }
        | Anomaly::TornAppends { reader: _, writer: _, key: _ }
        | Anomaly::IncompatibleOrders { first: _, second: _, key: _, index: _ }
        | Anomaly::Internal { reader: _, key: _ }
        | Anomaly::MissedAppend { reader: _, writer: _, key: _, value: _ } | Anomaly::Cycle(_)
        | Anomaly::WrongTotal { snapshot: _, sum: _, total: _ }
        | Anomaly::NegativeBalance { snapshot: _, account: _, balance: _ } | _,
    Edge => Edge { from: _, to: _, dependency: _ },
    Dependency => Dependency::WriteWrite(_) | Dependency::WriteRead(_) | Dependency::ReadWrite(_)
        | Dependency::RealTime,
    Action => Action::Append { key: _, value: _ } | Action::Read { key: _, list: _ },
    Outcome => Outcome::Committed | Outcome::Aborted | Outcome::Unknown,
    Transaction => Transaction { start: _, end: _, outcome: _, actions: _ },
    Isolation => Isolation::Serializable | Isolation::StrictSerializable,
    Interval => Interval { earliest: _, latest: _ },
    ClockFault => ClockFault::Unchecked | ClockFault::Skewed(_) | _,
}

implements! {
    [Clone + Debug + DeserializeOwned + Eq + Serialize]: Plan;
    [Clone + Debug + DeserializeOwned + Serialize]: MapCommand;
    [Clone + Debug + Default + DeserializeOwned + Eq + Serialize]: ShardMap, Span;
    [Clone + Debug + Eq + Error]: Anomaly;
    [Copy + Debug + Eq]: Edge, Dependency, Interval;
    [Clone + Debug + Eq + Hash]: Action, Transaction;
    [Copy + Debug + Eq + Hash]: Outcome, Isolation;
    [Copy + Debug]: SystemClock;
    [Copy + Debug + Eq + Error]: ClockFault;
    [Copy + Debug + Default]: ClockGuard;
    [Copy + Debug + Default + DeserializeOwned + Eq + Serialize]: HybridClock;
}

functions! {
    ShardMap::version => fn(&ShardMap) -> u64;
    ShardMap::owner => fn(&ShardMap, &[u8]) -> Option<GroupId>;
    ShardMap::is_busy => fn(&ShardMap, GroupId) -> bool;
    ShardMap::change => fn(&mut ShardMap, MapCommand);
    Span::contains => fn(&Span, &[u8]) -> bool;
    Span::can_split_at => fn(&Span, &[u8]) -> bool;
    hash_slot => fn(&[u8]) -> u16;
    check_appends => fn(&[Transaction], Isolation) -> Result<(), Anomaly>;
    check_bank => fn(i64, &[Vec<i64>]) -> Result<(), Anomaly>;
    Interval::around => fn(Timestamp, Duration) -> Interval;
    Interval::wait_for => fn(Interval, Timestamp) -> Option<Duration>;
    SystemClock::new => fn(Duration) -> SystemClock;
    ClockGuard::compare => fn(&mut ClockGuard, Duration, Interval, &[[Interval; 3]]);
    ClockGuard::check => fn(&ClockGuard, Duration, Interval) -> Result<(), ClockFault>;
    Timestamp::from_micros => fn(u64) -> Timestamp;
    Timestamp::micros => fn(Timestamp) -> u64;
    Timestamp::logical => fn(Timestamp) -> u16;
    Timestamp::after => fn(Timestamp, Duration) -> Timestamp;
    Timestamp::before => fn(Timestamp, Duration) -> Timestamp;
    Timestamp::since => fn(Timestamp, Timestamp) -> Duration;
    HybridClock::last => fn(HybridClock) -> Timestamp;
    HybridClock::observe => fn(&mut HybridClock, Timestamp);
    HybridClock::tick => fn(&mut HybridClock, Timestamp) -> Timestamp;
}
