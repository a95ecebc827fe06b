//! The released items of `TestCluster`, the simulator and the load generator.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::future::Ready;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use paxos::app::Replicated;
use paxos::bench::{
    Answer, Bench, Caller, Column, Costs, Delays, Latency, Load, LoadError, Measurement, Report,
    Running, Shares, Usage,
};
use paxos::sim::Simulation;
use paxos::{AppNode, Node, Service, ServiceError, Settings, TestCluster};
use serde::Serialize;
use tokio::runtime::Handle;

use super::Minimal;
use crate::journal::Journal;

shapes! {
    Answer => Answer::Writes(_) | Answer::Reads(_) | _,
    Column => Column { name: _, meaning: _, cells: _, .. },
    Costs => Costs { commands_per_batch: _, syncs_per_command: _, sync_us: _,
        wire_bytes_per_command: _, frames_per_command: _, udp_sends_per_command: _, .. },
    Delays => Delays { frames_dropped: _, frames_held: _, retransmissions: _, values_fetched: _,
        elections: _, snapshots: _, longest_sync_us: _, .. },
    Latency => Latency { count: _, mean: _, p50: _, p90: _, p99: _, p999: _, max: _, .. },
    Load => Load { clients: _, rate: _, in_flight_max: _, ramp: _, warm_up: _, duration: _, .. },
    LoadError => LoadError::Invalid(_) | LoadError::Thread(_) | LoadError::CallerLost | _,
    Measurement => Measurement { label: _, clients: _, rate: _, seconds: _, answers_per_second: _,
        writes: _, reads: _, latency: _, curve: _, errors: _, error: _, unsent: _, late_us: _,
        costs: _, delays: _, processor: _, processor_us: _, .. },
    Report => Report { title: _, notes: _, .. },
    Shares => Shares { own: _, others: _, idle: _, own_seconds: _, .. },
}

implements! {
    [Copy + Debug + Eq]: Answer;
    [Clone + Debug]: Column, Report;
    [Copy + Debug + PartialEq + Serialize]: Costs, Shares;
    [Clone + Debug + PartialEq + Serialize]: Delays;
    [Copy + Debug + Default + PartialEq + Serialize]: Latency;
    [Copy + Debug + PartialEq]: Load;
    [Debug + Error]: LoadError;
    [Clone + Debug + Default + Serialize]: Measurement;
    [Display]: Load, Report, Shares;
    [Debug + Send + Sync]: TestCluster, Caller;
}

functions! {
    TestCluster::with_settings => fn(usize, Settings) -> Result<TestCluster, ServiceError>;
    TestCluster::dir => fn(&TestCluster, usize) -> PathBuf;
    Simulation::on_disk => fn(Simulation<Journal>) -> Simulation<Journal>;
    Caller::new => fn(u8, fn(Arc<u8>, u64) -> Ready<io::Result<Answer>>) -> Caller;
    Caller::on => fn(Caller, Handle) -> Caller;
    Bench::new => fn(Vec<Caller>) -> Bench;
    Bench::commands => fn(&[AppNode<Minimal>], fn(u64) -> u8) -> Bench;
    Bench::watch => fn(Bench, Vec<&'static Node<Journal>>) -> Bench;
    Measurement::writes_per_second => fn(&Measurement) -> f64;
    Report::new => fn(String, &'static [Measurement]) -> Report;
    Report::columns => fn(&Report) -> &[Column];
    Usage::now => fn() -> Option<Usage>;
    Usage::so_far => fn(Usage) -> Option<Shares>;
}

async_functions! {
    TestCluster::start => fn(&TestCluster, fn() -> Minimal)
        -> Result<Vec<AppNode<Minimal>>, ServiceError>;
    TestCluster::restart => fn(&TestCluster, usize, Minimal)
        -> Result<AppNode<Minimal>, ServiceError>;
    TestCluster::open => fn(&TestCluster, usize, Minimal) -> Result<AppNode<Minimal>, ServiceError>;
    TestCluster::restart_with => fn(&TestCluster, usize, fn(Settings) -> Ready<Opened>) -> Opened;
    Bench::run => fn(&Bench, Load) -> Result<Measurement, LoadError>;
    Bench::start => fn(&Bench, Load) -> Result<Running, LoadError>;
    Running::finish => fn(Running) -> Result<Measurement, LoadError>;
}

type Opened = Result<Service<Journal>, ServiceError>;
type AppSimulation = Simulation<Replicated<Minimal>>;

const _: [Load; 2] =
    [Load::closed(1).warm_up(Duration::ZERO), Load::open(1.0).duration(Duration::MAX)];
const _: fn(&Running) -> u64 = |running| running.progress()();
const _: fn(&mut Report) = |report| report.insert_column(0, "name", "meaning", |_| None);
const _: fn(AppSimulation) -> AppSimulation =
    |simulation| simulation.upgrade_to(|| Minimal, |_| 1).upgrade_and_roll_back(|| Minimal, |_| 1);
