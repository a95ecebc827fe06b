//! The node's task: the one owner of the replica (the book's Singular Update Queue).
//!
//! Owns: [`Driver`]: the replica, the transport, the journal's queue, and what is on its way
//! between them. Touches no state machine and no client.
//! Invariants: (1) everything that is ready is taken in before anything is done about it; (2) the
//! replica's outputs are carried out in order, writes and reads of the log in the order given;
//! (3) after a failure of the storage, or a halt, nothing is sent or answered any more; (4) the task
//! waits for nothing but its inputs: not for a device, not for the state machine.

mod clock_watch;
mod dispatch;
mod divergence;
mod heartbeats;
mod history;
mod inputs;
mod leader_loss;
mod lockout;
mod log_pages;
mod log_time;
mod outputs;
mod peer_config;
mod publish;
mod reads;
mod reconfigure;
#[cfg(feature = "sim")]
mod sim_access;
mod snapshot;
mod snapshot_state;
mod start;
mod supervisor;
mod timers;
mod transfer;
mod upgrade;

pub(crate) use self::snapshot_state::SnapshotInit;
pub(crate) use self::start::{DriverParts, client_id};
pub(crate) use self::supervisor::{END_TIMEOUT, Supervisor};

use core::pin::pin;
use core::task::{Context, Poll, ready};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{ClientId, GroupId, Incarnation, ReplicaId, Slot, Time};
use paxos_core::message::Message;
use paxos_core::port::{Room, Transport, TransportEvent};
use paxos_core::replica::Replica;
use paxos_core::trace::{Event, Packet};
use tokio::sync::mpsc;

use crate::clock::{Alarm, Clock};
use crate::driver::clock_watch::ClockWatch;
use crate::driver::dispatch::ForwardedBatch;
use crate::driver::divergence::Comparison;
use crate::driver::heartbeats::Heartbeats;
use crate::driver::log_pages::Pages;
use crate::driver::peer_config::PeerConfigs;
use crate::driver::reconfigure::Changes;
use crate::driver::snapshot_state::Snapshots;
use crate::driver::transfer::Transfers;
use crate::driver::upgrade::Releases;
use crate::error::StopReason;
use crate::history::HistoryCheck;
use crate::mailbox::{ApplyMsg, WorkerEvent};
use crate::options::NodeOptions;
use crate::pipeline::failover::Failover;
use crate::pipeline::forward::{Forwarder, ReplayWindow};
use crate::pipeline::queue::{PendingBatch, Queue, Request};
use crate::pipeline::quorum_reads::QuorumReads;
use crate::pipeline::reads::Reads;
use crate::pipeline::waiters::Waiter;
use crate::shared::Shared;
use crate::worker::journal::{Job, Journal, WriteTracker};

/// The task.
pub(crate) struct Driver<W> {
    replica: Replica,
    /// Who this is, for what is logged: a process may run several.
    id: ReplicaId,
    group: GroupId,
    life: Incarnation,
    client: fn(ReplicaId, Incarnation) -> ClientId,
    config: Config,
    options: NodeOptions,
    clock: Arc<dyn Clock>,
    clock_watch: ClockWatch,
    random: u64,
    shared: Arc<Shared>,
    transport: Box<dyn Transport>,
    journal: Journal,
    requests: mpsc::UnboundedReceiver<Request<W>>,
    done: mpsc::UnboundedReceiver<WorkerEvent>,
    apply: mpsc::UnboundedSender<ApplyMsg<W>>,
    queue: Queue<W>,
    reads: Reads<W>,
    quorum_reads: QuorumReads<W>,
    forwarder: Forwarder<ForwardedBatch>,
    gate: ReplayWindow,
    /// The lives of the peers that are linked.
    incarnations: BTreeMap<ReplicaId, Incarnation>,
    heartbeats: Heartbeats,
    /// The ballot of the leader that this node is or follows.
    leader: Option<Ballot>,
    leads: bool,
    transfers: Transfers,
    changes: Changes,
    pages: Pages,
    snapshots: Snapshots,
    comparison: Comparison,
    history: HistoryCheck,
    releases: Releases,
    peer_configs: PeerConfigs,
    failover: Failover,
    disk: WriteTracker,
    room: Room,
    stop: Option<StopReason>,
    /// What was proposed here and is not yet committed.
    rounds: VecDeque<Round>,
    intake: Intake<W>,
    timer: Timer,
    stage: Stage,
}

/// What the task does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// Acts upon what was taken in.
    Act,
    /// Takes in what is ready, or waits for it.
    Listen,
    /// Takes in what came while others ran, and does not wait.
    ListenAgain,
}

/// What was proposed in a slot.
#[derive(Debug)]
struct Round {
    slot: Slot,
    begin: Time,
    /// How many bytes of which peers stand in it.
    forwards: Vec<(ReplicaId, usize)>,
}

