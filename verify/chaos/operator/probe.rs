//! Observes one server from outside: its readiness, and whether it answers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use std::{fs, io};

use resp_client::{Client, Reply};

/// Begins the line that the harness adds to a server's log before each start.
pub(super) const START_LINE: &str = "--- chaos starts";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a server may stay ready without answering. No action takes a quorum away for as long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// The number of *markers*: keys that are written once, and show which cluster a server belongs to.
/// There are several, so that they lie in several shards.
const MARKERS: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) name: String,
    pub(super) clients: SocketAddr,
    pub(super) status: SocketAddr,
    pub(super) log: PathBuf,
}

fn markers() -> impl Iterator<Item = String> {
    (0..MARKERS).map(|number| format!("marker{number}"))
}

fn get_readyz(address: SocketAddr) -> io::Result<String> {
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    testkit::http::exchange(address, &request, PROBE_TIMEOUT)
}

impl Probe {
    /// Fails with the reason if the server is not ready.
    pub(super) fn readiness(&self) -> Result<(), String> {
        let response = get_readyz(self.status).map_err(|error| error.to_string())?;

        match response.split(' ').nth(1) {
            Some("200") => Ok(()),
            _ => Err(response.lines().last().unwrap_or_default().to_owned()),
        }
    }

    /// Returns what the server has logged since its last start.
    pub(super) fn output(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.rsplit(START_LINE).next().unwrap_or_default().to_owned()
    }

    fn call(&self, command: &str, arguments: impl Iterator<Item = String>) -> Option<Reply> {
        let request: Vec<_> = [command.to_owned()].into_iter().chain(arguments).collect();
        Client::connect(self.clients, REQUEST_TIMEOUT).ok()?.call(&request).ok()
    }

    pub(super) fn takes_writes(&self) -> bool {
        matches!(self.call("INCR", ["probe".to_owned()].into_iter()), Some(Reply::Integer(_)))
    }

    /// Returns whether the write was acknowledged.
    pub(super) fn write_markers(&self) -> bool {
        self.call("MSET", markers().flat_map(|key| [key, "1".to_owned()])) == Some(Reply::ok())
    }

    /// Returns whether the server has all markers, or `None` if it does not answer.
    pub(super) fn has_markers(&self) -> Option<bool> {
        let Reply::Array(values) = self.call("MGET", markers())? else { return None };
        Some(values == vec![Reply::bulk("1"); MARKERS])
    }

    /// Checks until `is_done` that a member answers, with the cluster's data, while it stays ready.
    pub(super) fn watch(&self, is_done: &AtomicBool) -> Result<(), String> {
        let name = &self.name;
        let mut silence = Duration::ZERO;

        while !is_done.load(Ordering::Relaxed) {
            thread::sleep(WATCH_INTERVAL);
            let start = Instant::now();

            match self.readiness().map(|()| self.has_markers()) {
                Ok(Some(false)) => return Err(format!("{name} lacks acknowledged writes")),
                Ok(Some(true)) if self.takes_writes() => silence = Duration::ZERO,
                Ok(_) => silence += WATCH_INTERVAL + start.elapsed(),
                Err(_) => silence = Duration::ZERO,
            }
            if silence > SILENCE_MAX {
                return Err(format!("{name} stayed ready for {silence:.0?} without answering"));
            }
        }
        Ok(())
    }
}
