//! Campaigns on slow disks (docs/protocol.md §10), on a single replica and in simulated clusters.

use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::Slot;
use paxos_core::message::{Body, Connectivity, Prepare, PromiseEntry, SlotState};
use paxos_core::output::{Recipients, Role};
use paxos_core::sim::{Options, Script};
use testkit::few_or_all;

use crate::support::harness::{Harness, ballot, id, promise, slot};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Runs for `heartbeats` intervals with heartbeats from `peers`. Those in `promised` report that
/// they promised `own`.
fn wait(harness: &mut Harness, heartbeats: u32, peers: &[u16], promised: &[u16], own: Ballot) {
    for _ in 0..heartbeats {
        harness.pass(HEARTBEAT);
        harness.hear(peers, |peer, heartbeat| {
            heartbeat.promised = promised.contains(&peer).then_some(own);
        });
        harness.sync();
    }
}

/// **E12** A campaign that is waiting only for disks is not abandoned, whether it waits for the
/// candidate's disk or for those of a prepare quorum whose heartbeats report that they have
/// promised the ballot. It lasts at most `disk_stall` from its start or from the last promise
/// received, which is checked when the election timer fires. Meanwhile every voter is asked again,
/// including those whose promises are complete.
#[test]
fn e12_a_campaign_waits_for_slow_disks() {
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    harness.take_sent();
    wait(&mut harness, 18, &[2, 3, 4, 5], &[2, 3], own);
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Candidate, 1));
    // Replica 2 has sent its whole promise, and is asked again so that it knows the campaign is
    // alive.
    let asked =
        |to: u16, from| (Recipients::One(id(to)), Body::from(Prepare { ballot: own, from }));
    assert!(
        harness.sent.contains(&asked(2, Slot::MAX)) && harness.sent.contains(&asked(3, slot(1)))
    );
    harness.receive(id(3), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Leader);

    // After `disk_stall` the campaign is abandoned, and other replicas get time to campaign.
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    let mut waited = 0;
    while harness.role() == Role::Candidate {
        wait(&mut harness, 1, &[2, 3], &[2, 3], own);
        waited += 1;
    }
    assert!((20..=28).contains(&waited), "gave up after {waited} heartbeats");
    wait(&mut harness, 8, &[2, 3], &[], own);
    assert_eq!(harness.replica.counters().campaigns, 2);
}

/// Regression: a voter that had sent its whole promise dropped the Prepare that asks for no slot,
/// timed out, and outbid the waiting candidate. With three slow disks out of five, the two fast
/// replicas outbid each other forever.
#[test]
fn e12_voter_that_sent_its_whole_promise_does_not_outbid() {
    let mut harness = Harness::new(1, 5);
    let theirs = ballot(1, 2);
    harness.receive(id(2), Prepare { ballot: theirs, from: slot(1) });
    harness.sync();
    harness.take_sent();
    for _ in 0..30 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3, 4, 5], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
        harness.receive(id(2), Prepare { ballot: theirs, from: Slot::MAX });
    }
    assert_eq!((harness.replica.counters().campaigns, harness.promises().len()), (0, 0));
    assert_eq!(harness.replica.counters().dropped_absurd, 0);
}

/// The campaign is not extended for voters that have not promised, or for a quorum that has already
/// replied.
#[test]
fn e12_campaign_not_blocked_on_disks_times_out() {
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    wait(&mut harness, 8, &[2, 3, 4, 5], &[2], own);
    assert_eq!(harness.replica.counters().campaigns, 2);

    // Both replies report a lost vote in slot 1, so promises from other voters are needed.
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    let lost = PromiseEntry { slot: slot(1), state: SlotState::Unknown(ballot(1, 3)) };
    for peer in [2, 3] {
        harness.receive(id(peer), promise(own, 1, Slot::ZERO, vec![lost.clone()]));
    }
    wait(&mut harness, 8, &[2, 3, 4, 5], &[2, 3, 4, 5], own);
    assert_eq!(harness.replica.counters().campaigns, 2);
}

/// The campaign is not extended while peers report a leader that this replica cannot reach.
#[test]
fn e12_campaign_is_abandoned_when_peers_report_a_leader() {
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    for _ in 0..18 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3, 4], |peer, heartbeat| {
            heartbeat.promised = Some(own);
            heartbeat.leader = (peer == 4).then_some(ballot(own.round(), 5));
        });
    }
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Follower, 1));
}

/// The campaign also waits for the candidate's own disk, up to `disk_stall`.
#[test]
fn e12_a_campaign_waits_for_the_disk_of_its_candidate() {
    let mut harness = Harness::new(1, 3);
    harness.campaign(&[2, 3]);
    for _ in 0..18 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
    }
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Candidate, 1));
    for _ in 0..12 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |_, _| {});
    }
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Follower, 1));
}

/// Rule E3: a live leader ends the campaign, however old its ballot is.
#[test]
fn e3_campaign_ends_on_heartbeat_from_a_live_leader() {
    let mut harness = Harness::new(1, 3);
    harness.campaign(&[2, 3]);
    harness.hear(&[2], |_, heartbeat| heartbeat.leader = Some(ballot(0, 2)));
    assert_eq!(harness.role(), Role::Candidate, "the peer reports that it is cut off");
    harness.hear(&[2], |_, heartbeat| {
        heartbeat.leader = Some(ballot(0, 2));
        heartbeat.connectivity = Connectivity::Quorum;
    });
    assert_eq!(harness.role(), Role::Follower);
}

/// Regression: with writes of up to ten seconds (twenty election timeouts), each campaign was
/// abandoned before its promises were durable, and the next one needed new writes.
#[test]
fn e12_a_cluster_on_slow_disks_elects_a_leader() {
    for seed in 0..few_or_all(1, 20) {
        for replicas in [3, 5] {
            let config = Config { disk_stall: Duration::from_secs(20), ..Config::default() };
            let disk_delay_max = Duration::from_secs(10);
            let options = Options { config, disk_delay_max, ..Options::new(seed, replicas) };
            let mut script = Script::with(options);
            script.expect_leader(400);
        }
    }
}
