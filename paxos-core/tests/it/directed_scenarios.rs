//! Checks that each directed simulation scenario actually produces the situation that it targets.

use paxos_core::sim::{
    FaultKind, Kind, Limits, Plan, Scenario, SimDisk, Totals, Trace, run_plan_on,
};
use paxos_core::trace::{Delivery, Event};
use testkit::few_or_all;

/// Number of seeds run per scenario.
fn seeds() -> u64 {
    few_or_all(2, 20)
}

/// Minimum number of ambushes per scenario. Some seeds have none, and others several.
fn ambushes_min() -> u64 {
    few_or_all(1, seeds())
}

/// Runs a scenario for all seeds and returns the combined totals and the traces.
fn aim(spot: Scenario) -> (Totals, Vec<Trace>) {
    let limits = Limits {
        replicas_min: 3,
        replicas_max: 5,
        commands: 40,
        trace_capacity: Some(1_000_000),
        ..Limits::default()
    };
    let (mut totals, mut traces) = (Totals::default(), Vec::new());
    for seed in 0..seeds() {
        let plan = Plan::for_scenario(seed, &limits, spot);
        let outcome = run_plan_on(&plan, &limits, |format| Box::new(SimDisk::new(format)));
        assert_eq!(outcome.violation, None, "{spot:?} {seed}");
        totals.add(&outcome.totals);
        traces.push(outcome.trace);
    }
    (totals, traces)
}

/// Counts the messages of `kind` that a partition or a drop rule discarded.
fn lost(traces: &[Trace], kind: Kind) -> usize {
    let records = traces.iter().flat_map(Trace::records);
    let is_lost = |event: &Event| {
        let Event::Sent { delivery: Delivery::Cut, packet, .. } = event else {
            return false;
        };
        packet.message().is_some_and(|message| Kind::of(&message.body) == kind)
    };
    records.filter(|record| is_lost(&record.event)).count()
}

fn faults(totals: &Totals, kind: FaultKind) -> u64 {
    totals.faults[kind.index()]
}

#[test]
fn leader_crash_and_pause_scenarios_trigger() {
    for spot in [Scenario::LeaderDiesBeforeItsSync, Scenario::LeaderDiesAfterItsSync] {
        let (totals, _) = aim(spot);
        assert!(totals.ambushes_sprung >= ambushes_min(), "{spot:?}\n{totals}");
        assert!(totals.crashes >= totals.ambushes_sprung, "{spot:?}\n{totals}");
        assert!(totals.elections > seeds(), "{spot:?}\n{totals}");
    }
    let (totals, _) = aim(Scenario::LeaderPaused);
    assert!(totals.ambushes_sprung >= ambushes_min() && totals.pauses >= seeds(), "{totals}");
}

#[test]
fn leader_crash_scenario_hits_between_accept_and_fsync() {
    // The crash must directly follow the Accepts, before the leader's own vote is durable.
    let (_, traces) = aim(Scenario::LeaderDiesBeforeItsSync);
    let torn = traces.iter().filter(|trace| {
        let mut last_sent = None;
        trace.records().any(|record| {
            if let Event::Sent { packet, .. } = &record.event {
                let message = packet.message();
                let accept = message.is_some_and(|message| Kind::of(&message.body) == Kind::Accept);
                last_sent = accept.then_some(record.replica);
            }
            matches!(&record.event, Event::Crashed { .. }) && last_sent == Some(record.replica)
        })
    });
    assert!(torn.count() >= few_or_all(1, 3));
}

#[test]
fn election_scenarios_trigger() {
    for spot in [Scenario::ManyBallots, Scenario::CampaignCut, Scenario::SplitAtElection] {
        let (totals, _) = aim(spot);
        assert!(totals.ambushes_sprung >= ambushes_min(), "{spot:?}\n{totals}");
        assert!(totals.partitions > 0 && totals.elections >= 2 * seeds(), "{spot:?}\n{totals}");
    }
    let (totals, traces) = aim(Scenario::NothingIsChosen);
    assert!(
        lost(&traces, Kind::Accepted) as u64 >= seeds() && totals.elections > seeds(),
        "{totals}"
    );
    let (totals, traces) = aim(Scenario::PromisesLost);
    assert!(lost(&traces, Kind::Promise) > 0 && totals.elections > seeds(), "{totals}");
    for spot in [Scenario::Duel, Scenario::HalfDeafLeader] {
        let (totals, _) = aim(spot);
        assert!(totals.elections > seeds(), "{spot:?}\n{totals}");
    }
}

#[test]
#[ignore = "slow"]
fn acceptor_and_disk_scenarios_trigger() {
    for spot in [Scenario::PromiserDies, Scenario::AcceptorDies, Scenario::DiesAtRecovery] {
        let (totals, _) = aim(spot);
        assert!(totals.ambushes_sprung > 0 && totals.crashes >= seeds(), "{spot:?}\n{totals}");
    }
    let (totals, _) = aim(Scenario::WholeCluster);
    assert!(faults(&totals, FaultKind::CrashAll) >= seeds(), "{totals}");
    assert!(totals.crashes >= 3 * seeds(), "{totals}");
    // Every wiped replica must be refused before a run can end.
    let (totals, _) = aim(Scenario::Wiped);
    assert!(totals.wipes > 0 && totals.refusals >= totals.wipes, "{totals}");
}

#[test]
#[ignore = "slow"]
fn late_and_lost_message_scenarios_trigger() {
    for spot in [Scenario::OldAcks, Scenario::OldProposals] {
        let (totals, _) = aim(spot);
        assert_eq!(faults(&totals, FaultKind::Delay), seeds(), "{spot:?}\n{totals}");
        assert!(totals.elections > seeds(), "{spot:?}\n{totals}");
    }
    let (totals, traces) = aim(Scenario::WatermarksLost);
    assert!(lost(&traces, Kind::Commit) > 0, "{totals}");
    let (totals, _) = aim(Scenario::LaggardLeads);
    assert!(totals.values_fetched > 0 && faults(&totals, FaultKind::Sever) == seeds(), "{totals}");
    let (totals, _) = aim(Scenario::Clocks);
    let clocks = faults(&totals, FaultKind::ClockRate) + faults(&totals, FaultKind::WallClock);
    assert!(clocks >= 3 * seeds(), "{totals}");
}
