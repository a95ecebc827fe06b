//! Simulated machines, processes and a network, all stepped by one thread from one seed.
//!
//! Each process is a paused tokio runtime. The world always runs the process that is due first,
//! until it is idle (docs/adr/verification.md). Times without a type are milliseconds since the
//! world began.
//!
//! # Invariants
//!
//! - Tasks run in the order of the world's time, whichever process they belong to.
//! - Nothing that a process does after it is killed or loses power reaches a disk, the network or a
//!   [`Task`].
//! - No lock of the world is held while a process's code runs.
//!
//! The `Instant`s of two processes are unrelated, so use a node's handle only in its own process.

mod carrier;
mod executor;
mod failure;
mod links;
mod log;
mod machine;
mod names;
mod network;
mod process;
mod task;
#[cfg(test)]
mod tests;
mod trace;

use core::fmt::Display;
use core::time::Duration;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use paxos_core::sim::Rng;
use paxos_transport_quic::CustomCarrier;

pub(crate) use self::carrier::{Detour, SimCarrier};
pub(crate) use self::failure::WorldFailure;
pub(crate) use self::machine::{Lookups, Machine, Speeds};
use self::names::Names;
use self::network::Network;
pub(crate) use self::process::{FrozenClock, Process};
pub(crate) use self::task::Task;
use self::trace::Trace;
use crate::service::SIMULATED_CARRIER;

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorldOptions {
    /// Prints the processes' logs from this level on to standard error.
    pub(crate) log: Option<tracing::Level>,
    /// Keeps the text of each event, for [`World::events`].
    pub(crate) keeps_events: bool,
    /// Lets the world go on after a panic in a process.
    pub(crate) tolerates_panics: bool,
    /// Stops the world at a file operation that Windows would refuse.
    pub(crate) has_windows_rules: bool,
}

/// A handle of a world. Dropping the first handle kills all processes.
pub(crate) struct World {
    shared: Arc<Shared>,
    is_owner: bool,
}

struct Shared {
    options: WorldOptions,
    log: Option<tracing::Dispatch>,
    now: AtomicU64,
    rng: Mutex<Rng>,
    /// Those that have not ended, oldest first.
    processes: Mutex<Vec<Process>>,
    main_process: Mutex<Option<Process>>,
    network: Mutex<Network>,
    names: Mutex<Names>,
    trace: Mutex<Trace>,
    failure: Mutex<Option<WorldFailure>>,
}

impl World {
    /// Whether a seed always gives the same trace. Tokio accepts a seed only with this flag.
    pub(crate) const IS_REPEATABLE: bool = cfg!(tokio_unstable);

    #[cfg(test)]
    pub(crate) fn new(seed: u64) -> Self {
        Self::with_options(seed, WorldOptions::default())
    }

    pub(crate) fn with_options(seed: u64, options: WorldOptions) -> Self {
        failure::watch_panics();
        SIMULATED_CARRIER.get_or_init(|| CustomCarrier::new(SimCarrier));

        let mut rng = Rng::new(seed);
        let shared = Shared {
            options,
            log: options.log.map(log::dispatch),
            now: AtomicU64::new(0),
            network: Mutex::new(Network::new(rng.fork())),
            rng: Mutex::new(rng),
            processes: Mutex::default(),
            main_process: Mutex::default(),
            names: Mutex::default(),
            trace: Mutex::new(Trace::new(options.keeps_events)),
            failure: Mutex::default(),
        };
        Self { shared: Arc::new(shared), is_owner: true }
    }

    /// Returns the time since the world began.
    pub(crate) fn now(&self) -> Duration {
        Duration::from_millis(self.now_millis())
    }

    fn now_millis(&self) -> u64 {
        self.shared.now.load(Relaxed)
    }

    fn fork_rng(&self) -> Rng {
        self.shared.rng.lock().fork()
    }

