//! Elections: heartbeats, campaigns and stepping down.
//!
//! See protocol.md §8 and §10. Leadership transfer is in `transfer`.

use super::Replica;
use crate::acceptor::PrepareAnswer;
use crate::ballot::Ballot;
use crate::durable::Write;
use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::message::{Connectivity, Heartbeat, Prepare, Promise, Reject};
use crate::output::Recipients;
use crate::pacemaker::{Pacemaker, Timer};
use crate::proposer::{Campaign, Proposer, Step};

impl Replica {
    pub(super) fn on_heartbeat_due(&mut self) {
        self.check_leadership();
        self.review_members();
        if self.halted {
            return;
        }

        self.transfer_to_preferred();
        self.send_heartbeat();
        self.record_committed();
    }

    /// Steps down if the disk is stalled or no quorum is reachable. Rule E4.
    fn check_leadership(&mut self) {
        if !matches!(self.proposer, Proposer::Leading(_)) {
            return;
        }

        let now = self.now;
        // Such a leader commits nothing, and its heartbeats would keep the others from electing one
        // that can.
        if self.is_disk_stalled() || self.connectivity() == Connectivity::Partial {
            self.step_down();
            self.pacemaker.arm_election(now);
        }
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        let since = self.outbox.pending_since();
        since.is_some_and(|since| self.now.since(since) > self.config.disk_stall)
    }

    pub(super) fn send_heartbeat(&mut self) {
        let now = self.now;
        let (sequence, echoes) = self.pacemaker.next_heartbeat(now);
        let leader = match &self.proposer {
            Proposer::Leading(leadership) => Some(leadership.ballot()),
            Proposer::Idle | Proposer::Preparing(_) => self.pacemaker.vouches_for(now),
        };
        let heartbeat = Heartbeat {
            sequence,
            echoes,
            promised: self.acceptor.promised(),
            leader,
            connectivity: self.connectivity(),
            committed: self.learner.committed(),
            durable: self.outbox.durable_vote(),
            held: self.durable_committed,
            released: self.pacemaker.released(),
            priority: self.pacemaker.priority(),
        };

        // A member of a later epoch may need a heartbeat before it answers. Rule D7.
        if let Some(source) = self.catchup.asked().filter(|asked| !self.peers.contains(asked)) {
            self.outbox.send(Recipients::One(source), heartbeat.clone());
        }
        if !self.peers.is_empty() {
            self.outbox.send(Recipients::AllPeers, heartbeat);
        }
        self.pacemaker.arm_heartbeat(now);
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: ReplicaId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
    ) {
        let now = self.now;
        if !self.peers.contains(&from) {
            // The sender is in a membership not yet known here, which can be fetched from it.
            self.note_committed(from, heartbeat.committed);
            return;
        }

        let led_before = self.pacemaker.heard_leader(now);
        if !self.pacemaker.on_heartbeat(from, incarnation, heartbeat, now) {
            self.counters.dropped_stale += 1;
            return;
        }

        let leader = self.pacemaker.heard_leader(now);
        match (led_before, leader) {
            (_, Some(ballot)) if ballot.leader() == from => {
                if let Proposer::Preparing(campaign) = &self.proposer
                    && !campaign.succeeds(ballot)
                {
                    // A live leader makes the campaign unnecessary.
                    self.step_down();
                }
                if matches!(self.proposer, Proposer::Idle) {
                    self.pacemaker.await_peer(from, now);
                    self.pacemaker.reset_backoff();
                }
            }
            // The leader is gone. Hasten the election, unless that leader still reaches a quorum
            // and stepped down for a candidate, which needs time to win.
            (Some(led), None) if matches!(self.proposer, Proposer::Idle) => {
                let partial = heartbeat.connectivity == Connectivity::Partial;
                if partial || !self.awaits_candidate_above(led) {
                    self.pacemaker.hasten_election(now);
                }
            }
            (Some(_) | None, Some(_) | None) => {}
        }

        if let Some(echoed) = self.pacemaker.echo_in(heartbeat) {
            self.reads.on_durable_report(from, incarnation, echoed, heartbeat.durable);
        }

        self.catchup.replace(from, heartbeat.committed);
        if let Some((ballot, committed)) = Pacemaker::watermark(from, heartbeat) {
            self.on_watermark(from, ballot, committed);
        } else {
            self.note_committed(from, heartbeat.committed);
        }

        // A voter with a higher promise will reject this leader's `Accept`s. Ignore it if it is not
        // connected, because it would receive none anyway.
        if let (Proposer::Leading(leadership), Some(promised)) =
            (&self.proposer, heartbeat.promised)
            && promised > leadership.ballot()
            && self.history.is_voter(from)
            && self.pacemaker.is_connected(from, now)
        {
            self.on_outbid(promised);
        }
    }

