//! The replica's part in elections: heartbeats, campaigns, stepping down.
//!
//! Owns no state of its own; reacts to time, heartbeats, promises and refusals.
//! Source: protocol.md §8 (campaign) and §10; handing over is next door, in `transfer`.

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

    /// Rule E4.
    fn check_leadership(&mut self) {
        if !matches!(self.proposer, Proposer::Leading(_)) {
            return;
        }
        let now = self.now;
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
            // A member of a membership that is not known here yet: it may be asked for what says so.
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
                    // A live leader makes the campaign needless.
                    self.step_down();
                }
                if matches!(self.proposer, Proposer::Idle) {
                    self.pacemaker.arm_election(now);
                    self.pacemaker.reset_backoff();
                }
            }
            // A campaign that is under way needs no hurry: it has its own deadline. Nor is there any where a
            // leader that still reaches its quorum stepped down for a candidate: that one has the time to win.
            (Some(led), None) if matches!(self.proposer, Proposer::Idle) => {
                let partial = heartbeat.connectivity == Connectivity::Partial;
                if partial || !self.awaits_candidate_above(led) {
                    self.pacemaker.hasten_election(now);
                }
            }
            (Some(_) | None, Some(_) | None) => {}
        }
        self.catchup.replace(from, heartbeat.committed);
        if let Some((ballot, committed)) = Pacemaker::watermark(from, heartbeat) {
            self.on_watermark(from, ballot, committed);
        } else {
            self.note_committed(from, heartbeat.committed);
        }
        // A voter that promised more than this reign's ballot will refuse its Accepts. One that is
        // not connected would get none: it is no reason to disturb those that vote.
        if let (Proposer::Leading(leadership), Some(promised)) =
            (&self.proposer, heartbeat.promised)
            && promised > leadership.ballot()
            && self.history.is_voter(from)
            && self.pacemaker.is_connected(from, now)
        {
            self.on_outbid(promised);
        }
    }

    /// Whether another replica asked for a promise of a ballot above this one, and got it, or gets it when no grant
    /// forbids it any more.
    fn awaits_candidate_above(&self, ballot: Ballot) -> bool {
        let own = self.outbox.replica();
        let asked = self.acceptor.promised().max(self.pacemaker.withheld());
        asked.is_some_and(|asked| asked > ballot && asked.leader() != own)
    }

    pub(super) fn on_election_due(&mut self) {
        let now = self.now;
        if let Proposer::Leading(leadership) = &mut self.proposer {
            let (ballot, committed) = (leadership.ballot(), self.learner.committed());
            let (waits, behind) =
                (leadership.waits(&self.history, committed), leadership.is_behind(committed));
            let is_stuck = leadership.is_stuck(&self.history, committed);
            if is_stuck && (behind || !self.is_promised(ballot)) {
                // Nobody can serve the prefix that was reported, and other promises may do without it; or
                // those who govern the next slot stay with another leader.
                self.step_down();
            } else if waits {
                self.pacemaker.arm_election(now);
            }
            return;
        }
        if self.is_being_promised() {
            if self.pacemaker.campaigned_since(now) > self.config.disk_stall {
                // Others may reach voters with faster disks.
                self.step_down();
            }
            self.pacemaker.arm_election(now);
            return;
        }
        // A campaign that was not won by its deadline is given up; the next has a higher ballot.
        self.step_down();
        let connected = self.connectivity() == Connectivity::Quorum;
        if !self.may_campaign() || !connected || self.is_disk_stalled() {
            self.pacemaker.arm_election(now);
        } else if self.pacemaker.heard_leader(now).is_some() || self.pacemaker.is_vouched(now) {
            // Rule E3. A leader that falls silent is noticed by those that hear it first.
            self.pacemaker.hasten_election(now);
        } else if self.withholds_from(self.outbox.replica()) {
            self.pacemaker.arm_election_after_grants(now);
        } else if !self.gives_precedence() {
            self.campaign(None);
        }
    }

    /// Rule E10. Whoever needs a snapshot would win as well as any, and serve nobody until it has one.
    fn gives_precedence(&mut self) -> bool {
        let committed = self.learner.committed();
        self.pacemaker.give_precedence(self.now, |peer| self.catchup.is_gone_at(peer, committed))
    }

    /// Whether this replica campaigns and waits for disks alone. Rule E12.
    fn is_being_promised(&self) -> bool {
        let Proposer::Preparing(campaign) = &self.proposer else {
            return false;
        };
        let now = self.now;
        let led = self.pacemaker.heard_leader(now).is_some() || self.pacemaker.is_vouched(now);
        // Where a quorum has answered and that was not enough, its disks are not what is missing.
        let here = self.history.effective_at(self.learner.committed().next());
        !led && self.connectivity() == Connectivity::Quorum
            && !self.is_disk_stalled()
            && !campaign.promises().is_quorum_of(here)
            && (!self.outbox.is_durable(campaign.written()) || self.is_promised(campaign.ballot()))
    }

    /// Whether enough of those who govern the next slot say that they have promised this ballot: what is
    /// missing then waits for their disks.
    fn is_promised(&self, ballot: Ballot) -> bool {
        let here = self.history.effective_at(self.learner.committed().next());
        let (own, now) = (self.outbox.replica(), self.now);
        let promised = |id| id == own || self.pacemaker.says_promised(id, ballot, now);
        here.quorums().is_prepare_quorum(here.voters_where(promised))
    }

    /// Asks for promises; `after` is the ballot of a leader that makes way.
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
        if !self.peers.is_empty() {
            self.outbox.send_after_durable(Recipients::AllPeers, Prepare { ballot, from });
        }
        let own = self.promise_page(ballot, from, usize::MAX);
        self.outbox.send_to_self(own);
        self.pacemaker.note_campaign(self.now);
        self.pacemaker.arm_election(self.now);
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
        let (reported, committed) = (promise.committed, self.learner.committed());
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
                // As long as pages arrive, a campaign gets on, and so does a reign that waits for them.
                if campaigns || self.pacemaker.is_armed(Timer::Election) {
                    self.pacemaker.note_campaign(self.now);
                    self.pacemaker.arm_election(self.now);
                }
            }
            Step::Waiting if campaigns => {
                self.pacemaker.note_campaign(self.now);
                self.pacemaker.arm_election(self.now);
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
            unreachable!("only a campaign is won");
        };
        self.counters.elections_won += 1;
        let leadership = campaign.into_leader_state();
        let committed = self.learner.committed();
        let (overtaken, behind) =
            (leadership.is_overtaken(committed), leadership.is_behind(committed));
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

    /// This leader begins to wait for others: an election timeout later it looks whether it got on.
    pub(super) fn watch_progress(&mut self) {
        if let Proposer::Leading(leadership) = &mut self.proposer {
            leadership.watch(self.learner.committed());
            self.pacemaker.arm_election(self.now);
        }
    }

    /// Asks again those voters whose promise is not complete. The others hear that the campaign goes on, and are
    /// asked for no slot (E12).
    pub(super) fn retransmit_prepare(&mut self) {
        self.pacemaker.arm_retransmit(self.now);
        self.ask_promises();
        let Proposer::Preparing(campaign) = &self.proposer else { return };
        let (ballot, own) = (campaign.ballot(), self.outbox.replica());
        for id in campaign.promises().complete().filter(|id| *id != own) {
            let prepare = Prepare { ballot, from: Slot::MAX };
            self.outbox.send_after_durable(Recipients::One(id), prepare);
        }
    }

    pub(super) fn on_reject(&mut self, from: ReplicaId, reject: Reject) {
        self.pacemaker.see(Some(reject.promised));
        let leads = matches!(self.proposer, Proposer::Leading(_));
        if !self.history.is_voter(from) || leads && !self.pacemaker.is_connected(from, self.now) {
            // It does not vote, or not for this leader, whose quorum does without it; what is left of
            // it may have been said long ago.
            self.counters.dropped_stale += 1;
        } else if self.proposer.ballot() == Some(reject.refused) && reject.promised > reject.refused
        {
            self.on_outbid(reject.promised);
        } else {
            self.counters.dropped_stale += 1;
        }
    }

    /// Somebody promised a higher ballot: stop, and try again soon unless another leads by then.
    pub(super) fn on_outbid(&mut self, to: Ballot) {
        self.pacemaker.see(Some(to));
        if self.note_taken_over(to) {
            // The one that was asked to is at work, and gets the time to win.
            self.step_down();
            self.pacemaker.arm_election(self.now);
            return;
        }
        self.pacemaker.note_outbid();
        self.step_down();
        self.pacemaker.disarm(Timer::Election);
        self.pacemaker.hasten_election(self.now);
    }

    /// Ends a reign or a campaign. What was proposed may still be chosen: the next leader settles
    /// it.
    pub(super) fn step_down(&mut self) {
        let led = matches!(self.proposer, Proposer::Leading(_));
        self.proposer = Proposer::Idle;
        self.learner.abandon();
        self.flows.reset();
        if let Some(through) = self.reads.abandon() {
            self.outbox.reads_lost(through);
        }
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
    /// For simulations: campaigns whatever timers and heartbeats say, as safety rests on neither. Does nothing where
    /// rule M8, X3, R6 or R9 forbids a campaign.
    pub fn campaign_now(&mut self, now: crate::ids::Time) {
        self.advance_time(now);
        if !self.halted && self.may_campaign() && !self.withholds_from(self.outbox.replica()) {
            self.step_down();
            self.campaign(None);
            self.settle();
        }
    }
}
