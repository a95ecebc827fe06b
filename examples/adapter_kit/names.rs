//! Name resolution for a carrier that dials by host name. Copy it with that carrier.
//!
//! A node drops a dial after its handshake timeout. If each dial began a lookup of its own, a name
//! server that is slower than that would fail them all. So a lookup outlives the dial that began it,
//! and a name's last answer is used while the next one is late.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Shared};
use tokio::time::timeout;

/// How long a dial waits for a new answer if it has an earlier one.
const PATIENCE: Duration = Duration::from_millis(250);
/// Beyond this many names, all are forgotten.
const NAMES_MAX: usize = 4096;

type Lookup = BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>;

/// The names that a carrier has dialled. Clones share them.
#[derive(Clone, Debug)]
pub struct Names {
    known: Arc<Mutex<HashMap<String, Name>>>,
    look_up: fn(String) -> Lookup,
}

#[derive(Clone, Debug)]
struct Name {
    lookup: Shared<Lookup>,
    /// The last good answer before `lookup`.
    earlier: Option<Vec<SocketAddr>>,
}

impl Default for Names {
    fn default() -> Self {
        Self { known: Arc::default(), look_up: ask_the_system }
    }
}

impl Names {
    /// Resolves `HOST:PORT`. Cancel safe.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }

        let Name { lookup, earlier } = self.refresh(address);
        let answer = match earlier {
            Some(earlier) => timeout(PATIENCE, lookup).await.unwrap_or(Ok(earlier)),
            None => lookup.await,
        };
        answer.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Begins a lookup, unless one is under way.
    fn refresh(&self, address: &str) -> Name {
        let begin = || (self.look_up)(address.to_owned()).shared();
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= NAMES_MAX {
            known.clear();
        }

        let name = known.entry(address.to_owned()).and_modify(|name| {
            if let Some(answer) = name.lookup.clone().now_or_never() {
                *name = Name { lookup: begin(), earlier: answer.ok().or(name.earlier.take()) };
            }
        });
        name.or_insert_with(|| Name { lookup: begin(), earlier: None }).clone()
    }
}

/// Uses a thread of its own, because a runtime that shuts down waits for its blocking pool.
fn ask_the_system(address: String) -> Lookup {
    let (sender, receiver) = oneshot::channel();
    let spawned = std::thread::Builder::new()
        .spawn(move || drop(sender.send(address.to_socket_addrs().map(Iterator::collect))));

    let answer = async {
        spawned?;
        receiver.await.map_err(io::Error::other)?
    };
    answer.map(|answer: io::Result<_>| answer.map_err(Arc::new)).boxed()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_name_server_fails_only_the_first_dials_and_a_new_answer_replaces_the_old() {
        const DELAY: Duration = Duration::from_secs(5);
        /// Each answer has the number of its lookup as its port.
        fn slowly(_: String) -> Lookup {
            static LOOKUPS: AtomicU16 = AtomicU16::new(1);
            let port = LOOKUPS.fetch_add(1, Ordering::Relaxed);
            sleep(DELAY).map(move |()| Ok(vec![([127, 0, 0, 1], port).into()])).boxed()
        }

        let names = Names { look_up: slowly, ..Names::default() };
        let dial = async || {
            let answer = timeout(Duration::from_secs(2), names.resolve("node:1")).await;
            answer.ok().map(|found| found.unwrap()[0].port())
        };
        for expected in [None, None, Some(1), Some(1), Some(1)] {
            assert_eq!(dial().await, expected);
        }

        sleep(DELAY).await;
        assert_eq!(dial().await, Some(2));
    }
}