    /// Returns whether another replica's ballot above `ballot` was promised, or was withheld only
    /// because of a lease grant.
    fn awaits_candidate_above(&self, ballot: Ballot) -> bool {
        let own = self.outbox.replica();
        let asked = self.acceptor.promised().max(self.pacemaker.withheld());
        asked.is_some_and(|asked| asked > ballot && asked.leader() != own)
    }

    pub(super) fn on_election_due(&mut self) {
        let now = self.now;
        if let Proposer::Leading(leadership) = &mut self.proposer {
            let ballot = leadership.ballot();
            let committed = self.learner.committed();
            let waits = leadership.waits(&self.history, committed);
            let behind = leadership.is_behind(committed);
            let is_stuck = leadership.is_stuck(&self.history, committed);
            if is_stuck && (behind || !self.is_promised(ballot)) {
                // Either no peer can supply the reported prefix, which other promises may not need,
                // or the next slot's voters are staying with another leader.
                self.step_down();
            } else if waits {
                self.pacemaker.await_voters(now);
            }
            return;
        }

        if self.is_being_promised() {
            if self.pacemaker.campaigned_since(now) > self.config.disk_stall {
                // Another candidate may reach voters with faster disks.
                self.step_down();
            }
            self.pacemaker.arm_election(now);
            return;
        }

        // Abandon a campaign that missed its deadline. The next one uses a higher ballot.
        self.step_down();

        let connected = self.connectivity() == Connectivity::Quorum;
        if !self.may_campaign() || !connected || self.is_disk_stalled() {
            self.pacemaker.arm_election(now);
        } else if self.pacemaker.heard_leader(now).is_some() || self.pacemaker.is_vouched(now) {
            // Rule E3: do not disturb a live leader. Its direct followers notice a failure first.
            self.pacemaker.hasten_election(now);
        } else if self.withholds_from(self.outbox.replica()) {
            // A leader still relies on this lease grant, and could serve reads that miss the writes
            // of a new one (R6).
            self.pacemaker.arm_election_after_grants(now);
        } else if !self.gives_precedence() {
            self.campaign(None);
        }
    }

    /// Returns whether to let another voter campaign first. A replica that needs a snapshot could
    /// win, but would serve no requests until it had one. Rule E10.
    fn gives_precedence(&mut self) -> bool {
        let committed = self.learner.committed();
        self.pacemaker.give_precedence(self.now, |peer| self.catchup.is_gone_at(peer, committed))
    }

    /// Returns whether this replica's campaign is waiting only for disk writes. Rule E12.
    fn is_being_promised(&self) -> bool {
        let Proposer::Preparing(campaign) = &self.proposer else {
            return false;
        };

        let now = self.now;
        let led = self.pacemaker.heard_leader(now).is_some() || self.pacemaker.is_vouched(now);
        // If a quorum has answered and that was not enough, slow disks are not the cause.
        let here = self.history.effective_at(self.learner.committed().next());
        !led && self.connectivity() == Connectivity::Quorum
            && !self.is_disk_stalled()
            && !campaign.promises().is_quorum_of(here)
            && (!self.outbox.is_durable(campaign.written()) || self.is_promised(campaign.ballot()))
    }

    /// Returns whether a prepare quorum for the next slot reports in its heartbeats that it has
    /// promised `ballot`. The missing promises are then only waiting for disks.
    fn is_promised(&self, ballot: Ballot) -> bool {
        let here = self.history.effective_at(self.learner.committed().next());
        let own = self.outbox.replica();
        let now = self.now;
        let promised = |id| id == own || self.pacemaker.says_promised(id, ballot, now);
        here.quorums().is_prepare_quorum(here.voters_where(promised))
    }

