//! A simulated process: a runtime, a monotonic clock, a generator, and a view of its machine.

use core::cell::RefCell;
use core::fmt;
use core::task::{Poll, Waker};
use core::time::Duration;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use paxos_core::sim::Rng;
use paxos_env::thread::Work;
use paxos_storage::sim::ProcessFs;

use super::executor::{Body, Executor, TurnEnd};
use super::network::ProcessId;
use super::{Machine, Task, World, WorldFailure};

/// The longest time to the next turn of a process that has just used the network.
const FIRST_IDLE_MILLIS: u64 = 4;
/// The longest time between two turns, and so the longest that input waits for an idle process.
const IDLE_MILLIS_MAX: u64 = 16;
/// A process that is busy for so many turns in a row is in a livelock.
const BUSY_TURNS_MAX: u64 = 100;
/// More readings of the clock in one turn mean a loop that waits for it without yielding.
const CLOCK_READS_MAX: u64 = 5_000_000;
/// When a frozen process is due.
const NEVER: u64 = u64::MAX;

thread_local! {
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// What the monotonic clock does during a freeze.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FrozenClock {
    /// As after `SIGSTOP`.
    Running,
    /// As in a suspended virtual machine.
    Stopped,
}

struct Freeze {
    clock: FrozenClock,
    was_due: u64,
}

#[derive(Clone)]
pub(crate) struct Process(Arc<State>);

struct State {
    id: ProcessId,
    name: String,
    machine: Machine,
    files: ProcessFs,
    executor: Executor,
    rng: Mutex<Rng>,
    /// The world's time at the current or next turn.
    due: AtomicU64,
    /// The monotonic clock at that turn.
    uptime: AtomicU64,
    freeze: Mutex<Option<Freeze>>,
    /// The part of that clock's time during which the process was frozen.
    frozen_millis: AtomicU64,
    has_ended: AtomicBool,
    busy_turns: AtomicU64,
    clock_reads: AtomicU64,
    /// Those who wait for one of its tasks.
    observers: Mutex<Vec<Waker>>,
}

/// Restores the thread's previous process when dropped.
struct Previous(Option<Process>);

impl Drop for Previous {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.0.take()));
    }
}

/// Returns how far an idle process may move its clock. One that has just used the network is likely
/// to get an answer, so its steps start short, and double.
fn idle_limit(world: &World, id: ProcessId) -> u64 {
    let now = world.now_millis();
    let network = world.network();
    let until_arrival = network.next_arrival(id).unwrap_or(NEVER).saturating_sub(now);
    (now - network.active_at(id) + FIRST_IDLE_MILLIS).min(until_arrival).clamp(1, IDLE_MILLIS_MAX)
}

impl Process {
    pub(super) fn start(machine: &Machine, name: String) -> Self {
        let world = machine.world();
        let id = world.network().add_process(world.now_millis(), machine.id());
        let mut rng = world.fork_rng();
        let executor = Executor::new(rng.bits(), {
            let world = world.clone();
            move || idle_limit(&world, id)
        });

        let process = Self(Arc::new(State {
            id,
            name,
            machine: machine.clone(),
            files: machine.disk().attach(),
            executor,
            rng: Mutex::new(rng),
            due: AtomicU64::new(world.now_millis()),
            uptime: AtomicU64::new(0),
            freeze: Mutex::default(),
            frozen_millis: AtomicU64::new(0),
            has_ended: AtomicBool::new(false),
            busy_turns: AtomicU64::new(0),
            clock_reads: AtomicU64::new(0),
            observers: Mutex::default(),
        }));
        world.shared.processes.lock().push(process.clone());
        process
    }

