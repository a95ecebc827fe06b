//! Builds a driver from a recovered replica, and has the methods that set it up before its first poll
//! or let the simulator inspect it.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::config::Config;
use paxos_core::ids::{Slot, Time};
use paxos_core::port::{Format, Transport};
use paxos_core::replica::Replica;
use tokio::sync::mpsc;

use crate::base::clock::Clock;
use crate::equal_states::audit::Budget;
use crate::runtime::driver::floor::Ascent;
use crate::runtime::driver::inputs::Intake;
use crate::runtime::driver::snapshots::SnapshotInit;
use crate::runtime::driver::timers::Timer;
use crate::runtime::driver::{
    Approvals, Changes, ClockWatch, Comparisons, Driver, Env, Hosting, Leadership, Links, Log,
    ProgressTracker, Requests, Scheduler, Snapshots, Timing,
};
use crate::runtime::history::HistoryCheck;
use crate::runtime::mailbox::{ApplySender, RequestReceiver, Source, WorkerEvent};
use crate::runtime::shared::Shared;
use crate::runtime::switch::GroupLink;
use crate::runtime::worker::journal::Journal;
use crate::runtime::worker::recorder::Recorder;
use crate::types::options::NodeOptions;
use crate::types::options::timeouts::Fixed;

/// Everything that a driver takes ownership of.
pub(crate) struct DriverParts {
    pub(crate) format: Format,
    pub(crate) replica: Replica,
    pub(crate) history: HistoryCheck,
    /// The slot of the snapshot that the node restored, or zero.
    pub(crate) snapshot_slot: Slot,
    pub(crate) config: Config,
    pub(crate) options: NodeOptions,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) journal: Journal,
    pub(crate) snapshots: SnapshotInit,
    pub(crate) requests: RequestReceiver,
    pub(crate) worker_events: mpsc::UnboundedReceiver<WorkerEvent>,
    pub(crate) apply_tx: ApplySender,
}

impl Driver {
    /// Builds the driver and starts its transport.
    pub(crate) fn new(parts: DriverParts, now: Time) -> Self {
        let DriverParts { format, replica, history, snapshot_slot, config, options, .. } = parts;
        let DriverParts { clock, shared, transport, journal, mut snapshots, .. } = parts;
        let incarnation = replica.incarnation();
        let env = Env::new(
            format.replica,
            format.group,
            incarnation,
            config,
            options,
            shared,
            parts.apply_tx,
        );
        let Env { config, options, shared, .. } = &env;

        let mut links = Links::new(transport, config, options);
        let membership = Changes::begin(&replica, &format, links.transport_mut());
        links.transport_mut().start(env.incarnation);
        snapshots.frame_bytes_max = links.transport().frame_bytes_max();

        Self {
            links,
            log: Log::new(journal, snapshot_slot),
            intake: Intake::new(parts.requests, parts.worker_events, shared),
            timing: Timing::new(config, options),
            clocks: ClockWatch::new(&replica, shared, now),
            history,
            progress: ProgressTracker::default(),
            approvals: Approvals::new(env.incarnation, now),
            scheduler: Scheduler::default(),
            requests: Requests::new(&env),
            leadership: Leadership::default(),
            membership,
            snapshots: Snapshots::new(snapshots, options, config.election_timeout, now),
            comparisons: Comparisons::default(),
            hosting: Hosting::default(),
            ascent: None,
            timer: Timer::new(clock.alarm(), Source::new(&shared.driver), now),
            stop: None,
            replica,
            env,
        }
    }

    /// Makes this the driver of a host's main group, which keeps its own heartbeats and timers.
    pub(crate) fn attach_as_main(&mut self, link: GroupLink) {
        self.env.link = Some(link);
    }

    /// Makes this the driver of any other group on a host.
    pub(crate) fn attach(&mut self, link: GroupLink, balances_leaders: bool) {
        self.hosting = Hosting::on_host(link.clone());
        self.leadership.set_balancing(balances_leaders);
        self.env.link = Some(link);
        self.env.is_hosted = true;
    }

    pub(crate) fn set_commit_delay(&mut self, limit: Duration) {
        self.links.limit_commit_delay(limit);
    }

    pub(crate) fn fix_timeouts(&mut self, fixed: Fixed) {
        self.timing.keep_fixed(&self.env, fixed);
    }

    /// Keeps the replica from campaigning until it is at its floor.
    pub(crate) fn begin_ascent(&mut self) {
        self.ascent = Some(Box::new(Ascent::Replaying));
    }

    pub(crate) fn enable_early_apply(&mut self) {
        self.log.allow_early_apply();
    }

    pub(crate) fn enable_records(&mut self, recorder: Arc<Recorder>, budget: Budget) {
        self.snapshots.schedule_records(&self.env, recorder, budget);
    }
}

#[cfg(feature = "sim")]
impl Driver {
    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(crate) fn campaign_now(&mut self) {
        if self.ascent.is_none() {
            self.replica.campaign_now(self.env.shared.clock.now());
        }
    }

    /// Redirects the messages for the apply task to `tap`, and returns the original sender.
    pub(crate) fn tap_applier(&mut self, tap: ApplySender) -> ApplySender {
        core::mem::replace(&mut self.env.apply_tx, tap)
    }

    /// Returns the last slot delivered to the apply task.
    pub(crate) fn delivered(&self) -> Slot {
        self.log.delivered()
    }

    /// Returns the lowest slot that this node proposed and still counts as in flight.
    pub(crate) fn oldest_in_flight(&self) -> Option<Slot> {
        self.requests.oldest_in_flight()
    }

    /// Returns whether no command or read is queued or forwarded.
    pub(crate) fn is_idle(&self) -> bool {
        !self.requests.has_queued_requests()
            && self.requests.queue().forwarded_bytes() == 0
            && self.requests.unanswered() == 0
    }

    pub(crate) fn is_quiescent(&self) -> bool {
        self.hosting.is_quiescent()
    }

    pub(crate) fn distrusts(
        &self,
        from: paxos_core::ids::ReplicaId,
        message: &paxos_core::message::Message,
    ) -> bool {
        self.history.distrusts_message(from, message)
    }
}
