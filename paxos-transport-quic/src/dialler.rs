//! Paces all dials of a port: those of links, of control connections and of clients.
//!
//! # Invariants
//!
//! - An address has one dial under way, unless that has lasted for [`TURN_MAX`].
//! - A caller shares the failure of the dial that it has waited for, so it waits for only one.
//! - A silent address is still tried about once a second, which rule J6 needs.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::pacing::Backoff;
use paxos_core::port::ClientLink;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::close::Close;
use crate::limits::Limits;

/// Just over the default handshake timeout. A longer handshake retransmits too rarely for rule J6.
const TURN_MAX: Duration = Duration::from_millis(2250);
/// The first and the longest time between the starts of two dials that get no answer.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// After such a dial, QUIC retransmits only after 0.4 and 1.2 s, which spreads its packets evenly.
const SILENT_RTT: Duration = Duration::from_millis(133);
/// How long a connection may be reused after its dial. It may outlive the address's next change.
pub(crate) const REUSE_TIME: Duration = Duration::from_secs(2);
/// An address is forgotten this long after its last dial.
const MEMORY: Duration = Duration::from_secs(60);

struct Address {
    /// The number of dials that have begun.
    dials: u64,
    /// The number of those whose outcome no longer says anything about the address.
    outdated: u64,
    /// When the next may begin.
    free_at: Instant,
    /// The number of dials in a row that got no answer.
    failures: u32,
    /// The last of those, with its number.
    failure: Option<(u64, Close)>,
}

/// A dial that is under way. Dropping it lets the next begin.
struct Turn<'a> {
    address: &'a watch::Sender<Address>,
    number: u64,
    began: Instant,
    pause: Duration,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.address.send_modify(|address| {
            if address.dials == self.number {
                address.free_at = address.free_at.min(self.began + self.pause);
            }
        });
    }
}

/// Idle control connections, each with the time of its dial.
type Idle = BTreeMap<String, (Instant, Box<dyn ClientLink>)>;

#[derive(Default)]
pub(crate) struct Dialler {
    /// Each address in lower case.
    addresses: Mutex<BTreeMap<String, Arc<watch::Sender<Address>>>>,
    idle: Arc<Mutex<Idle>>,
}

fn pause_after(failures: u32) -> Duration {
    let pause = Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(failures);
    let jitter = u32::from(paxos_env::random::next_u64() as u8);
    pause.saturating_sub(pause / 4 * jitter / 256)
}

impl Dialler {
    fn entry(&self, address: &str) -> Arc<watch::Sender<Address>> {
        let now = Instant::now();
        let address = address.to_ascii_lowercase();
        let mut addresses = self.addresses.lock();
        if !addresses.contains_key(&address) {
            addresses.retain(|_, known| known.borrow().free_at + MEMORY > now);
        }

        let new = || {
            watch::Sender::new(Address {
                dials: 0,
                outdated: 0,
                free_at: now,
                failures: 0,
                failure: None,
            })
        };
        Arc::clone(addresses.entry(address).or_insert_with(|| Arc::new(new())))
    }

    fn known(&self, address: &str) -> Option<Arc<watch::Sender<Address>>> {
        self.addresses.lock().get(&address.to_ascii_lowercase()).cloned()
    }

    /// Runs `dial` when it is this caller's turn. Cancel safe.
    pub(crate) async fn pace<C>(
        &self,
        address: &str,
        dial: impl Future<Output = Result<C, Close>>,
    ) -> Result<C, Close> {
        let entry = self.entry(address);
        let mut turn = take_turn(&entry).await?;
        let dialled = dial.await;

        let is_silence = |close: &&Close| close.code.is_none() && !close.by_peer;
        let silence = dialled.as_ref().err().filter(is_silence);
        entry.send_modify(|known| {
            if turn.number <= known.outdated {
                return;
            }
            known.failure = silence.map(|close| (turn.number, close.clone()));
            turn.pause = silence.map_or(Duration::ZERO, |_| pause_after(known.failures));
            known.failures = silence.map_or(0, |_| known.failures.saturating_add(1));
        });
        dialled
    }

    /// Ends the wait of all callers, because a process at `address` has made contact.
    pub(crate) fn note_contact(&self, address: &str) {
        let Some(entry) = self.known(address) else { return };
        entry.send_if_modified(|known| {
            let was_silent = core::mem::take(&mut known.failures) > 0;
            if was_silent {
                known.outdated = known.dials;
                known.free_at = Instant::now();
            }
            was_silent
        });
    }