    /// Returns the process that this thread is running.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    pub(super) fn id(&self) -> ProcessId {
        self.0.id
    }

    pub(crate) fn world(&self) -> &World {
        self.0.machine.world()
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.0.machine
    }

    pub(super) fn due(&self) -> u64 {
        self.0.due.load(Relaxed)
    }

    /// Returns false from the instant at which it is killed or loses power, even within a turn.
    pub(crate) fn is_running(&self) -> bool {
        !self.0.has_ended.load(Relaxed) && !self.0.machine.is_losing_power()
    }

    /// Returns for how long it has run, without its freezes.
    pub(crate) fn running_time(&self) -> Duration {
        Duration::from_millis(self.0.uptime.load(Relaxed) - self.0.frozen_millis.load(Relaxed))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.due() == NEVER
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (task, running) = Task::new(self.clone(), future);
        let running: futures::future::BoxFuture<'static, ()> = Box::pin(running);

        // A process that has ended drops the future here.
        self.enter(|| drop(tokio::spawn(running)));
        task
    }

    /// Calls `action` with this process's runtime, clocks and files.
    pub(crate) fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        let _runtime = self.0.executor.handle.enter();
        self.with_environment(action)
    }

    fn with_environment<T>(&self, action: impl FnOnce() -> T) -> T {
        let _previous = Previous(CURRENT.replace(Some(self.clone())));
        let _process = paxos_env::sim::enter(Arc::<State>::clone(&self.0));
        let _files = self.0.files.mount();
        let _log = self.world().shared.log.as_ref().map(tracing::dispatcher::set_default);
        action()
    }

    /// Polls `future` as this process, in the caller's turns. Returns `None` if the process ends.
    pub(crate) async fn scope<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = Box::pin(future);
        let output = core::future::poll_fn(|cx| {
            if !self.is_running() {
                return Poll::Ready(None);
            }

            self.add_observer(cx.waker());
            if self.is_frozen() {
                return Poll::Pending;
            }
            self.enter(|| future.as_mut().poll(cx)).map(Some)
        })
        .await;

        self.enter(|| {
            drop(future);
            output.filter(|_| self.is_running())
        })
    }

    pub(super) fn add_observer(&self, waker: &Waker) {
        self.0.observers.lock().push(waker.clone());
    }

    pub(super) fn wake_observers(&self) {
        self.0.observers.lock().drain(..).for_each(Waker::wake);
    }

    /// Runs all that is due at the world's time.
    pub(super) fn take_turn(&self, body: Option<&mut Body<'_>>) {
        let state = &*self.0;
        let world = self.world();
        state.clock_reads.store(0, Relaxed);
        world.network().deliver(world.now_millis(), state.id);

        let moved = match self.with_environment(|| state.executor.run_turn(state.instant(), body)) {
            TurnEnd::Idle(moved) => {
                state.busy_turns.store(0, Relaxed);
                moved
            }
            TurnEnd::Busy => {
                if state.busy_turns.fetch_add(1, Relaxed) == BUSY_TURNS_MAX {
                    world.fail(WorldFailure::Livelock { process: self.to_string() });
                }
                if self.is_running() {
                    world.record(format_args!("{self} is busy"));
                }
                state.executor.skip(Duration::from_millis(1));
                1
            }
        };
        state.uptime.fetch_add(moved, Relaxed);
        state.due.store(self.due().saturating_add(moved), Relaxed);

        if world.shared.options.has_windows_rules
            && let Some(violation) = state.machine.disk().take_violation()
        {
            world.fail(WorldFailure::FileRule { process: self.to_string(), violation });
        }

        state.machine.finish_power_cut();
        if state.has_ended.load(Relaxed) {
            self.with_environment(|| state.executor.shut_down());
        }
    }

    /// Ends the process as `SIGKILL` does. What it wrote stays in the machine's page cache.
    pub(crate) fn kill(&self) {
        if self.0.has_ended.swap(true, Relaxed) {
            return;
        }

        let world = self.world();
        let changes = self.0.machine.disk().changes();
        world.record(format_args!("{self} ends, at change {changes} of its disk"));
        world.shared.processes.lock().retain(|process| process != self);

        // Tokio drops tasks in an order that no seed controls, so they must find nothing left to do.
        world.network().end_process(world.now_millis(), self.0.id);
        self.0.files.kill();
        self.wake_observers();
        self.with_environment(|| self.0.executor.shut_down());
    }

    /// Gives the process no turns until [`Process::thaw`]. Its machine still accepts connections.
    pub(crate) fn freeze(&self, clock: FrozenClock) {
        if !self.is_frozen() {
            self.world().record(format_args!("{self} freezes, with its clock {clock:?}"));
            *self.0.freeze.lock() =
                Some(Freeze { clock, was_due: self.0.due.swap(NEVER, Relaxed) });
        }
    }

    pub(crate) fn thaw(&self) {
        let Some(Freeze { clock, was_due }) = self.0.freeze.lock().take() else { return };
        self.world().record(format_args!("{self} thaws"));

        let missed = self.world().now_millis().saturating_sub(was_due);
        self.0.due.store(was_due + missed, Relaxed);
        if clock == FrozenClock::Running {
            self.0.executor.skip(Duration::from_millis(missed));
            self.0.uptime.fetch_add(missed, Relaxed);
            self.0.frozen_millis.fetch_add(missed, Relaxed);
        }
        self.wake_observers();
    }
}

impl State {
    fn instant(&self) -> tokio::time::Instant {
        self.executor.started_at + Duration::from_millis(self.uptime.load(Relaxed))
    }
}

impl paxos_env::sim::Process for State {
    fn now(&self) -> Instant {
        let reads = self.clock_reads.fetch_add(1, Relaxed);
        assert!(reads != CLOCK_READS_MAX, "a loop waits for the clock without yielding");
        self.executor.note_clock_read();

        self.instant().into_std()
    }

    fn system_now(&self) -> SystemTime {
        self.machine.wall_clock()
    }

    fn random(&self) -> u64 {
        self.rng.lock().bits()
    }

    fn duration_of(&self, work: Work) -> Duration {
        let mut rng = self.rng.lock();
        let usual = if work == Work::Journal { 3 } else { 5 };
        // Now and then, work is slow enough for whole exchanges of messages to overtake it.
        let longest = if rng.chance(20) { 10 * usual } else { usual };
        Duration::from_millis(rng.between(1, longest)) + self.machine.delay_of(work)
    }

    fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let names = self.machine.world().shared.names.lock();
        let fails = self.machine.lookups().fails || names.silence(name).is_some();
        if fails && name.parse::<SocketAddr>().is_err() {
            return Err(io::Error::other("temporary failure in name resolution"));
        }
        names.resolve(&format!("{}/{name}", self.machine.name())).or_else(|_| names.resolve(name))
    }

    fn lookup_delay_of(&self, name: &str) -> Duration {
        let silence = self.machine.world().shared.names.lock().silence(name);
        silence.unwrap_or(self.machine.lookups().delay)
    }

    fn boot_id(&self) -> String {
        self.machine.boot_id()
    }
}

impl PartialEq for Process {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0.machine, self.0.name)
    }
}
