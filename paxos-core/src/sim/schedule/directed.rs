//! The directed scheduler: short fault scripts aimed at situations known to be hard.
//!
//! Random schedules rarely produce these, as searches for planted bugs showed: most need three
//! ballots, or two crashes at specific moments. The partitions come from the Omni-Paxos paper.

use core::time::Duration;

use super::portfolio::{draw_link_quality, log_uniform};
use crate::ids::{ReplicaId, Time};
use crate::quorum::QuorumRule;
use crate::sim::cluster::options::Options;
use crate::sim::env::disk::DiskFault;
use crate::sim::env::kind::Kind;
use crate::sim::env::network::{LinkQuality, Rule};
use crate::sim::env::rng::Rng;
use crate::sim::fault::{Fault, FaultAction, Side, Target, Trigger, TriggeredFault, WriteKind};

/// A hard situation that the directed scheduler aims for.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Scenario {
    /// A leader crashes after sending its Accepts and before its own vote is durable.
    LeaderDiesBeforeItsSync,
    /// A leader crashes just after its own vote is durable, when few others may have voted.
    LeaderDiesAfterItsSync,
    /// Each new leader reaches only one peer, so that slots get votes from three or more ballots.
    ManyBallots,
    /// Accepted messages are lost for a while, and leadership changes repeatedly.
    NothingIsChosen,
    /// Promises are lost and requested again.
    PromisesLost,
    /// A leader with proposals in flight pauses for longer than the election timeout, and resumes.
    LeaderPaused,
    /// A candidate is cut off in some phase of its campaign.
    CampaignCut,
    /// Acceptors crash just before or after their promise is durable.
    PromiserDies,
    /// Acceptors crash just before or after their vote is durable.
    AcceptorDies,
    /// Votes arrive at a leader that has been re-elected since.
    OldAcks,
    /// Proposals and promises arrive after leadership has changed.
    OldProposals,
    /// Directories are wiped while their replicas are voting.
    Wiped,
    /// All replicas crash, and some also crash at a specific write.
    WholeCluster,
    /// A replica crashes repeatedly during recovery.
    DiesAtRecovery,
    /// A replica falls far behind and then has to lead.
    LaggardLeads,
    /// Candidates outbid each other over a slow network.
    Duel,
    /// A leader can send but not receive, or the reverse.
    HalfDeafLeader,
    /// Clocks freeze, drift and jump while leadership changes.
    Clocks,
    /// Commit messages are lost.
    WatermarksLost,
    /// A new leader is partitioned as soon as it is elected.
    SplitAtElection,
    /// Disks fill up, usually all of them, so that every leader is affected.
    FullDisks,
    /// Leadership transfers meet faults at the leader, at the target or in the network.
    Transfer,
    /// A directory is rolled back to an old copy, which forms a quorum with the replicas that never
    /// saw its lost votes. If the storage cannot roll back, the replica only crashes.
    OldCopyElects,
}

impl Scenario {
    /// Every scenario.
    pub const ALL: [Self; 23] = [
        Self::LeaderDiesBeforeItsSync,
        Self::LeaderDiesAfterItsSync,
        Self::ManyBallots,
        Self::NothingIsChosen,
        Self::PromisesLost,
        Self::LeaderPaused,
        Self::CampaignCut,
        Self::PromiserDies,
        Self::AcceptorDies,
        Self::OldAcks,
        Self::OldProposals,
        Self::Wiped,
        Self::WholeCluster,
        Self::DiesAtRecovery,
        Self::LaggardLeads,
        Self::Duel,
        Self::HalfDeafLeader,
        Self::Clocks,
        Self::WatermarksLost,
        Self::SplitAtElection,
        Self::FullDisks,
        Self::Transfer,
        Self::OldCopyElects,
    ];

    /// Draws the scenario of a seed. The last one uses a separate generator so that it does not
    /// shift the other draws.
    pub(crate) fn of(seed: u64, rng: &mut Rng) -> Self {
        let [usual @ .., last] = &Self::ALL;
        let drawn = *rng.pick(usual);
        if Rng::new(seed ^ 0x00f0_2607).chance(60) { *last } else { drawn }
    }