    /// Makes a leader whose round is below `floor` campaign again, above it. A host uses this to keep
    /// fencing tokens rising after a bootstrap (rule B12). Does nothing on other replicas, during a
    /// transfer, or while a rule forbids a campaign.
    pub fn raise_round(&mut self, floor: u64, now: crate::ids::Time) {
        self.advance_time(now);
        let own = self.outbox.replica();
        let Proposer::Leading(leadership) = &self.proposer else { return };
        let is_due = leadership.ballot().round() < floor && floor < crate::message::NUMBER_MAX / 2;
        let is_free = !self.halted && self.transferring().is_none() && !self.withholds_from(own);

        if is_due && is_free && self.may_campaign() {
            self.pacemaker.see(Some(Ballot::new(floor, own)));
            self.step_down();
            self.campaign(None);
            self.settle();
        }
    }

    /// Starts a campaign. `after` is the ballot of a leader that is transferring leadership here.
    pub(super) fn campaign(&mut self, after: Option<Ballot>) {
        let seen = self.acceptor.promised().max(self.pacemaker.seen());
        let ballot = Ballot::above(seen, self.outbox.replica());
        let answer = self.acceptor.prepare(ballot);
        assert!(answer == PrepareAnswer::Promised, "a new ballot is above every promise");
        self.counters.campaigns += 1;
        self.outbox.write(Write::Promised(ballot));

        let written = self.outbox.after_writes();
        let committed = self.learner.committed();
        let campaign = Campaign::new(ballot, after, committed, self.history.window(), written);
        let from = campaign.from();
        self.proposer = Proposer::Preparing(campaign);

        // If the ballot left before it was durable, a restart could use it again for other values.
        if !self.peers.is_empty() {
            self.outbox.send_after_durable(Recipients::AllPeers, Prepare { ballot, from });
        }

        let own = self.promise_page(ballot, from, usize::MAX);
        self.outbox.send_to_self(own);
        self.pacemaker.note_campaign(self.now);
        self.pacemaker.await_voters(self.now);
        self.pacemaker.arm_retransmit(self.now);
    }

    pub(super) fn on_promise(&mut self, from: ReplicaId, promise: &Promise) {
        if !self.history.is_voter(from) {
            self.counters.dropped_absurd += 1;
            return;
        }

        let ballot = promise.ballot;
        if self.proposer.ballot() != Some(ballot) {
            self.counters.dropped_stale += 1;
            return;
        }

        let reported = promise.committed;
        let committed = self.learner.committed();
        let promise = promise.clone();
        let step = match &mut self.proposer {
            Proposer::Preparing(campaign) => {
                campaign.on_promise(from, promise, &self.history, committed)
            }
            Proposer::Idle | Proposer::Leading(_) => self.on_late_promise(from, promise),
        };

        let campaigns = matches!(self.proposer, Proposer::Preparing(_));
        if campaigns && from == self.outbox.replica() {
            self.pacemaker.note_written(self.now);
        }

        match step {
            Step::Stale => self.counters.dropped_stale += 1,
            Step::Invalid => self.counters.dropped_absurd += 1,
            Step::NextPage(next) => {
                let prepare = Prepare { ballot, from: next };
                self.outbox.send_after_durable(Recipients::One(from), prepare);
                // Each page is progress, for a candidate and for a leader awaiting promises.
                if campaigns || self.pacemaker.is_armed(Timer::Election) {
                    self.pacemaker.note_campaign(self.now);
                    self.pacemaker.await_voters(self.now);
                }
            }
            Step::Waiting if campaigns => {
                self.pacemaker.note_campaign(self.now);
                self.pacemaker.await_voters(self.now);
            }
            Step::Waiting => {}
            Step::Won => self.begin_leadership(),
        }

        if from != self.outbox.replica() {
            self.note_committed(from, reported);
        }
    }

