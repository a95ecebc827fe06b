//! The clients, and the operator that keeps replacing the oldest group with a new one.
//!
//! The clients concentrate on a few groups at a time, so that most groups are quiescent.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::Rng;

use super::hosts::{HOSTS, ask};
use crate::history::{Call, Operation, Outcome};

pub(super) const CLIENTS: u32 = 8;
/// Longer than a host's request timeout and any pause.
const TIMEOUT: Duration = Duration::from_secs(12);
/// The number of busy groups, and the time after which others become busy.
const BUSY: (u64, Duration) = (4, Duration::from_millis(700));
/// The time after which each group gets a new key, which keeps the histories short.
const KEY_LIFETIME: Duration = Duration::from_secs(20);
/// The pause between two replacements of a group.
const REPLACE_INTERVAL: Duration = Duration::from_secs(4);
/// The attempts per final read.
const FINAL_TRIES: usize = 20;

pub(super) struct Load {
    addresses: Vec<SocketAddr>,
    groups: u64,
    seed: u64,
    begun: Instant,
    /// The lowest id that is not retired.
    oldest: AtomicU64,
    /// The start times of the operations that have succeeded lately.
    succeeded: Mutex<Vec<u64>>,
    pub(super) stop: AtomicBool,
}

impl Load {
    /// Prepares the load on the groups numbered from 1.
    pub(super) fn new(addresses: Vec<SocketAddr>, groups: u64, seed: u64) -> Self {
        let (begun, oldest, stop) = (Instant::now(), AtomicU64::new(1), AtomicBool::new(false));
        Self { addresses, groups, seed, begun, oldest, succeeded: Mutex::default(), stop }
    }

    /// Returns the ids of the groups that exist.
    pub(super) fn live(&self) -> Range<u64> {
        let oldest = self.oldest.load(Ordering::Relaxed);
        oldest..oldest + self.groups
    }

    pub(super) fn now(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// Returns how many operations have begun and succeeded since `start`, and forgets them.
    pub(super) fn take_succeeded_since(&self, start: u64) -> usize {
        let mut succeeded = self.succeeded.lock().expect("clients do not panic");
        succeeded.drain(..).filter(|began| *began >= start).count()
    }

    /// Runs one client until the load stops, and returns its operations.
    pub(super) fn run_client(&self, client: u32) -> Vec<Operation> {
        let (mut rng, mut history) = (Rng::new(self.seed, client.into()), Vec::new());
        while !self.stop.load(Ordering::Relaxed) {
            let periods = |of: Duration| self.now() / of.as_nanos() as u64;
            // All clients draw the same busy groups.
            let mut busy = Rng::new(self.seed ^ periods(BUSY.1), rng.below(BUSY.0));
            let group = self.live().start + busy.below(self.groups);
            let call = if rng.permille(400) {
                Call::Get
            } else {
                Call::Append(format!("c{client}.{};", history.len()))
            };
            let key = format!("{group}/{}", periods(KEY_LIFETIME));

            // Each host keeps one client, or soon all would wait for the one that is cut off.
            let host = if client as usize <= HOSTS {
                client as usize - 1
            } else {
                rng.below(HOSTS as u64) as usize
            };
            if let Some(operation) = self.call(client, host, key, call) {
                let start = operation.succeeded().then_some(operation.start);
                self.succeeded.lock().expect("clients do not panic").extend(start);
                history.push(operation);
            }
            thread::sleep(Duration::from_millis(rng.within(5, 60)));
        }
        history
    }

    /// Sends a request for a key, which begins with its group. `None` if the host is down.
    fn call(&self, client: u32, host: usize, key: String, call: Call) -> Option<Operation> {
        let (start, group) = (self.now(), group_of(&key)?);
        let reply =
            ask(self.addresses[host], &format!("call {group} {key} {call}"), TIMEOUT).ok()?;
        // The checker objects to a rejection for an unknown reason.
        let parse = |reply: String| Outcome::parse(&reply).unwrap_or(Outcome::Rejected(reply));
        let outcome = reply.map_or(Outcome::Unknown, parse);
        Some(Operation {
            client,
            node: host as u16 + 1,
            start,
            end: self.now(),
            key,
            call,
            outcome,
        })
    }

    /// Replaces groups until the load stops. Fails if a retired id can be created again.
    pub(super) fn run_operator(&self) -> Result<(), String> {
        let mut rng = Rng::new(self.seed, 0);
        while !self.stop.load(Ordering::Relaxed) {
            thread::sleep(REPLACE_INTERVAL);
            let Range { start: oldest, end: new } = self.live();
            for (request, expected) in [
                (format!("create {new} 1"), "ok"),
                (format!("retire {oldest}"), "ok"),
                (format!("create {oldest} 1"), "retired"),
            ] {
                let reply = self.insist(&request, &mut rng)?;
                if reply != expected {
                    return Err(format!("`{request}` returned `{reply}` instead of `{expected}`"));
                }
            }
            self.oldest.store(oldest + 1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Repeats a request at random hosts until one gives a definite reply.
    fn insist(&self, request: &str, rng: &mut Rng) -> Result<String, String> {
        let begin = Instant::now();
        loop {
            match ask(rng.pick(&self.addresses), request, TIMEOUT).and_then(|reply| reply) {
                Ok(reply) if !reply.starts_with("error") => return Ok(reply),
                reply if begin.elapsed() > TIMEOUT * 10 => {
                    return Err(format!("{request}: {reply:?}"));
                }
                _ => thread::sleep(Duration::from_millis(200)),
            }
        }
    }

    /// Reads each key of the remaining groups at every host.
    pub(super) fn read_finally(&self, history: &[Operation]) -> Result<Vec<Operation>, String> {
        let keys: BTreeSet<_> = history.iter().map(|operation| &operation.key).collect();
        let is_live =
            |key: &&String| group_of(key).is_some_and(|group| self.live().contains(&group));
        let read = |(key, host): (&String, usize)| {
            let tries = (0..FINAL_TRIES).filter_map(|_| self.call(0, host, key.clone(), Call::Get));
            let found = tries.into_iter().find(Operation::succeeded);
            found.ok_or_else(|| format!("host {} cannot read {key} after the faults", host + 1))
        };
        let keys = keys.into_iter().filter(is_live);
        keys.flat_map(|key| (0..HOSTS).map(move |host| (key, host))).map(read).collect()
    }
}

pub(super) fn group_of(key: &str) -> Option<u64> {
    key.split_once('/')?.0.parse().ok()
}