    /// Draws the faults of this scenario and the time at which they end.
    pub(crate) fn draw(self, options: &Options, rng: &mut Rng) -> (Vec<(Time, Fault)>, Time) {
        let timeout = options.election_timeout();
        let length = timeout * rng.between(8, 14) as u32;
        let mut plan = PlanBuilder { options, rng, timeout, length, faults: Vec::new() };
        plan.background_loss();
        self.write(&mut plan);

        let end = Time::ZERO.after(length);
        let faults = plan.faults.into_iter().map(|(at, fault)| (at.min(end), fault));
        (faults.collect(), end)
    }

    fn write(self, plan: &mut PlanBuilder<'_>) {
        let few = plan.rng.between(1, 4) as u32;
        let crash = plan.crash();
        match self {
            Self::LeaderDiesBeforeItsSync => {
                plan.triggered(Target::Leader, Trigger::Sending(Kind::Accept), few, crash);
            }
            Self::LeaderDiesAfterItsSync => {
                plan.triggered(Target::Leader, Trigger::Written(WriteKind::Accepted), few, crash);
            }
            Self::ManyBallots => plan.many_ballots(few, crash),
            Self::NothingIsChosen => plan.nothing_is_chosen(),
            Self::PromisesLost => {
                plan.lose(Kind::Promise, 5, 30);
                plan.unseat(3);
            }
            Self::LeaderPaused => {
                let pause = plan.timeouts(11, 40);
                plan.triggered(
                    Target::Leader,
                    Trigger::Sending(Kind::Accept),
                    few,
                    FaultAction::Pause(pause),
                );
            }
            Self::CampaignCut => plan.campaign_cut(),
            Self::PromiserDies => {
                let cue = plan.at_write(WriteKind::Promised);
                plan.triggered(Target::Any, cue, few, crash);
                plan.unseat(3);
            }
            Self::AcceptorDies => {
                let cue = plan.at_write(WriteKind::Accepted);
                plan.triggered(Target::Follower, cue, 2 * few, crash);
                plan.unseat(1);
            }
            Self::OldAcks => plan.old_acks(),
            Self::OldProposals => {
                let kind = *plan.rng.pick(&[Kind::Accept, Kind::Prepare, Kind::Promise]);
                let late = plan.timeouts(10, 30);
                plan.hold_up(kind, late);
                plan.unseat(3);
            }
            Self::Wiped => plan.wiped(),
            Self::WholeCluster => plan.whole_cluster(),
            Self::DiesAtRecovery => plan.dies_at_recovery(),
            Self::LaggardLeads => plan.laggard_leads(),
            Self::Duel => plan.duel(),
            Self::HalfDeafLeader => plan.half_deaf_leader(),
            Self::Clocks => plan.clocks(),
            Self::WatermarksLost => {
                plan.lose(Kind::Commit, 10, 80);
                if plan.rng.chance(500) {
                    plan.lose(Kind::Fetched, 10, 80);
                }
                plan.unseat(2);
            }
            Self::FullDisks => plan.full_disks(),
            Self::Transfer => plan.transfer(),
            Self::OldCopyElects => plan.old_copy_elects(),
            Self::SplitAtElection => {
                let cut = plan.timeouts(5, 30);
                let side = plan.side();
                plan.triggered(Target::Any, Trigger::Leading, few, FaultAction::Cut(side, cut));
                plan.unseat(2);
            }
        }
    }
}

/// The fault plan of a scenario, while it is being drawn.
struct PlanBuilder<'a> {
    options: &'a Options,
    rng: &'a mut Rng,
    timeout: Duration,
    length: Duration,
    faults: Vec<(Time, Fault)>,
}

