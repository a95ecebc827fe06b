//! `chaos --groups N --measure`: the cost of creating groups, of idle groups, and of losing a host.
//!
//! The hosts have default settings, and no proxy is between them. Their status is polled every
//! 100 ms, which limits the precision of the times. Linux only.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use super::hosts::{HOSTS, Hosts, Status, leaders};
use crate::say;

/// The time for which idle hosts are observed.
const IDLE: Duration = Duration::from_secs(20);
/// The time after a host's return at which the leaders are counted.
const BALANCE_WITHIN: Duration = Duration::from_secs(30);

/// A reading of one process's counters.
#[derive(Clone, Copy)]
struct Usage {
    /// In hundredths of a second.
    ticks: u64,
    resident_kib: u64,
    written_bytes: u64,
    threads: u64,
}

impl Usage {
    fn of(hosts: &Hosts<'_>) -> Result<Vec<Self>, String> {
        let all = (0..HOSTS).map(|at| Self::read(hosts.pid(at)?)).collect::<Option<_>>();
        all.ok_or_else(|| "cannot read a host's counters in /proc".to_owned())
    }

    fn read(pid: u32) -> Option<Self> {
        let file = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).ok();
        let (stat, named) = (file("stat")?, file("status")? + &file("io")?);
        let field = |name| {
            let line = named.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse().ok()
        };
        // User and system time are the 12th and 13th field after the program's name.
        let times = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
        Some(Self {
            ticks: times.flat_map(str::parse::<u64>).sum(),
            resident_kib: field("VmRSS:")?,
            written_bytes: field("write_bytes:")?,
            threads: field("Threads:")?,
        })
    }
}

pub(super) fn run(mut hosts: Hosts<'_>, groups: usize) -> Result<(), String> {
    let time = |what: &str, begin: Instant| say(format_args!("{what}: {:.1?}", begin.elapsed()));
    // One group shows that the cluster is ready, and is the baseline for memory.
    hosts.insist("create 1 1")?;
    hosts.wait_for_quiescence(1)?;
    let empty = Usage::of(&hosts)?;
    let begin = Instant::now();
    hosts.insist(&format!("create 1 {groups}"))?;
    hosts.wait("leaders", |all| leaders(all) >= groups)?;
    time(&format!("{groups} groups on {HOSTS} hosts created and led"), begin);
    hosts.wait_for_quiescence(groups)?;
    time("all quiescent", begin);
    observe_idle(&hosts, &empty, groups)?;

    let begin = Instant::now();
    hosts.servers.kill(HOSTS - 1);
    hosts.wait("leaders", |all| leaders(all) >= groups)?;
    time("all led after kill -9 of a host", begin);
    hosts.wait_for_quiescence(groups)?;
    time("all quiescent", begin);

    let begin = Instant::now();
    hosts.restart(HOSTS - 1)?;
    let is_even = |of: &Status| (of.leading * HOSTS).abs_diff(groups) <= (groups / 10).max(HOSTS);
    hosts.wait("even leaders", |all| all.iter().all(is_even))?;
    time("leaders even within 10 % after its return", begin);
    thread::sleep(BALANCE_WITHIN.saturating_sub(begin.elapsed()));
    let leading: Vec<_> = (0..HOSTS).map(|at| hosts.status(at).leading).collect();
    time(&format!("leaders per host are {leading:?}"), begin);

    // The end of every liveness epoch wakes all groups, which must not end the next epoch too.
    (0..HOSTS).try_for_each(|at| hosts.servers.try_signal(at, "STOP"))?;
    thread::sleep(Duration::from_secs(1));
    (0..HOSTS).try_for_each(|at| hosts.servers.try_signal(at, "CONT"))?;
    let begin = Instant::now();
    thread::sleep(Duration::from_secs(1));
    hosts.wait_for_quiescence(groups)?;
    time("all led and quiescent after a pause of every host", begin);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "figures are shown rounded")]
fn observe_idle(hosts: &Hosts<'_>, empty: &[Usage], groups: usize) -> Result<(), String> {
    let before = Usage::of(hosts)?;
    thread::sleep(IDLE);
    for (at, after) in Usage::of(hosts)?.into_iter().enumerate() {
        let grown = after.resident_kib.saturating_sub(empty[at].resident_kib);
        say(format_args!(
            "host {}, idle for {IDLE:?}: {:.2} % of a core, {} bytes written, {} MiB resident \
             ({:.1} KiB per added group), {} threads ({} with one group)",
            at + 1,
            (after.ticks - before[at].ticks) as f64 / IDLE.as_secs_f64(),
            after.written_bytes - before[at].written_bytes,
            after.resident_kib >> 10,
            grown as f64 / (groups - 1).max(1) as f64,
            after.threads,
            empty[at].threads,
        ));
    }
    Ok(())
}