impl Round {
    pub(crate) fn of<W>(proposal: &PendingBatch<W>, slot: Slot, begin: Time) -> Self {
        let forwards = proposal.forwards.iter().map(|forwarded| (forwarded.from, forwarded.bytes));
        Self { slot, begin, forwards: forwards.collect() }
    }
}

/// What was taken in and not yet acted upon.
struct Intake<W> {
    events: Vec<TransportEvent>,
    requests: Vec<Request<W>>,
    requests_closed: bool,
    done: Vec<WorkerEvent>,
    jobs: Vec<Job>,
    /// The last slot handed out to be applied, and the last one said to be.
    handed: Slot,
    reported: Slot,
    unreported_bytes: usize,
}

/// When the task is to wake up by itself.
struct Timer {
    alarm: Box<dyn Alarm>,
    armed: Option<Time>,
    /// What the replica asked for.
    wake_at: Option<Time>,
    /// When queues were last looked through.
    tended: Time,
    /// When this node's state was last written down for others to see; `None` if it must be.
    published: Option<Time>,
    close_by: Option<Time>,
    /// When to warn that there is still no leader.
    warn_leaderless: Option<Time>,
    /// What is put on record before the end.
    last_record: Option<Slot>,
}

impl<W> Intake<W> {
    pub(crate) fn new(applied: Slot) -> Self {
        Self {
            events: Vec::new(),
            requests: Vec::new(),
            requests_closed: false,
            done: Vec::new(),
            jobs: Vec::new(),
            handed: applied,
            reported: applied,
            unreported_bytes: 0,
        }
    }
}

impl Timer {
    pub(crate) fn new(alarm: Box<dyn Alarm>, now: Time) -> Self {
        Self {
            alarm,
            armed: None,
            wake_at: None,
            tended: now,
            published: None,
            close_by: None,
            warn_leaderless: None,
            last_record: None,
        }
    }
}

impl<W: Waiter> Driver<W> {
    /// Does all that can be done, then waits; ready when the node stops. Whoever polls it is the
    /// task: tokio's, or a simulator.
    pub(crate) fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<StopReason> {
        loop {
            match self.stage {
                Stage::Act => {
                    // Read after everything was taken in: a read that came after this reading must not
                    // be answered by a lease that was looked at before it (protocol.md, R7).
                    let now = self.clock.now();
                    self.step(now);
                    if let Some(reason) = self.stop.take() {
                        self.close();
                        return Poll::Ready(reason);
                    }
                    self.arm(now);
                    self.stage = Stage::Listen;
                }
                Stage::Listen => {
                    ready!(self.poll_intake(cx));
                    self.shared.meters.wakes.add(1);
                    self.stage = Stage::Act;
                    if self.more_requests_pending() {
                        // Whoever was answered together asks again together: those tasks are
                        // ready, and run before this one goes on. That makes one batch of what
                        // would be many.
                        self.stage = Stage::ListenAgain;
                        if pin!(tokio::task::yield_now()).poll(cx).is_pending() {
                            return Poll::Pending;
                        }
                    }
                }
                Stage::ListenAgain => {
                    let _ = self.poll_intake(cx);
                    self.stage = Stage::Act;
                }
            }
        }
    }

    /// Whether more requests wait than were seen, while some that were seen are to be batched.
    fn more_requests_pending(&self) -> bool {
        let seen = self.intake.requests.len();
        seen > 0 && self.shared.waiting() > seen
    }

    /// Acts upon everything that was taken in.
    fn step(&mut self, now: Time) {
        self.on_events(now);
        self.on_done(now);
        self.on_applied(now);
        self.queue.measure(now);
        let count = self.intake.requests.len() as u64;
        self.shared.meters.requests.add(count);
        self.take_requests(now);
        if self.timer.wake_at.is_some_and(|at| at <= now) {
            self.replica.handle_timeout(now);
        }
        self.make_way(now);
        self.begin_changes(now);
        self.serve_pages(now);
        self.tend_snapshots(now);
        self.retry_announcements(now);
        // What was committed, or a change of leadership, makes room for what waits.
        while self.stop.is_none() {
            self.dispatch(now);
            self.dispatch_reads(now);
            let progress = self.drain(now) | self.check_history(now);
            let reads = !self.reads.is_empty() || !self.quorum_reads.is_empty();
            let waits = !self.queue.is_empty() || reads;
            if !progress || !waits {
                break;
            }
        }
        self.settle_transfer(now);
        self.follow_members();
        self.tend(now);
        self.publish(now);
        self.settle_changes();
    }

    /// Shows an event to whoever asked to see them.
    pub(crate) fn trace(&self, now: Time, event: impl FnOnce() -> Event) {
        if let Some(sink) = &self.options.trace {
            sink.event(now, self.id, &event());
        }
    }
}

fn packet(message: &Message) -> Packet {
    Packet::Shared(Arc::new(message.clone()))
}
