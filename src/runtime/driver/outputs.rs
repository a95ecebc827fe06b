//! Carries out the replica's outputs, has the queued commands proposed, and publishes the status.

use paxos_core::ids::{Slot, Time};
use paxos_core::message::{Body, Message};
use paxos_core::output::{Output, Recipients, Role, Status};
use paxos_core::trace::Event;
use paxos_core::value::Value;

use crate::runtime::driver::Driver;
use crate::runtime::driver::requests::Proposing;
use crate::runtime::mailbox::Values;
use crate::runtime::status::{self, Progress, log_repair};
use crate::types::error::StopReason;

impl Driver {
    /// Carries out all pending outputs. Returns whether a slot was committed or the leader changed.
    pub(super) fn drain(&mut self, now: Time) -> bool {
        let mut values = Values::new();
        while self.stop.is_none() {
            match self.replica.poll_output() {
                Output::Send { to, ref message } => self.send(to, message, now),
                Output::Persist(batch) => self.log.persist(&self.env, batch, now),
                Output::Load { ticket, range } => self.log.load(&self.env, ticket, range, now),
                Output::Apply { slot, value } => {
                    self.env.trace(now, || Event::Apply { slot, value: value.clone() });
                    self.record_committed(slot, &value);
                    values.push((slot, value));
                }
                Output::ReadsReady { through, point } => {
                    self.requests.on_reads_ready(deps!(self, requests), through, point, now);
                }
                Output::ReadsLost { through } => {
                    self.requests.on_reads_lost(deps!(self, requests), through, now);
                }
                Output::QuorumReadsReady { through, point } => {
                    self.requests.on_quorum_reads_ready(
                        &self.env,
                        &self.history,
                        through,
                        point,
                        now,
                    );
                }
                Output::QuorumReadsLost { through, reason } => {
                    self.requests.on_quorum_reads_lost(&self.env, through, reason, now);
                }
                Output::SnapshotWanted { from, above } => {
                    self.env.trace(now, || Event::SnapshotWanted { from, above });
                    self.snapshots.on_snapshot_wanted(&self.env, from, above, now);
                }
                Output::Halt(halt) => {
                    self.env.trace(now, || Event::Halted { reason: halt.clone() });
                    self.membership.end_changes(&halt);
                    self.stop = Some(StopReason::Halt(halt));
                    // Submit the pending writes, which must reach the disk despite the halt.
                    // Shutdown waits for the journal thread to finish them.
                    self.log.submit(&mut self.intake.worker_events);
                }
                Output::Idle { wake_at } => {
                    self.timer.wake_at = wake_at;
                    self.links.flush_accepts(&self.env, &self.replica, now);
                    if self.log.settle_early_values() {
                        self.snapshots.resume_early_image(deps!(self, snapshots), now);
                        self.log.serve_held_pages(&self.env, &mut self.replica, now);
                    }
                    if !self.log.has_jobs() {
                        break;
                    }

                    self.log.submit(&mut self.intake.worker_events);
                    if self.intake.worker_events.is_empty() {
                        break;
                    }
                    // A journal that never blocks has answered already, and nothing would wake the
                    // driver for that.
                    self.on_worker_events(now);
                }
            }
        }

        let has_ended_rounds =
            self.requests.end_committed_rounds(&self.env, self.replica.committed(), now);
        let may_apply_early = self.stop.is_none() && self.history.is_verified();
        let has_delivered = self.log.deliver(&self.env, &self.replica, values, may_apply_early);
        self.refresh_leader(now) || has_delivered || has_ended_rounds
    }

    fn record_committed(&mut self, slot: Slot, value: &Value) {
        let bytes = value.encoded_len();
        self.log.on_committed(slot, bytes);
        self.snapshots.count_delivered(slot, bytes);
        self.history.on_committed(slot, value);
        let values = core::slice::from_ref(value);
        self.comparisons.read_for_skips(deps!(self, comparisons), slot, values);
    }