impl PlanBuilder<'_> {
    /// Draws a duration of `low` to `high` tenths of an election timeout.
    fn timeouts(&mut self, low: u32, high: u32) -> Duration {
        self.rng.duration(self.timeout * low / 10, self.timeout * high / 10)
    }

    /// Draws a time in the first `tenths` tenths of the run.
    fn when(&mut self, tenths: u32) -> Time {
        Time::ZERO.after(self.rng.duration(self.timeout, self.length * tenths / 10))
    }

    fn any(&mut self) -> ReplicaId {
        ReplicaId::new(self.rng.between(1, u64::from(self.options.replicas)) as u16)
    }

    fn side(&mut self) -> Side {
        *self.rng.pick(&[Side::Both, Side::In, Side::Out])
    }

    fn crash(&mut self) -> FaultAction {
        FaultAction::Crash(log_uniform(self.rng, Duration::from_millis(5), self.timeout * 3))
    }

    fn at_write(&mut self, fact: WriteKind) -> Trigger {
        if self.rng.chance(500) { Trigger::Writing(fact) } else { Trigger::Written(fact) }
    }

    fn push(&mut self, at: Time, fault: Fault) {
        self.faults.push((at, fault));
    }

    fn many_ballots(&mut self, few: u32, crash: FaultAction) {
        let cut = self.timeouts(10, 25);
        let blow = if self.rng.chance(700) {
            FaultAction::CutAllButOne(cut)
        } else {
            FaultAction::Cut(Side::Out, cut)
        };
        self.triggered(Target::Leader, Trigger::Leading, 5, blow);

        if self.rng.chance(300) {
            self.triggered(Target::Leader, Trigger::Sending(Kind::Accept), few, crash);
        }
    }

    /// Adds little or no background loss, so that the intended situation still occurs.
    fn background_loss(&mut self) {
        let quality = match self.rng.below(4) {
            0 => draw_link_quality(self.rng),
            1 => LinkQuality { loss: self.rng.below(100) as u32, ..LinkQuality::CALM },
            _ => LinkQuality::CALM,
        };
        self.push(Time::ZERO, Fault::Weather(quality));
    }

    fn triggered(&mut self, whom: Target, cue: Trigger, times: u32, blow: FaultAction) {
        let at = self.when(5);
        let after = if self.rng.chance(500) { 0 } else { self.rng.below(8) as u32 };
        self.push(at, Fault::Ambush(TriggeredFault { whom, cue, after, times, blow }));
    }

    /// Drops one kind of message for `low` to `high` tenths of an election timeout.
    fn lose(&mut self, kind: Kind, low: u32, high: u32) {
        let at = self.when(4);
        let rule = match self.rng.below(3) {
            0 => Rule { to: Some(self.any()), ..Rule::all(kind) },
            1 => Rule { from: Some(self.any()), ..Rule::all(kind) },
            _ => Rule::all(kind),
        };
        self.push(at, Fault::Drop(rule));

        let until = at.after(self.timeouts(low, high));
        self.push(until, Fault::Pass);
    }

    /// Delays a kind of message for half of the run.
    fn hold_up(&mut self, kind: Kind, late: Duration) {
        let at = self.when(3);
        self.push(at, Fault::Delay(Rule::all(kind), late));
        self.push(at.after(self.length / 2), Fault::Pass);
    }

    /// Deposes the leader `times` times, by a crash, a pause or a cut.
    fn unseat(&mut self, times: u32) {
        for _ in 0..times {
            let at = self.when(8);
            let time = self.timeouts(3, 25);
            let side = self.side();
            let fault = match self.rng.below(3) {
                0 => Fault::Crash(Target::Leader, time),
                1 => Fault::Pause(Target::Leader, time),
                _ => Fault::Sever(Target::Leader, side, time),
            };
            self.push(at, fault);
        }
    }

    fn campaign_cut(&mut self) {
        let phases = [
            Trigger::Writing(WriteKind::Promised),
            Trigger::Sending(Kind::Prepare),
            Trigger::Hearing(Kind::Promise),
            Trigger::Leading,
            Trigger::Sending(Kind::Accept),
            Trigger::Hearing(Kind::Accepted),
        ];

        for _ in 0..self.rng.between(1, 3) {
            let phase = *self.rng.pick(&phases);
            let side = self.side();
            let time = self.timeouts(5, 30);
            let blow = match self.rng.below(4) {
                0 => FaultAction::CutAllButOne(time),
                1 => FaultAction::Pause(time),
                _ => FaultAction::Cut(side, time),
            };
            self.triggered(Target::Any, phase, 2, blow);
        }
        self.unseat(3);
    }

    /// Drops Accepted messages, then isolates or pauses the leader as it sends an Accept.
    fn nothing_is_chosen(&mut self) {
        self.lose(Kind::Accepted, 20, 80);
        let cut = self.timeouts(10, 20);
        let action = if self.rng.chance(500) {
            FaultAction::CutAllButOne(cut)
        } else {
            FaultAction::Pause(cut)
        };
        self.triggered(Target::Leader, Trigger::Sending(Kind::Accept), 4, action);
    }

    /// Has one replica re-elected repeatedly while its Accepted messages arrive late.
    fn old_acks(&mut self) {
        let leader = self.any();
        for other in (1..=self.options.replicas).map(ReplicaId::new).filter(|id| *id != leader) {
            let rule = Rule { from: Some(other), ..Rule::all(Kind::Prepare) };
            self.push(Time::ZERO, Fault::Drop(rule));
        }

        let late = self.timeouts(10, 40);
        let from = self.when(2);
        self.push(from, Fault::Delay(Rule::all(Kind::Accepted), late));

        for _ in 0..self.rng.between(2, 5) {
            let at = self.when(7);
            let time = self.timeouts(5, 15);
            let side = self.side();
            self.push(at, Fault::Sever(Target::One(leader), side, time));
        }
        self.push(Time::ZERO.after(self.length * 9 / 10), Fault::Pass);
    }

    fn wiped(&mut self) {
        for _ in 0..self.rng.between(1, 3) {
            let at = self.when(7);
            let whom = *self.rng.pick(&[Target::Leader, Target::Follower, Target::Any]);
            let down = log_uniform(self.rng, Duration::from_millis(1), self.timeout);
            self.push(at, Fault::Wipe(whom, down));
        }
        self.unseat(3);
    }

    fn whole_cluster(&mut self) {
        for _ in 0..self.rng.between(1, 3) {
            let at = self.when(9);
            let within = log_uniform(self.rng, Duration::from_millis(5), self.timeout);
            let fact =
                *self.rng.pick(&[WriteKind::Promised, WriteKind::Accepted, WriteKind::Committed]);
            let cue = self.at_write(fact);
            let crash = self.crash();
            self.triggered(Target::Any, cue, 2, crash);
            self.push(at, Fault::CrashAll(within));
        }
    }

    fn dies_at_recovery(&mut self) {
        for _ in 0..self.rng.between(1, 3) {
            let id = self.any();
            let at = self.when(7);
            let times = self.rng.between(1, 5) as u32;
            let blow = FaultAction::Crash(log_uniform(
                self.rng,
                Duration::from_millis(5),
                self.timeout / 2,
            ));

            let whom = Target::One(id);
            let cue = Trigger::Recovering;
            self.push(at, Fault::Ambush(TriggeredFault { whom, cue, after: 0, times, blow }));

            let down = self.timeouts(0, 5);
            self.push(at, Fault::Crash(whom, down));
        }
    }

    fn laggard_leads(&mut self) {
        let id = self.any();
        let at = self.when(2);
        let away = self.length / 2;
        self.push(at, Fault::Sever(Target::One(id), Side::Both, away));

        let back = at.after(away);
        for other in (1..=self.options.replicas).map(ReplicaId::new).filter(|other| *other != id) {
            let rule = Rule { from: Some(other), ..Rule::all(Kind::Prepare) };
            self.push(back, Fault::Drop(rule));
        }

        let down = self.timeouts(5, 30);
        self.push(back, Fault::Crash(Target::Leader, down));

        let fetching = Trigger::Hearing(Kind::Fetched);
        if self.rng.chance(500) {
            let crash = self.crash();
            let whom = Target::One(id);
            let after = self.rng.below(6) as u32;
            let triggered = TriggeredFault { whom, cue: fetching, after, times: 2, blow: crash };
            self.push(back, Fault::Ambush(triggered));
        }
    }

    fn duel(&mut self) {
        let delay_max = self.timeout / self.rng.between(3, 8) as u32;
        let delay_min = delay_max / 2;
        let tail_max = self.timeout * 2;
        let quality =
            LinkQuality { delay_min, delay_max, stragglers: 50, tail_max, loss: 0, duplication: 0 };
        self.push(Time::ZERO, Fault::Weather(quality));
        self.unseat(4);
    }

    fn full_disks(&mut self) {
        let all = self.rng.chance(700);
        for id in (1..=self.options.replicas).map(ReplicaId::new) {
            if all || self.rng.chance(500) {
                let at = self.when(5);
                let full = self.timeouts(10, 50);
                self.push(at, Fault::Disk(id, DiskFault::Full));
                self.push(at.after(full), Fault::Disk(id, DiskFault::Space));
            }
        }
        self.unseat(1);
    }

    fn transfer(&mut self) {
        let phases = [
            Trigger::Sending(Kind::Transfer),
            Trigger::Hearing(Kind::Transfer),
            Trigger::Sending(Kind::Prepare),
            Trigger::Hearing(Kind::Prepare),
            Trigger::Writing(WriteKind::Promised),
            Trigger::Leading,
        ];

        for _ in 0..self.rng.between(0, 2) {
            let phase = *self.rng.pick(&phases);
            let side = self.side();
            let time = self.timeouts(3, 25);
            let crash = self.crash();
            let blow = match self.rng.below(4) {
                0 => crash,
                1 => FaultAction::Pause(time),
                2 => FaultAction::CutAllButOne(time),
                _ => FaultAction::Cut(side, time),
            };
            self.triggered(Target::Any, phase, 2, blow);
        }

        match self.rng.below(4) {
            0 => self.lose(Kind::Transfer, 5, 40),
            1 => {
                let late = self.timeouts(3, 30);
                self.hold_up(Kind::Transfer, late);
            }
            2 => self.lose(Kind::Accepted, 5, 20),
            _ => {}
        }

        let step = self.timeouts(2, 15);
        let mut at = self.when(3);
        while at < Time::ZERO.after(self.length) {
            let to = self.any();
            self.push(at, Fault::Transfer(to));
            at = at.after(step);
        }
        self.unseat(1);
    }

    /// Restarts one replica and hides later values from half of its peers. Voting then stops until
    /// all have exchanged their state. Finally the replica is rolled back to before the restart
    /// while the peers that saw its votes are cut off.
    fn old_copy_elects(&mut self) {
        let replicas = self.options.replicas;
        // With other quorum systems, every electing quorum includes a replica that holds the lost
        // votes.
        if replicas < 3
            || replicas.is_multiple_of(2)
            || self.options.quorums != QuorumRule::Majority
        {
            return self.unseat(3);
        }

        self.push(Time::ZERO, Fault::Weather(LinkQuality::CALM));
        let old = self.any();
        let step = |by| ReplicaId::new((old.number() - 1 + by) % replicas + 1);
        let others: Vec<ReplicaId> = (1..replicas).map(step).collect();
        let (behind, abreast) = others.split_at(others.len() / 2);
        let copied = self.when(2);
        self.push(copied, Fault::Crash(Target::One(old), Duration::from_millis(5)));

        let votes = copied.after(self.timeouts(5, 15));
        for to in behind {
            for kind in [Kind::Accept, Kind::Fetched] {
                self.push(votes, Fault::Drop(Rule { to: Some(*to), ..Rule::all(kind) }));
            }
        }

        let quiet = votes.after(self.timeouts(5, 20));
        self.push(quiet, Fault::Drop(Rule::all(Kind::Accept)));

        let dies = quiet.after(self.timeouts(8, 12));
        let away = self.timeouts(20, 50);
        self.push(dies, Fault::Pass);

        for id in abreast {
            self.push(dies, Fault::Sever(Target::One(*id), Side::Both, away));
        }
        self.push(dies, Fault::Disk(old, DiskFault::RollBack));
    }

    fn half_deaf_leader(&mut self) {
        for _ in 0..self.rng.between(2, 4) {
            let at = self.when(8);
            let time = self.timeouts(10, 40);
            let side = *self.rng.pick(&[Side::In, Side::Out]);
            self.push(at, Fault::Sever(Target::Leader, side, time));
        }
    }

    fn clocks(&mut self) {
        for id in (1..=self.options.replicas).map(ReplicaId::new) {
            let at = self.when(6);
            let still = self.timeouts(5, 40);
            match self.rng.below(3) {
                0 => {
                    self.push(at, Fault::ClockRate(id, self.options.clock_rate(0)));
                    self.push(at.after(still), Fault::ClockRate(id, 1_000_000));
                }
                1 => {
                    let rate = self.rng.between(500_000, 1_500_000);
                    self.push(at, Fault::ClockRate(id, self.options.clock_rate(rate)));
                    self.push(at.after(still), Fault::ClockRate(id, 1_000_000));
                }
                _ => {
                    let hour = 3_600_000;
                    let millis = self.rng.between(0, 2 * hour).cast_signed() - hour.cast_signed();
                    self.push(at, Fault::WallClock(id, millis));
                }
            }
        }
        self.unseat(3);
    }
}