    fn begin_leadership(&mut self) {
        let Proposer::Preparing(campaign) = core::mem::replace(&mut self.proposer, Proposer::Idle)
        else {
            unreachable!("only a candidate can win an election");
        };
        self.counters.elections_won += 1;

        let leadership = campaign.into_leader_state();
        let committed = self.learner.committed();
        let overtaken = leadership.is_overtaken(committed);
        let behind = leadership.is_behind(committed);
        self.proposer = Proposer::Leading(leadership);

        if overtaken {
            self.step_down();
            return;
        }

        self.announced = self.learner.committed();
        self.retransmits.begin(self.learner.committed());
        self.pacemaker.begin_leadership(self.now);
        self.pacemaker.disarm(Timer::Election);

        if behind {
            self.watch_progress();
        }

        self.pacemaker.arm_retransmit(self.now);
        self.send_heartbeat();
    }

    /// Starts a progress check for a leader that is waiting on peers. It runs after an election
    /// timeout.
    pub(super) fn watch_progress(&mut self) {
        if let Proposer::Leading(leadership) = &mut self.proposer {
            leadership.watch(self.learner.committed());
            self.pacemaker.await_voters(self.now);
        }
    }

    /// Retransmits `Prepare` to voters whose promise is incomplete. The others get a `Prepare` for
    /// no slots, which tells them that the campaign continues (E12).
    pub(super) fn retransmit_prepare(&mut self) {
        self.pacemaker.arm_retransmit(self.now);
        self.ask_promises();

        let Proposer::Preparing(campaign) = &self.proposer else { return };
        let ballot = campaign.ballot();
        let own = self.outbox.replica();
        for id in campaign.promises().complete().filter(|id| *id != own) {
            let prepare = Prepare { ballot, from: Slot::MAX };
            self.outbox.send_after_durable(Recipients::One(id), prepare);
        }
    }

    pub(super) fn on_reject(&mut self, from: ReplicaId, reject: Reject) {
        self.pacemaker.see(Some(reject.promised));
        let leads = matches!(self.proposer, Proposer::Leading(_));
        if !self.history.is_voter(from) || leads && !self.pacemaker.is_connected(from, self.now) {
            // The sender is not a voter, or the leader has a quorum without it and the message may
            // be old.
            self.counters.dropped_stale += 1;
        } else if self.proposer.ballot() == Some(reject.refused) && reject.promised > reject.refused
        {
            self.on_outbid(reject.promised);
        } else {
            self.counters.dropped_stale += 1;
        }
    }

    /// Steps down for a higher ballot, and campaigns again soon unless another leader appears.
    pub(super) fn on_outbid(&mut self, to: Ballot) {
        self.pacemaker.see(Some(to));
        if self.note_taken_over(to) {
            // The transfer target is campaigning. Give it time to win.
            self.step_down();
            self.pacemaker.await_peer(to.leader(), self.now);
            return;
        }

        self.pacemaker.note_outbid();
        self.step_down();
        self.pacemaker.disarm(Timer::Election);
        self.pacemaker.hasten_election(self.now);
    }

    /// Ends leadership or a campaign. In-flight proposals may still be chosen by the next leader.
    pub(super) fn step_down(&mut self) {
        let led = matches!(self.proposer, Proposer::Leading(_));
        self.proposer = Proposer::Idle;
        self.learner.abandon();
        self.flows.reset();
        self.shared_votes.abandon();

        if let Some(through) = self.reads.abandon() {
            self.outbox.reads_lost(through);
        }

        // A Prepare that still waits for the disk would depose the next leader for a campaign that
        // has ended.
        self.outbox.drop_prepares();
        self.pacemaker.disarm(Timer::Retransmit);
        self.pacemaker.disarm(Timer::Transfer);

        if led {
            self.counters.step_downs += 1;
            self.pacemaker.release_lease();
            self.send_heartbeat();
        }

        if !self.pacemaker.is_armed(Timer::Election) {
            self.pacemaker.arm_election(self.now);
        }
    }
}

#[cfg(feature = "sim")]
impl Replica {
    /// Starts a campaign regardless of timers and heartbeats, on which safety does not depend. For
    /// simulations. Does nothing if rule M8, X3, R6 or R9 forbids a campaign.
    pub fn campaign_now(&mut self, now: crate::ids::Time) {
        self.advance_time(now);
        if !self.halted && self.may_campaign() && !self.withholds_from(self.outbox.replica()) {
            self.step_down();
            self.campaign(None);
            self.settle();
        }
    }
}