    /// Records the current leader. Returns whether it changed.
    fn refresh_leader(&mut self, now: Time) -> bool {
        let leads = self.replica.role() == Role::Leader;
        let leader = self.replica.leader();
        if (leads, leader) == (self.env.leads, self.env.leader) {
            return false;
        }

        self.leadership.log_leader(deps!(self, leadership), leader, leads, now);
        if leader.is_some() {
            self.timing.set_late_promise(false);
            self.links.forget_promises(&self.timing, now);
        }
        self.requests.on_new_leader(deps!(self, requests), leader, leads, now);
        self.timing.on_leader_change();
        self.links.forget_in_transit();
        self.env.leads = leads;
        self.env.leader = leader;
        // The new leader may run on an old copy of its directory, so the histories are compared
        // again (H5).
        self.history.restart(self.replica.committed());

        let role = self.replica.role();
        self.env.trace(now, || Event::Role { role, leader });
        self.env.mark_status_changed();
        true
    }

    /// Sends one of the replica's messages.
    pub(super) fn send(&mut self, to: Recipients, message: &Message, now: Time) {
        if let Body::Heartbeat(heartbeat) = &message.body
            && !self.env.is_hosted
        {
            self.timing.time_heartbeat(&self.replica, heartbeat, now);
        }

        match to {
            Recipients::One(peer) => {
                if let Body::Fetch(fetch) = &message.body {
                    self.timing.on_fetch(fetch.from, now);
                    self.history.prepare_to_learn_from(&self.env, &mut self.links, peer);
                } else if let Body::Transfer(_) = message.body {
                    self.leadership.note_transfer_by_priority(deps!(self, leadership), peer);
                }
                self.links.send_one(&self.env, &self.replica, peer, message, now);
            }
            Recipients::AllPeers
                if self.env.is_hosted && matches!(message.body, Body::Heartbeat(_)) =>
            {
                self.hosting.send_hosted_heartbeat(deps!(self, hosting), message, now);
            }
            Recipients::AllPeers => self.links.send_to_all(&self.env, &self.replica, message, now),
        }
    }

    /// Proposes or forwards all commands that are ready.
    pub(super) fn dispatch(&mut self, now: Time) {
        if !self.requests.begin_dispatch(deps!(self, requests), now) {
            return;
        }

        let first_slot = self.env.is_hosted.then(|| self.replica.next_slot());
        let mut may_propose = self.env.leads
            && self.env.holds.is_empty()
            && !self.requests.awaits_quorum_backlog(deps!(self, requests), now)
            && !self.log.holds_commands(&self.replica)
            && !self.scheduler.holds_commands();
        // This node's log may lack slots that a quorum has, if its directory was restored (H5).
        while may_propose && self.history.is_verified() {
            match self.requests.propose_all(deps!(self, requests), self.hosting.memory_bytes(), now)
            {
                Proposing::Done => break,
                Proposing::NotLeader => self.env.leads = false,
                Proposing::SendFirst => drop(self.drain(now)),
            }
            may_propose = self.env.leads && self.stop.is_none();
        }
        self.requests.end_dispatch(deps!(self, requests), self.history.is_verified(), now);

        let has_proposed = first_slot.is_some_and(|slot| slot != self.replica.next_slot());
        if has_proposed
            && self.stop.is_none()
            && self.comparisons.on_commands_proposed(deps!(self, comparisons), now)
        {
            self.tend_comparisons(now);
            self.links.hold_accepts();
        }
    }