    /// Returns the limits for a QUIC connection to `address`.
    pub(crate) fn limits_for(&self, address: &str, limits: &Limits) -> Limits {
        let is_silent = self.known(address).is_some_and(|known| known.borrow().failures > 0);
        let initial_rtt =
            limits.initial_rtt.max(if is_silent { SILENT_RTT } else { Duration::ZERO });
        Limits { initial_rtt, ..limits.clone() }
    }

    /// Keeps an idle connection until [`REUSE_TIME`] after its dial.
    pub(crate) fn keep(&self, address: &str, dialled: Instant, link: Box<dyn ClientLink>) {
        self.idle.lock().insert(address.to_owned(), (dialled, link));
        let idle = Arc::downgrade(&self.idle);
        tokio::spawn(async move {
            sleep_until(dialled + REUSE_TIME).await;
            if let Some(idle) = idle.upgrade() {
                idle.lock().retain(|_, (other, _)| *other > dialled);
            }
        });
    }

    pub(crate) fn take(&self, address: &str) -> Option<(Instant, Box<dyn ClientLink>)> {
        let kept = self.idle.lock().remove(address);
        kept.filter(|(dialled, _)| dialled.elapsed() < REUSE_TIME)
    }

    pub(crate) fn close(&self) {
        self.idle.lock().clear();
    }
}

async fn take_turn(entry: &watch::Sender<Address>) -> Result<Turn<'_>, Close> {
    let mut changes = entry.subscribe();
    let last_failed = changes.borrow().failure.as_ref().map_or(0, |(number, _)| *number);
    loop {
        let (failure, free_at) = {
            let known = changes.borrow_and_update();
            (known.failure.clone(), known.free_at)
        };
        if let Some((_, close)) = failure.filter(|(number, _)| *number > last_failed) {
            return Err(close);
        }

        let began = Instant::now();
        let mut taken = None;
        entry.send_if_modified(|known| {
            if known.free_at <= began {
                known.dials += 1;
                known.free_at = began + TURN_MAX;
                taken = Some(known.dials);
            }
            taken.is_some()
        });
        if let Some(number) = taken {
            return Ok(Turn { address: entry, number, began, pause: Duration::ZERO });
        }
        drop(timeout_at(free_at, changes.changed()).await);
    }
}

#[cfg(test)]
mod tests {
    use core::cell::Cell;

    use tokio::time::{sleep, timeout};

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Lets three callers dial a silent address without a pause. Returns the number of dials.
    async fn dials_in_a_minute(dialler: &Dialler, dial_time: Duration) -> u32 {
        let dials = Cell::new(0);
        let is_dialling = Cell::new(false);
        let dial = async || {
            assert!(!is_dialling.replace(true), "two dials are under way");
            dials.set(dials.get() + 1);
            sleep(dial_time).await;
            is_dialling.set(false);
            Err::<(), _>(Close::lost("no answer"))
        };
        let caller = async || while dialler.pace("a:1", dial()).await.is_err() {};

        let callers = async { tokio::join!(caller(), caller(), caller()) };
        timeout(MINUTE, callers).await.expect_err("no dial succeeds");
        dials.get()
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_the_dials_of_a_silent_address() {
        let timed_out = dials_in_a_minute(&Dialler::default(), Duration::from_secs(2)).await;
        assert!((29..=31).contains(&timed_out), "{timed_out}");

        let refused = dials_in_a_minute(&Dialler::default(), Duration::from_millis(1)).await;
        assert!((150..=205).contains(&refused), "{refused}");
    }

    #[tokio::test(start_paused = true)]
    async fn late_caller_waits_no_longer_than_a_dial_of_its_own() {
        let dialler = Dialler::default();
        let dial_time = Duration::from_secs(2);
        let dial = async || {
            sleep(dial_time).await;
            Err::<(), _>(Close::lost("no answer"))
        };
        let late = async {
            sleep(PAUSE_MIN).await;
            timeout(dial_time, dialler.pace("a:1", dial())).await
        };
        let (_, late) = tokio::join!(dialler.pace("a:1", dial()), late);
        assert!(matches!(late, Ok(Err(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn contact_ends_the_wait_for_a_dial_that_is_under_way() {
        let dialler = Dialler::default();
        dials_in_a_minute(&dialler, Duration::from_secs(2)).await;

        let silent = dialler.pace("a:1", core::future::pending::<Result<(), _>>());
        let answered = async {
            sleep(PAUSE_MAX).await;
            dialler.note_contact("a:1");
            timeout(PAUSE_MIN, dialler.pace("a:1", async { Ok(()) })).await
        };
        tokio::select! {
            _ = silent => unreachable!("it never ends"),
            answered = answered => assert_eq!(answered, Ok(Ok(()))),
        }
    }
}
