//! Polls the transport, the clients and the workers, and passes each input to its part.

use core::task::{Context, Poll};

use bytes::Bytes;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::message::{Body, Message};
use paxos_core::output::LoadTicket;
use paxos_core::port::{Channel, DiskSpace, Loaded, TransportEvent};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::trace::Event;
use paxos_core::value::Level;
use tokio::sync::mpsc;

use super::requests::Refused;
use crate::equal_states::audit::AuditFrame;
use crate::equal_states::visibility::{Refusal, Use, Visible};
use crate::runtime::driver::env::packet;
use crate::runtime::driver::links::upgrade;
use crate::runtime::driver::{Approvals, Comparisons, Driver, Leadership, Stage};
use crate::runtime::mailbox::{
    AuditEvent, Control, RequestReceiver, SlotDigest, Source, WorkerEvent,
};
use crate::runtime::pipeline::queue::{Forwarded, Request};
use crate::runtime::pipeline::reads::PeerRead;
use crate::runtime::shared::{Closing, Shared};
use crate::runtime::switch::GroupLink;
use crate::runtime::wire::fitness::FitnessReport;
use crate::runtime::wire::frame::{self, HostFrame};
use crate::types::error::StopReason;

/// A queue that is polled only after it has woken the driver.
struct Inbox<R> {
    receiver: R,
    source: Source,
}

impl<R> Inbox<R> {
    fn new(receiver: R, shared: &Shared) -> Self {
        Self { receiver, source: Source::new(&shared.driver) }
    }

    /// Calls `take` if the queue is due. Both return whether there were any messages.
    fn collect(&mut self, take: impl FnOnce(&mut R, &mut Context<'_>) -> bool) -> bool {
        let Some(mut cx) = self.source.take_due() else { return false };
        let has_messages = take(&mut self.receiver, &mut cx);
        if has_messages {
            // Only a poll that returns `Pending` registers the waker. Until then further messages do
            // not wake the driver, which lets it yield until all ready clients have sent theirs.
            self.source.mark_due();
        }
        has_messages
    }
}

/// The driver's queues, and the inputs that it has collected and not yet handled.
pub(super) struct Intake {
    pub(super) stage: Stage,
    request_inbox: Inbox<RequestReceiver>,
    worker_inbox: Inbox<mpsc::UnboundedReceiver<WorkerEvent>>,
    events: Vec<TransportEvent>,
    pub(super) requests: Vec<Request>,
    pub(super) controls: Vec<Control>,
    pub(super) worker_events: Vec<WorkerEvent>,
}

impl Intake {
    pub(super) fn new(
        requests: RequestReceiver,
        worker_events: mpsc::UnboundedReceiver<WorkerEvent>,
        shared: &Shared,
    ) -> Self {
        Self {
            stage: Stage::Act,
            request_inbox: Inbox::new(requests, shared),
            worker_inbox: Inbox::new(worker_events, shared),
            events: Vec::new(),
            requests: Vec::new(),
            controls: Vec::new(),
            worker_events: Vec::new(),
        }
    }

    /// Takes no more requests, and collects those that were sent.
    pub(super) fn close(&mut self) {
        self.requests.extend(self.request_inbox.receiver.close());
    }
}

impl Driver {
    /// A host also closes its transport when it is dropped or its storage fails. The main group
    /// reports that cause.
    #[cold]
    fn cause_of_closed_transport(&mut self) -> StopReason {
        if self.env.main_link().is_none() {
            return StopReason::Transport;
        }

        let queued = core::iter::from_fn(|| self.intake.worker_inbox.receiver.try_recv().ok());
        for event in self.intake.worker_events.drain(..).chain(queued) {
            if let WorkerEvent::Failed(reason) = event {
                return reason;
            }
        }

        let is_dropped = self.env.shared.closing() == Closing::AtOnce;
        if is_dropped { StopReason::Shutdown } else { StopReason::Transport }
    }

