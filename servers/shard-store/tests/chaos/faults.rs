//! The fault schedule: one fault at a time, each healed before the next, while two hosts join.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use paxos::sim::Rng;
use testkit::proxy::edges;

use crate::Run;
use crate::cluster::{Cluster, FOUNDERS, HOSTS};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Fault {
    /// SIGKILL for one host.
    Kill,
    /// SIGSTOP for one host.
    Pause,
    /// One host loses all its links.
    Isolate,
    /// Each direction of each link is cut with a probability of one third.
    CutLinks,
    /// Two hosts are separated from the others.
    Partition,
    /// SIGKILL for all hosts.
    KillAll,
}

/// The first faults, in order, so that a short run has the main kinds. Later ones are drawn from it.
const FAULTS: [Fault; 10] = {
    use Fault::{CutLinks, Isolate, Kill, KillAll, Partition, Pause};
    [Kill, Isolate, Pause, CutLinks, Kill, Partition, Pause, Kill, Isolate, KillAll]
};

/// Injects faults until the run's time is up, and counts them. Returns just after healing the last.
pub(crate) fn inject(run: &Run, cluster: &mut Cluster, rng: &mut Rng) -> BTreeMap<Fault, usize> {
    let mut counts = BTreeMap::new();
    let mut first = FAULTS.iter();
    while run.progress() < 1.0 || cluster.size < HOSTS {
        let joins_at = if cluster.size == FOUNDERS { 0.15 } else { 0.5 };
        if cluster.size < HOSTS && run.progress() >= joins_at {
            println!("{:>7.1?} host {} joins", run.started.elapsed(), cluster.size);
            cluster.add_host();
            run.hosts.store(cluster.size, Ordering::Relaxed);
        }
        // A long run also has faults that outlast the 10 s for which old versions are kept.
        let (calm_ms, fault_ms) = match first.len() {
            0 if rng.chance(100) => (6000, 13_000),
            0 => (6000, 5000),
            _ => (2500, 3500),
        };
        sleep(Duration::from_millis(rng.between(1000, calm_ms)));
        cluster.assert_running();
        let fault = *first.next().unwrap_or_else(|| rng.pick(&FAULTS));
        let length = Duration::from_millis(rng.between(200, fault_ms));
        let host = rng.below(cluster.size as u64) as usize;
        println!("{:>7.1?} {fault:?}, host {host}, for {length:?}", run.started.elapsed());
        apply(cluster, fault, host, Instant::now() + length, rng);
        *counts.entry(fault).or_default() += 1;
    }
    counts
}

fn apply(cluster: &mut Cluster, fault: Fault, host: usize, until: Instant, rng: &mut Rng) {
    let wait = || sleep(until.saturating_duration_since(Instant::now()));
    let size = cluster.size;
    match fault {
        Fault::Kill | Fault::KillAll => {
            let hosts = if fault == Fault::Kill { host..host + 1 } else { 0..size };
            hosts.clone().for_each(|host| cluster.kill(host));
            wait();
            hosts.for_each(|host| cluster.start(host));
        }
        Fault::Pause => {
            cluster.hosts[host].signal("STOP");
            wait();
            cluster.hosts[host].signal("CONT");
        }
        Fault::Isolate => cut(cluster, wait, |from, to| from == host || to == host),
        Fault::CutLinks => cut(cluster, wait, |_, _| rng.chance(333)),
        Fault::Partition => {
            let pair = [host, (host + 1) % size];
            cut(cluster, wait, |from, to| pair.contains(&from) != pair.contains(&to));
        }
    }
}

fn cut(cluster: &Cluster, wait: impl Fn(), mut is_cut: impl FnMut(usize, usize) -> bool) {
    for (from, to) in edges(HOSTS) {
        cluster.proxy.change((from, to), |rule| rule.cut = is_cut(from, to));
    }
    wait();
    cluster.proxy.heal();
}
