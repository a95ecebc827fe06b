//! Looks up host names, and remembers their answers.
//!
//! A lookup cannot be cancelled, and a tokio runtime waits for its blocking pool when it is
//! dropped. Each lookup therefore runs on its own detached thread.
//!
//! # Invariants
//!
//! - A name has at most one lookup under way.
//! - Only the first lookup of a name delays its callers by more than [`SLOW`].
//! - A failed lookup never replaces a name's last good answer, because it may be an outage.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use paxos_env::time;
use tokio::sync::watch;
use tokio::time::timeout;

/// A lookup that takes this long is reported, and its callers get the previous answer.
const SLOW: Duration = Duration::from_secs(1);
/// An answer is used without another lookup for this long.
const FRESH_FOR: Duration = Duration::from_millis(250);
/// How long a slow lookup is reported after its end.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Beyond this many names, those are forgotten that have not been looked up for [`REPORTED_FOR`].
const NAMES_MAX: usize = 4096;

type Failure = (io::ErrorKind, String);

#[derive(Debug, Default)]
struct Name {
    answer: Option<Result<Vec<SocketAddr>, Failure>>,
    /// Whether the last lookup failed.
    has_failed: bool,
    /// The start of the lookup that is under way.
    began: Option<Instant>,
    /// The end of the last lookup, and the time that it took.
    last: Option<(Instant, Duration)>,
}

impl Name {
    fn finish(&mut self, found: io::Result<Vec<SocketAddr>>) {
        let took = self.began.take().map_or_default(time::since);
        self.last = Some((time::now(), took));

        self.has_failed = found.is_err();
        if found.is_ok() || !matches!(self.answer, Some(Ok(_))) {
            self.answer = Some(found.map_err(|error| (error.kind(), error.to_string())));
        }
    }

    fn is_fresh(&self) -> bool {
        let is_recent = self.last.is_some_and(|(ended, _)| time::since(ended) < FRESH_FOR);
        is_recent && matches!(self.answer, Some(Ok(_)))
    }

    /// Returns how long its lookups have lately taken.
    fn delay(&self) -> Duration {
        let recent = self.last.filter(|(ended, _)| time::since(*ended) < REPORTED_FOR);
        let took = recent.map(|(_, took)| took);
        took.max(self.began.map(time::since)).unwrap_or_default()
    }
}

/// Looks up host names, for a carrier that dials them.
///
/// A node drops a dial after its handshake timeout. If each dial began a lookup of its own, a name
/// server that is slower than that would fail them all. So a lookup outlives the dial that began it,
/// and a name's last answer is used while the next one is late.
#[derive(Debug, Default)]
pub struct Resolver {
    /// Each name in lower case.
    names: Mutex<BTreeMap<String, Arc<watch::Sender<Name>>>>,
}

impl Resolver {
    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Arc<watch::Sender<Name>>>> {
        self.names.lock()
    }

    /// Resolves `host:port`. Cancel safe: the lookup finishes in the background.
    pub async fn lookup(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let entry = self.entry(name);
        begin_if(name, &entry, |known| !known.is_fresh());

        let mut changes = entry.subscribe();
        let patience = SLOW.saturating_sub(entry.borrow().delay());
        drop(timeout(patience, changes.wait_for(|known| known.began.is_none())).await);
        drop(changes.wait_for(|known| known.answer.is_some()).await);

        let answer = entry.borrow().answer.clone().expect("an answer is never removed");
        answer.map_err(|(kind, text)| io::Error::new(kind, text))
    }

    /// Waits until the first lookup of `name` has ended, and begins it if necessary. Cancel safe.
    pub(crate) async fn first_lookup(&self, name: &str) {
        if name.parse::<SocketAddr>().is_ok() {
            return;
        }

        let entry = self.entry(name);
        begin_if(name, &entry, |known| known.answer.is_none());
        if entry.borrow().answer.is_none() {
            drop(entry.subscribe().wait_for(|known| known.answer.is_some()).await);
        }
    }

    /// Returns whether the last lookup of `name` has failed.
    pub(crate) fn has_failed(&self, name: &str) -> bool {
        self.names().get(&name.to_ascii_lowercase()).is_some_and(|known| known.borrow().has_failed)
    }

    /// Returns the next answer for `name` that has none of the `former` addresses, if there are any.
    pub(crate) async fn moved(&self, name: &str, former: &[SocketAddr]) -> Vec<SocketAddr> {
        while !former.is_empty() && name.parse::<SocketAddr>().is_err() {
            tokio::time::sleep(FRESH_FOR * 2).await;
            if let Ok(found) = self.lookup(name).await
                && !found.iter().any(|address| former.contains(address))
            {
                return found;
            }
        }
        core::future::pending().await
    }

    fn entry(&self, name: &str) -> Arc<watch::Sender<Name>> {
        let mut names = self.names();
        if names.len() >= NAMES_MAX {
            names.retain(|_, known| !known.borrow().delay().is_zero());
        }
        Arc::clone(names.entry(name.to_ascii_lowercase()).or_default())
    }

    /// Returns the name whose lookups have lately taken longest, and that time, if it is slow.
    pub(crate) fn slowest(&self) -> Option<(String, Duration)> {
        let names = self.names();
        let delays = names.iter().map(|(name, known)| (name, known.borrow().delay()));
        let (name, delay) = delays.max_by_key(|(_, delay)| *delay)?;
        (delay >= SLOW).then(|| (name.clone(), delay))
    }
}

/// Begins a lookup if one is due, and none is under way.
fn begin_if(name: &str, entry: &Arc<watch::Sender<Name>>, is_due: impl Fn(&Name) -> bool) {
    let is_new = entry.send_if_modified(|known| {
        let is_new = known.began.is_none() && is_due(known);
        if is_new {
            known.began = Some(time::now());
        }
        is_new
    });
    if is_new {
        begin(name.to_owned(), Arc::clone(entry));
    }
}

fn begin(name: String, entry: Arc<watch::Sender<Name>>) {
    let delay = paxos_env::names::simulated_delay_of(&name);
    let waiting = Arc::clone(&entry);
    let look_up = move || {
        let found = paxos_env::names::resolve(&name);
        entry.send_modify(|known| known.finish(found));
    };

    if let Some(delay) = delay {
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            look_up();
        });
    } else if let Err(error) = paxos_env::thread::spawn("paxos-resolve", look_up) {
        waiting.send_modify(|known| known.finish(Err(error)));
    }
}