    /// Collects all ready inputs. Only those that woke the task are polled, and the transport, which
    /// may rely on a poll after each `send`.
    pub(super) fn poll_intake(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.intake.events.len() < EVENTS_MAX {
            match self.links.transport_mut().poll_event(cx) {
                Poll::Ready(Some(event)) => self.intake.events.push(event),
                Poll::Ready(None) => {
                    self.stop = Some(self.cause_of_closed_transport());
                    return Poll::Ready(());
                }
                Poll::Pending => break,
            }
        }

        let mut ready = !self.intake.events.is_empty();
        ready |= self.hosting.has_notice();
        self.env.shared.driver.register(cx.waker());

        let Intake { request_inbox, worker_inbox, requests, worker_events, .. } = &mut self.intake;
        ready |= request_inbox
            .collect(|queue, cx| queue.poll_take(cx, requests, REQUESTS_MAX).is_ready());
        ready |= worker_inbox.collect(|queue, cx| {
            matches!(queue.poll_recv_many(cx, worker_events, EVENTS_MAX), Poll::Ready(1..))
        });

        if self.env.shared.changed.take_due().is_some() {
            self.env.shared.take_controls(&mut self.intake.controls);
            ready = true;
        }

        ready |= self.timer.has_rung();
        if ready { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Brings the replica up to date with its host, before any input is handled.
    pub(super) fn sync_with_host(&mut self, now: Time) {
        if let Some(is_draining) = self.env.main_link().and_then(GroupLink::take_drain_notice) {
            let condition = self.condition(now);
            self.leadership.set_drained(deps!(self, leadership), is_draining, condition);
        }

        let has_controls = !self.intake.controls.is_empty();
        if let Some(is_draining) =
            self.hosting.look_at_host(deps!(self, hosting), self.timer.wake_at, has_controls, now)
        {
            self.leadership.follow_host(&self.env, &mut self.replica, is_draining);
        }
    }

    pub(super) fn on_requests(&mut self, now: Time) {
        let arrived = &mut self.intake.requests;
        self.env.shared.meters.requests.add(arrived.len() as u64);
        let is_stuck = self.comparisons.is_stuck();
        // Asked once, so that a command which has skipped its approval is certain to be refused.
        let visible = self.env.shared.visibility.decide(Use::Request);
        let visible = if is_stuck && visible == Visible::ALL { Visible::Wait } else { visible };
        if !arrived.is_empty() || !self.approvals.is_empty() {
            self.approvals.screen_requests(deps!(self, approvals, now), arrived, visible, now);
        }

        self.requests.note_opened_session(&self.env);
        self.snapshots.note_stuck(&self.env, is_stuck);
        if !arrived.is_empty() {
            self.comparisons.note_requests_at(&self.env, self.env.id);
            let refused = match visible {
                Visible::Through(_) | Visible::Wait => Refused::Nothing,
                Visible::Refuse(Refusal::RivalCluster) => Refused::All,
                Visible::Refuse(_) if self.snapshots.refuses_reads(&self.env) => Refused::Machine,
                Visible::Refuse(_) => Refused::Commands,
            };
            self.requests.take_requests(
                &self.env,
                &self.replica,
                &self.history,
                arrived,
                refused,
                now,
            );
        }
    }

    pub(super) fn on_events(&mut self, now: Time) {
        if self.intake.events.is_empty() {
            return;
        }

        let mut events = core::mem::take(&mut self.intake.events);
        for event in events.drain(..) {
            match event {
                TransportEvent::Frame { from, .. } if self.links.is_refused(from) => {}
                TransportEvent::Frame { from, channel, bytes } => match channel {
                    Channel::Core => self.on_core_frame(from, &bytes, now),
                    Channel::Host if self.hosting.on_switch_frame(&self.replica, from, &bytes) => {}
                    Channel::Host => match frame::decode(self.env.group, bytes) {
                        Some(frame) if self.is_outdated(from, &frame) => {}
                        Some(frame) => self.on_host_frame(from, frame, now),
                        None => self.env.shared.meters.dropped_undecodable.add(1),
                    },
                    Channel::Snapshot => {
                        self.snapshots.on_snapshot_frame(deps!(self, snapshots), from, bytes, now);
                    }
                },
                TransportEvent::Up { peer, incarnation } => {
                    if self.links.on_up(&self.env, peer, incarnation) {
                        self.on_link_lost(peer);
                        // The peer may have restarted, with another release or an older directory.
                        self.history.forget(peer);
                        self.leadership.forget_report(peer);
                        self.approvals.forget(peer, now);
                        self.links.begin_negotiation(&self.env, peer, now);
                    }
                }
                TransportEvent::Down { peer, reason } => {
                    self.links.on_link_down(&self.env, peer, &reason);
                    self.on_link_lost(peer);
                }
                TransportEvent::Refused { peer, reason } => {
                    self.links.on_link_refused(&self.env, peer, reason, now);
                }
                TransportEvent::Drained { peer, lane } => self.links.on_drained(peer, lane),
            }
        }
        self.intake.events = events;
    }

    fn on_link_lost(&mut self, peer: ReplicaId) {
        self.links.drop_frames_to(&self.env, &self.replica, peer);
        self.requests.fail_forwarded_to(&self.env, peer);
        self.snapshots.on_down(peer);
    }

    fn on_core_frame(&mut self, from: ReplicaId, bytes: &Bytes, now: Time) {
        match paxos_core::codec::decode(bytes) {
            // Keep the remaining space for promises and trims. To the protocol the message is lost:
            // other replicas vote, and the value is fetched later. A full node should not take over
            // leadership either.
            Ok(ref message) if self.log.disk_space() == DiskSpace::Full && needs_space(message) => {
                self.env.shared.meters.dropped_no_room.add(1);
            }
            // The core fetches again, from another peer if there is one.
            Ok(ref message) if self.history.distrusts_message(from, message) => {}
            Ok(ref message) => {
                if let Body::Heartbeat(heartbeat) = &message.body {
                    self.progress.on_heartbeat(from, heartbeat);
                    // Readiness waits for the first measurement, which needs the leader's echo.
                    if self.progress.is_unmeasured()
                        && heartbeat.leader.is_some_and(|ballot| ballot.leader() == from)
                    {
                        self.env.mark_status_changed();
                    }
                    let origin = message.origin.incarnation;
                    let stands = self.hosting.on_hosted_heartbeat(from, origin, heartbeat);
                    if self.links.measure_heartbeat(&self.env, from, now) || stands {
                        let Self { clocks, env, replica, links, .. } = self;
                        clocks.send_reading(env, replica, links, from, stands, now);
                    }
                }
                self.timing.time_answer(&self.env, from, message, now);
                self.links.note_peer_needs(&self.timing, from, message, now);
                if let Body::Promise(promise) = &message.body
                    && self.links.note_promise(
                        &self.env,
                        &self.replica,
                        from,
                        promise,
                        bytes.len(),
                        now,
                    )
                {
                    self.timing.set_late_promise(true);
                }

                self.env.trace(now, || Event::Received { from, packet: packet(message) });
                self.replica.handle_message(from, message, now);
                self.hosting.note_activity(deps!(self, hosting), from, message, now);
            }
            Err(error) => {
                tracing::debug!(replica = self.env.id.number(), %from, %error, "dropped a frame");
                self.env.shared.meters.dropped_undecodable.add(1);
            }
        }
    }

    /// Returns whether a frame belongs to an earlier incarnation of this node, or of its sender.
    fn is_outdated(&self, from: ReplicaId, frame: &HostFrame) -> bool {
        match *frame {
            // This incarnation reuses the sequence numbers of the one that made the request.
            HostFrame::Taken { origin, .. }
            | HostFrame::Refused { origin, .. }
            | HostFrame::Point { origin, .. }
            | HostFrame::NoPoint { origin, .. } => origin != self.env.incarnation,
            HostFrame::Announce { origin, .. }
            | HostFrame::Compat { origin, .. }
            | HostFrame::Tunables { origin, .. }
            | HostFrame::History { origin, .. }
            | HostFrame::Results { origin, .. }
            | HostFrame::Fitness { origin, .. }
            | HostFrame::Clock { origin, .. } => !self.links.is_from_current(from, origin),
            HostFrame::Forward { .. }
            | HostFrame::AskPoint { .. }
            | HostFrame::Backlog { .. }
            | HostFrame::Leaving { .. }
            | HostFrame::Mark { .. }
            | HostFrame::Audit { .. } => false,
        }
    }

    fn on_host_frame(&mut self, from: ReplicaId, frame: HostFrame, now: Time) {
        match frame {
            HostFrame::Forward { origin, target, sequence, batch } => {
                let bytes = batch.encoded_len() - BATCH_HEADER_LEN;
                let forwarded = Forwarded { from, origin, sequence, bytes };
                if self.requests.on_forward(deps!(self, requests), forwarded, target, batch, now) {
                    self.comparisons.note_requests_at(&self.env, from);
                }
            }
            HostFrame::Taken { sequence, slot, ballot, .. } => {
                self.requests.on_taken(deps!(self, requests), from, sequence, slot, ballot, now);
            }
            HostFrame::Refused { sequence, reason, .. } => {
                self.requests.on_refused(deps!(self, requests), from, sequence, reason, now);
            }
            HostFrame::AskPoint { origin, sequence } => {
                self.comparisons.note_requests_at(&self.env, from);
                let peer_read = PeerRead { peer: from, origin, sequence };
                self.requests.on_read_index_request(deps!(self, requests), peer_read, now);
            }
            HostFrame::Point { sequence, slot, .. } => {
                self.requests.on_read_index(&self.env, from, sequence, slot);
            }
            HostFrame::NoPoint { sequence, .. } => {
                self.requests.on_no_read_index(&self.env, from, sequence, now);
            }
            HostFrame::Backlog { excess, .. } => self.requests.on_backlog(from, excess, now),

            HostFrame::Announce { features, known, asks, .. } => {
                self.on_announced(from, features, known, asks);
            }
            HostFrame::Tunables { tunables, .. } => {
                self.links.on_peer_config(&self.env, from, &tunables);
                self.requests.limit_runs(&self.links);
            }
            HostFrame::Compat { release, frame, .. } => self.approvals.on_compat_frame(
                deps!(self, approvals, now),
                from,
                release,
                frame,
                now,
            ),
            HostFrame::Clock { reading, .. } => {
                self.clocks.on_clock_reading(&self.env, &self.replica, from, reading);
            }
            HostFrame::History { frame, .. } => {
                self.history.on_history_frame(&self.env, &mut self.links, from, frame);
            }
            HostFrame::Results { slot, results, .. } => {
                self.scheduler.on_results(deps!(self, scheduler), from, slot, results);
            }
            HostFrame::Leaving { .. } => Leadership::on_leaving(&self.env, from),
            HostFrame::Fitness { report, .. } => self.on_fitness(from, report, now),
            HostFrame::Mark { slot, digest, asks, .. } => {
                self.on_digest(from, SlotDigest { slot, digest }, asks);
            }
            HostFrame::Audit { origin, slot, frame } => {
                self.route_audit_frame(from, origin, slot, frame);
            }
        }
    }

    fn on_announced(&mut self, from: ReplicaId, features: u64, known: Level, asks: bool) {
        if upgrade::is_outdated(features) {
            self.links.refuse_outdated(&self.env, from);
            return self.on_link_lost(from);
        }

        self.links.record_announcement(&self.env, from, features, known, asks);
        Approvals::send_lineage(&self.env, &mut self.links, from);
        self.links.send_config(&self.env, from);
        self.clocks.begin_readings(&self.env, &self.replica, &mut self.links, from);
        Comparisons::note_unaudited_peer(deps!(self, comparisons), from);
    }

    fn on_fitness(&mut self, from: ReplicaId, report: FitnessReport, now: Time) {
        self.snapshots.note_report(from, report);
        self.leadership.record_fitness(&self.env, from, report, now);
        if report.asks {
            let condition = self.condition(now);
            self.leadership.send_fitness(
                &self.env,
                &self.replica,
                &mut self.links,
                from,
                false,
                condition,
            );
        }
    }

    fn on_digest(&mut self, from: ReplicaId, digest: SlotDigest, asks: bool) {
        let stop = self.comparisons.on_peer_digest(deps!(self, comparisons), from, digest, asks);
        self.stop_for(stop);
    }

    fn route_audit_frame(
        &mut self,
        from: ReplicaId,
        origin: Incarnation,
        slot: Slot,
        frame: AuditFrame,
    ) {
        if let AuditFrame::Skip(bytes) = &frame {
            if self.comparisons.on_skip_frame(deps!(self, comparisons), from, origin, bytes) {
                self.leadership.yield_to_panicked(&self.env, &mut self.replica, from);
            }
        } else if let AuditFrame::Turn(frame) = frame
            && self.env.audit_subject().is_some()
        {
            self.snapshots.on_turn_frame(&self.env, &mut self.links, from, frame);
        } else {
            self.comparisons.on_audit_frame(deps!(self, comparisons), from, origin, slot, frame);
        }
    }

    pub(super) fn on_worker_events(&mut self, now: Time) {
        let mut events = core::mem::take(&mut self.intake.worker_events);
        for event in events.drain(..) {
            match event {
                WorkerEvent::Durable(proofs, disk_space) => {
                    self.log.on_durable(&self.env, &mut self.replica, proofs, disk_space, now);
                }
                WorkerEvent::Loaded(ticket, loaded) => self.on_loaded(ticket, loaded, now),
                WorkerEvent::Image(image) => {
                    self.snapshots.on_image(deps!(self, snapshots), image, now);
                }
                WorkerEvent::SyncBegan { head, state_bytes } => {
                    self.snapshots.on_sync_began(deps!(self, snapshots), &head, state_bytes, now);
                }
                WorkerEvent::Schedule(schedule) => {
                    self.scheduler.on_schedule(deps!(self, scheduler), schedule);
                }
                WorkerEvent::Timer(timer) => self.scheduler.on_timer_command(timer),
                WorkerEvent::Synced => self.snapshots.on_synced(deps!(self, snapshots), now),
                WorkerEvent::Floor(reached) => self.on_floor(reached),
                WorkerEvent::Snapshot(event) => {
                    if let Some(meta) =
                        self.snapshots.on_snapshot_event(deps!(self, snapshots), event, now)
                    {
                        self.on_restored(&meta, now);
                    }
                }
                WorkerEvent::Restored(meta) => self.on_restored(&meta, now),
                WorkerEvent::CatchUp(event) => {
                    self.snapshots.on_catch_up_event(deps!(self, snapshots), event, now);
                }
                WorkerEvent::Copy(event) => {
                    self.snapshots.on_copy_event(deps!(self, snapshots), *event, now);
                }
                WorkerEvent::Digest(slot_digest) => {
                    let stop =
                        self.comparisons.on_own_digest(deps!(self, comparisons), slot_digest);
                    self.stop_for(stop);
                }
                WorkerEvent::Audit(event) => self.on_audit_event(*event, now),
                WorkerEvent::TrimWanted(excess_bytes) => {
                    self.snapshots.on_trim_wanted(deps!(self, snapshots), excess_bytes, now);
                }
                // Every step asks for the permits that it needs.
                WorkerEvent::PermitDue => {}
                WorkerEvent::Failed(reason) => {
                    // No later event may be handled: a proof would release a vote after the storage
                    // has failed.
                    self.stop = Some(reason);
                    break;
                }
            }
        }

        events.clear();
        self.intake.worker_events = events;
    }

    pub(super) fn on_controls(&mut self, now: Time) {
        if self.intake.controls.is_empty() {
            return;
        }

        for control in core::mem::take(&mut self.intake.controls) {
            match control {
                #[cfg(all(feature = "service", feature = "sim"))]
                Control::Campaign => self.campaign_now(),
                #[cfg(feature = "service")]
                Control::CommitApplied => {
                    self.snapshots.replay_as_survivor(&self.env, &mut self.replica, now);
                }
                #[cfg(feature = "service")]
                Control::RaiseRound(floor) => self.replica.raise_round(floor, now),
                #[cfg(feature = "service")]
                Control::SnapshotDamaged(meta) => self.snapshots.on_snapshot_damaged(&meta, now),
                #[cfg(feature = "service")]
                Control::StateDamaged(failure) => {
                    self.snapshots.on_state_damaged(&self.env, *failure);
                }
                #[cfg(feature = "ctl")]
                Control::AllowCopies => self.snapshots.allow_copies(),
                Control::PreferLeader(host) => {
                    self.leadership.prefer_leader(deps!(self, leadership), host);
                }
                Control::Transfer(request) => {
                    self.leadership.start_transfer(deps!(self, leadership), request, now);
                }
                Control::Reconfigure(request) => {
                    self.membership.queue_change(&self.env, *request, now);
                }
                Control::Page(request) => {
                    self.log.serve_page(&self.env, &mut self.replica, request, now);
                }
                Control::Snapshot(request) => {
                    self.snapshots.on_snapshot_request(deps!(self, snapshots), request, now);
                }
                Control::Lend(request) => self.snapshots.open_newest_snapshot(&self.env, request),
                Control::Cut(cut, request) => self.on_cut_request(cut, request, now),
                Control::LendAgreed(request) => {
                    self.snapshots.open_agreed_snapshot(self.comparisons.confirmed(), request);
                }
                #[cfg(feature = "ctl")]
                Control::Recheck => self.comparisons.request_check(deps!(self, comparisons)),
                // The caller may have stopped waiting.
                Control::Trim(through, reply_tx) => {
                    drop(
                        reply_tx
                            .send(self.snapshots.trim_on_request(deps!(self, snapshots), through)),
                    );
                }
            }
        }
    }

    fn on_loaded(&mut self, ticket: LoadTicket, loaded: Loaded, now: Time) {
        self.env.trace(now, || Event::Loaded { values: loaded.values.len() });
        if let Some(loaded) = self.log.serve_loaded(ticket, loaded)
            && let Some(loaded) =
                self.comparisons.on_read_ahead(deps!(self, comparisons), ticket, loaded)
        {
            self.replica.handle_loaded(ticket, loaded, now);
        }
    }

    fn on_restored(&mut self, meta: &SnapshotMeta, now: Time) {
        self.comparisons.on_state_copied(deps!(self, comparisons), meta.slot);
        if self.snapshots.install(deps!(self, snapshots), meta, now) {
            self.log.on_installed(meta.slot);
            self.requests.end_rounds(&self.env, meta.slot, now);
        }
    }

    fn on_audit_event(&mut self, event: AuditEvent, now: Time) {
        match event {
            AuditEvent::Report(inspected) => {
                self.comparisons.on_inspected(deps!(self, comparisons), inspected, now);
            }
            AuditEvent::Paused => self.comparisons.on_paused(),
            AuditEvent::CopyAbandoned(source) => {
                self.comparisons.on_copy_abandoned(&self.env, source);
            }
            AuditEvent::Tables(slot, digest) => {
                self.comparisons.on_own_tables(deps!(self, comparisons), slot, digest);
            }
            AuditEvent::Captured { pauses_long } => self.snapshots.on_captured(pauses_long),
            AuditEvent::Recorded { pause } => self.snapshots.on_recorded(pause, now),
            AuditEvent::Image(image) => self.snapshots.offer_repair_image(image),
            AuditEvent::Repair { above, source, snapshot_tx } => {
                if let Some(patience) =
                    self.comparisons.patience_with(deps!(self, comparisons), source)
                {
                    self.snapshots.begin_repair(
                        &self.links,
                        above,
                        source,
                        snapshot_tx,
                        patience,
                        now,
                    );
                }
            }
        }
    }
}

/// Returns whether a message makes its receiver write values, now or as the next leader.
fn needs_space(message: &Message) -> bool {
    matches!(message.body, Body::Accept(_) | Body::Fetched(_) | Body::Transfer(_))
}

/// Limits on the inputs collected per step, which bound the time between two clock readings.
const EVENTS_MAX: usize = 1024;

const REQUESTS_MAX: usize = 16_384;