    fn network(&self) -> MutexGuard<'_, Network> {
        self.shared.network.lock()
    }

    /// Adds a machine with an empty disk, a new address, and a DNS record for `name`.
    pub(crate) fn add_machine(&self, name: impl Into<String>) -> Machine {
        let machine = Machine::new(self.clone(), name.into());
        if self.shared.options.has_windows_rules {
            machine.disk().enforce_windows_rules();
        }
        self.set_name(machine.name(), &[machine.address()]);
        machine
    }

    /// Returns an address that no machine has had.
    pub(crate) fn new_address(&self) -> IpAddr {
        self.network().links.new_address()
    }

    /// Replaces the DNS records of `name`. Those of `MACHINE/NAME` override them on that machine.
    pub(crate) fn set_name(&self, name: &str, addresses: &[IpAddr]) {
        self.record(format_args!("{name} resolves to {addresses:?}"));
        self.shared.names.lock().set(name, addresses);
    }

    /// Makes the name servers of a host stop answering.
    #[cfg(test)]
    pub(crate) fn silence_name(&self, name: &str) {
        self.shared.names.lock().silent.insert(name.to_ascii_lowercase());
    }

    /// Returns the most dials without an answer that any node has made to one address in a minute.
    pub(crate) fn most_unanswered_dials(&self) -> usize {
        self.network().most_unanswered
    }

    /// Returns the process of [`World::block_on`], which has a machine of its own.
    pub(crate) fn main_process(&self) -> Process {
        let mut main_process = self.shared.main_process.lock();
        main_process.get_or_insert_with(|| self.add_machine("main").start("main")).clone()
    }

    /// Runs the processes for `duration`, or until one fails.
    #[cfg(test)]
    pub(crate) fn run_for(&self, duration: Duration) -> Result<(), WorldFailure> {
        let end = self.now_millis() + millis(duration);
        while let Some(process) = self.advance(end)? {
            process.take_turn(None);
        }

        self.shared.now.store(end, Relaxed);
        Ok(())
    }

    /// Runs `future` in the main process, and the other processes beside it, until it ends or a
    /// process fails.
    pub(crate) fn block_on<F: Future>(&self, future: F) -> Result<F::Output, WorldFailure> {
        use futures::FutureExt as _;

        let main_process = self.main_process();
        let mut outcome = None;
        let future = core::panic::AssertUnwindSafe(Box::pin(future)).catch_unwind();
        let mut body = executor::Body::new(Box::pin(async { outcome = Some(future.await) }));

        let ended = loop {
            assert!(main_process.is_running(), "the main process has ended");
            match self.advance(if body.is_finished() { 0 } else { u64::MAX }) {
                Ok(Some(process)) if process == main_process => process.take_turn(Some(&mut body)),
                Ok(Some(process)) => process.take_turn(None),
                ended => break ended,
            }
        };
        main_process.enter(|| drop(body));

        let output = outcome.transpose().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        ended.map(|_| output.expect("the main process is not frozen"))
    }

    /// Moves the time on to the next turn before `end`, and returns whose it is.
    fn advance(&self, end: u64) -> Result<Option<Process>, WorldFailure> {
        if let Some(failure) = self.shared.failure.lock().take() {
            return Err(failure);
        }

        let processes = self.shared.processes.lock();
        let next = processes.iter().min_by_key(|process| process.due());
        let Some(next) = next.filter(|next| next.due() < end) else { return Ok(None) };
        self.shared.now.store(next.due(), Relaxed);
        Ok(Some(next.clone()))
    }

    fn fail(&self, failure: WorldFailure) {
        self.shared.failure.lock().get_or_insert(failure);
    }

    /// Adds an event to the trace.
    pub(crate) fn record(&self, event: impl Display) {
        let event = event.to_string().replace('\n', " ");
        if self.shared.log.is_some() {
            log::print(self.now_millis(), &event);
        }
        self.shared.trace.lock().record(self.now_millis(), &event, &event);
    }

    /// Returns a hash of all events so far, with their times.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.shared.trace.lock().hash()
    }

    /// Returns all events so far, if [`WorldOptions::keeps_events`] is set.
    pub(crate) fn events(&self) -> Vec<String> {
        self.shared.trace.lock().events()
    }
}

/// Network faults.
impl World {
    /// Holds back everything that `from` sends to `to`.
    pub(crate) fn block(&self, from: &Machine, to: &Machine) {
        self.record(format_args!("{from} cannot reach {to}"));
        self.network().links.block(from.id(), to.id());
    }

    pub(crate) fn unblock(&self, from: &Machine, to: &Machine) {
        self.record(format_args!("{from} can reach {to}"));
        self.network().links.unblock(from.id(), to.id());
        self.network().retransmit(self.now_millis());
    }

    pub(crate) fn set_link_delay(&self, from: &Machine, to: &Machine, extra: Duration) {
        self.record(format_args!("{from} takes {extra:?} longer to reach {to}"));
        self.network().links.set_extra_delay(from.id(), to.id(), millis(extra));
    }

    /// Fails the open connections between two machines, at both ends.
    pub(crate) fn reset_connections(&self, machine: &Machine, other: &Machine) {
        self.record(format_args!("connections between {machine} and {other} are reset"));
        self.network().reset_between(machine.id(), other.id());
    }

    /// Makes the open connections between two machines deliver nothing more, not even their end.
    pub(crate) fn silence_connections(&self, machine: &Machine, other: &Machine) {
        self.record(format_args!("connections between {machine} and {other} go silent"));
        self.network().silence(machine.id(), Some(other.id()));
    }
}

impl Clone for World {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), is_owner: false }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if self.is_owner {
            let processes = self.shared.processes.lock().clone();
            processes.iter().for_each(Process::kill);
            self.shared.main_process.lock().take();
        }
    }
}
