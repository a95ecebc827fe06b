//! A Redis connection that never retries, and classifies each failure as aborted or unknown.

use std::io;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use paxos::sim::Rng;
use paxos::sim::transactions::Outcome;
use resp_client::{Client, Reply};

use crate::Run;

/// Longer than the store takes to report an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Connection<'a> {
    run: &'a Run,
    database: u64,
    client: Option<Client>,
    rng: Rng,
}

impl<'a> Connection<'a> {
    pub(crate) fn new(run: &'a Run, database: u64, rng: Rng) -> Self {
        Self { run, database, client: None, rng }
    }

    /// Prepares for a transaction, sometimes on another host. Returns whether one is connected.
    pub(crate) fn connect(&mut self) -> bool {
        if self.client.is_none() || self.rng.chance(20) {
            let hosts = self.run.hosts.load(Ordering::Relaxed);
            let address = self.rng.pick(&self.run.addresses[..hosts]).clients;
            // A short timeout keeps clients from gathering at a paused host.
            let probe = Client::connect(address, Duration::from_millis(500));
            let answers = probe.and_then(|mut probe| probe.say("PING")).is_ok();
            self.client = answers.then(|| Client::connect(address, TIMEOUT).ok()).flatten();
            if self.call(&format!("SELECT {}", self.database)).is_err() {
                sleep(Duration::from_millis(50));
            }
        }
        self.client.is_some()
    }

    /// Sends one command. Any failure closes the connection, which ends its `WATCH` or `MULTI`.
    pub(crate) fn call(&mut self, command: &str) -> Result<Reply, Outcome> {
        let reply = self.client.as_mut().ok_or(Outcome::Aborted)?.say(command);
        let (outcome, reason) = match &reply {
            Ok(error @ Reply::Error(_)) => match error.error_word() {
                "UNKNOWN" => (Outcome::Unknown, "UNKNOWN".to_owned()),
                word => (Outcome::Aborted, word.to_owned()),
            },
            Ok(_) => return reply.map_err(|_| Outcome::Unknown),
            Err(error) => {
                assert_ne!(error.kind(), io::ErrorKind::InvalidData, "bad reply to {command}");
                (Outcome::Unknown, format!("{:?}", error.kind()))
            }
        };
        *self.run.errors.lock().expect("no panic").entry(reason).or_default() += 1;
        self.client = None;
        Err(outcome)
    }

    /// Runs `commands` between `MULTI` and `EXEC`, and returns their replies.
    pub(crate) fn transact(&mut self, commands: &[String]) -> Result<Vec<Reply>, Outcome> {
        for command in ["MULTI"].into_iter().chain(commands.iter().map(String::as_str)) {
            self.call(command).map_err(|_| Outcome::Aborted)?;
        }
        let reply = self.call("EXEC")?;
        let Reply::Array(replies) = reply else { panic!("EXEC returned {reply:?}") };
        // The client decodes a nil array as an empty one.
        if replies.is_empty() {
            return Err(Outcome::Aborted);
        }
        let failed = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        assert!(!failed && replies.len() == commands.len(), "{commands:?} returned {replies:?}");
        Ok(replies)
    }

    /// Repeats an idempotent request until it succeeds. For use while there are no faults.
    pub(crate) fn insist<T>(&mut self, request: impl Fn(&mut Self) -> Result<T, Outcome>) -> T {
        let attempt = || self.connect().then(|| request(self).ok()).flatten();
        crate::within(Duration::from_secs(60), attempt).unwrap_or_else(|| {
            panic!("no host served a request for 60 s; errors so far: {:?}", self.run.errors)
        })
    }
}

/// Decodes an array of numbers.
pub(crate) fn numbers<T: std::str::FromStr>(reply: &Reply) -> Vec<T> {
    let Reply::Array(items) = reply else { panic!("expected an array, not {reply:?}") };
    items.iter().map(number).collect()
}

pub(crate) fn number<T: std::str::FromStr>(reply: &Reply) -> T {
    let Reply::Bulk(bytes) = reply else { panic!("expected a number, not {reply:?}") };
    let number = String::from_utf8_lossy(bytes).parse();
    number.unwrap_or_else(|_| panic!("expected a number, not {reply:?}"))
}