    /// Publishes the gauges on every call, and the status once per heartbeat, since that takes a
    /// lock and copies.
    pub(super) fn publish(&mut self, now: Time) {
        let meters = &self.env.shared.meters;
        meters.requests_waiting.set(self.env.shared.waiting());
        meters.requests_pending.set(self.requests.queue().pending());
        meters.forwards_unanswered.set(self.requests.unanswered());

        let slots = self.log.delivered().distance_from(self.env.shared.applied());
        meters.apply_slots_waiting.set(slots as usize);

        if self.progress.has_first_pace(self.env.shared.applied()) {
            self.env.mark_status_changed();
        }
        let interval = self.env.config.heartbeat_interval;
        // On a loaded host, a group's steps can be an interval apart, and each would publish.
        let is_recent = now.since(self.timer.published_at) < interval
            || self.hosting.is_between_slowed_timers();
        let is_fresh = !self.env.has_status_changed.take() && is_recent;
        if is_fresh && self.stop.is_none() {
            return;
        }

        self.timer.published_at = now;
        let status = self.replica.status();
        let clock = self.clocks.check_clocks(&self.env, &self.replica);
        self.env.shared.unapplied.forget_through(status.trimmed);
        self.snapshots.clear_no_snapshots(&self.env, status.committed);
        self.links.clear_unsendable(&self.env, status.trimmed);

        let mut disagreeing = status.disagreeing.clone();
        let repairing = status.repairing;
        let memberships = self.replica.memberships();
        let mut is_reconfigured = false;
        let progress = self.gather_progress(&status, now);

        let previous = self.env.shared.published(|published| {
            published.at = now;
            published.disk_space = self.log.disk_space();
            published.clock = clock;
            published.is_quiescent = self.hosting.is_quiescent();
            published.progress = progress;
            published.core = self.replica.counters();
            published.transport = self.links.transport().counters();
            published.snapshots = self.snapshots.status();
            published.comparison =
                self.comparisons.comparison_status(self.history.lowest_conflict(&self.replica));
            let peers = self.replica.peers();
            published.levels = self.links.releases().levels(peers);
            published.mismatches = self.links.peer_configs().mismatches(peers);

            if published.membership != *self.replica.membership() {
                published.membership.clone_from(self.replica.membership());
            }

            is_reconfigured = published.memberships != memberships;
            published.memberships = memberships;
            core::mem::replace(&mut published.status, status)
        });
        let replica = self.env.id;
        log_repair(replica, previous.repairing, repairing);

        disagreeing.retain(|known| !previous.disagreeing.contains(known));
        for (peer, disagreement) in disagreeing {
            tracing::warn!(replica = replica.number(), %peer, "ignoring {peer}: it {disagreement}");
        }

        // Notify watchers last, so that they find the change in the status.
        let leadership = match self.env.leader {
            Some(ballot) if self.env.leads => status::Leadership::Leads(ballot),
            Some(ballot) => status::Leadership::Follows(ballot),
            None => status::Leadership::Unknown,
        };
        self.env.shared.announce_leader(leadership, is_reconfigured);
    }

    fn gather_progress(&mut self, status: &Status, now: Time) -> Progress {
        let mut progress =
            self.progress.measure_progress(&self.env, &self.replica, &self.links, status, now);
        progress
            .live_peers
            .retain(|peer| !self.snapshots.is_stateless(&self.leadership, *peer, now));
        progress.is_disk_stalled = self.log.disk().is_stalled();
        progress.slowness = self.timing.slowness();
        progress.overload = self.requests.queue().drain.overload(now);
        progress.command_cost = self.requests.measure_commands(&self.env, now);
        progress.query_cost = self.requests.measure_queries(&self.env, now);
        progress.refusal = self.links.lasting_refusal(&self.replica, status, now);

        let receiving = self.snapshots.receiving();
        let is_peer_ahead = self
            .leadership
            .peers_beyond(self.env.shared.applied())
            .any(|peer| status.connected_peers.contains(&peer));
        progress.stall =
            self.progress.measure_stall(&self.env, receiving.is_some(), is_peer_ahead, now);
        let is_paused = self.comparisons.is_paused();
        self.progress.log_catching_up(&self.env, &progress, receiving, is_paused, now);
        progress
    }
}
