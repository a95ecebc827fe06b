//! Leadership transfer: the rules of docs/protocol.md §10.

use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{LogClock, Priority, ReplicaId, Slot};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::message::{
    Accept, Body, Commit, Connectivity, Fetched, Heartbeat, Prepare, Reject, Transfer,
};
use paxos_core::output::{NotProposed, Recipients, Role, TransferError};
use paxos_core::quorum::QuorumRule;

use crate::members::change;
use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, command, id, members, promise, slot, value,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Marks a heartbeat's sender as quorum-connected.
fn well(_: u16, heartbeat: &mut Heartbeat) {
    heartbeat.connectivity = Connectivity::Quorum;
}

/// Starts replica 1 as leader of three, with quorum-connected peers.
fn leader() -> (Harness, Ballot) {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    harness.hear(&[2, 3], well);
    harness.sync();
    harness.take_sent();
    (harness, own)
}

/// Starts replica 2 of three, following replica 1 and connected to both peers.
fn follower() -> (Harness, Ballot) {
    let mut harness = Harness::new(2, 3);
    let led = ballot(4, 1);
    harness.pass(HEARTBEAT);
    harness.hear(&[1, 3], |peer, heartbeat| {
        well(peer, heartbeat);
        heartbeat.leader = (peer == 1).then_some(led);
    });
    harness.receive(id(1), accept(led, 1, &["a"], 0));
    harness.sync();
    harness.take_sent();
    assert_eq!(harness.replica.leader(), Some(led));
    (harness, led)
}

fn transfers(harness: &mut Harness) -> Vec<(Recipients, Transfer)> {
    let sent = harness.take_sent().into_iter();
    sent.filter_map(
        |(to, body)| {
            if let Body::Transfer(transfer) = body { Some((to, transfer)) } else { None }
        },
    )
    .collect()
}

fn try_propose(harness: &mut Harness) -> Option<NotProposed> {
    let commands = vec![command("late")];
    let tried = harness.replica.propose(commands.clone(), LogClock::default(), harness.now);
    harness.drain();
    tried.err().map(|refused| {
        assert_eq!(refused.commands, commands, "unproposed commands are returned");
        refused.reason
    })
}

fn transfer(harness: &mut Harness, to: u16) -> Result<(), TransferError> {
    let asked = harness.replica.transfer(id(to), harness.now);
    harness.drain();
    asked
}

/// **E7** During a transfer the leader assigns no new slot. This lasts until it stops leading, or
/// until an election timeout has passed since the request or the target is no longer a voter; in
/// the last two cases it resumes normal operation.
#[test]
fn e7_no_slot_is_assigned_for_an_election_timeout() {
    let (mut harness, own) = leader();
    harness.propose("a");
    harness.sync();
    assert_eq!(transfer(&mut harness, 2), Ok(()));
    let held = Some(NotProposed::Transferring { to: id(2) });
    assert_eq!(try_propose(&mut harness), held);
    assert_eq!(transfers(&mut harness), [], "slots are still in flight");
    harness.receive(id(3), accepted(own, 1, 1));
    let said = (Recipients::One(id(2)), Transfer { ballot: own, committed: slot(1), released: 0 });
    assert_eq!(transfers(&mut harness), [said], "sent only to the target");
    assert_eq!(try_propose(&mut harness), held);
    for _ in 0..4 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], well);
        assert_eq!(harness.replica.transferring(), Some(id(2)));
        assert_eq!(transfers(&mut harness), [said], "Transfer is retransmitted");
    }
    harness.pass(HEARTBEAT);
    harness.hear(&[2, 3], well);
    assert_eq!((harness.role(), harness.replica.transferring()), (Role::Leader, None));
    assert_eq!(harness.replica.counters().transfers_given_up, 1);
    assert_eq!(try_propose(&mut harness), None, "the leader proposes again");
    harness.pass(HEARTBEAT);
    assert_eq!(transfers(&mut harness), []);
}

/// A transferring leader also does not fill the window after a newly chosen membership.
#[test]
fn e7_transferring_leader_does_not_fill_the_window() {
    for makes_way in [false, true] {
        let (mut harness, own) = leader();
        change(&mut harness, Change::AddObserver(Member::new(id(4)))).unwrap();
        harness.sync();
        if makes_way {
            transfer(&mut harness, 2).unwrap();
        }
        harness.take_sent();
        harness.receive(id(2), accepted(own, 1, 1));
        assert_eq!(harness.committed(), slot(1));
        assert_eq!(harness.accepts().is_empty(), makes_way);
    }
}

/// In-flight slots delay the Transfer message by at most half of the transfer's time limit.
#[test]
fn transfer_waits_half_its_timeout_for_in_flight_slots() {
    let (mut harness, own) = leader();
    harness.propose("a");
    harness.sync();
    transfer(&mut harness, 3).unwrap();
    for step in 1..=4 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], well);
        let told = transfers(&mut harness);
        assert_eq!(!told.is_empty(), step >= 3, "step {step}: {told:?}");
    }
    assert_eq!(harness.replica.status().slots_in_flight, 1);
    let above = ballot(own.round() + 1, 3);
    harness.receive(id(3), Prepare { ballot: above, from: slot(1) });
    assert_eq!((harness.role(), harness.replica.status().promised), (Role::Follower, Some(above)));
    let counters = harness.replica.counters();
    assert_eq!((counters.transfers_done, counters.transfers_given_up), (1, 0));
}

/// **E8** A leader transfers to one target at a time. The target is a voter for the next slot, is
/// connected, reports being quorum-connected, and has committed, or accepted under this leader, a
/// slot at most one window below the leader's prefix.
#[test]
fn e8_transfer_target_must_be_a_connected_up_to_date_voter() {
    let (mut harness, own) = leader();
    assert_eq!(transfer(&mut harness, 1), Err(TransferError::AlreadyLeads));
    assert_eq!(transfer(&mut harness, 9), Err(TransferError::NotAVoter(id(9))));
    harness.hear(&[3], |_, heartbeat| heartbeat.connectivity = Connectivity::Partial);
    assert_eq!(transfer(&mut harness, 3), Err(TransferError::NotConnected(id(3))));
    harness.pass(HEARTBEAT);
    harness.hear(&[2], well);
    harness.hear(&[3], well);
    for at in 1..=10 {
        harness.propose("a");
        harness.sync();
        harness.receive(id(3), accepted(own, at, at));
    }
    let prefix = |committed: u64| {
        move |_: u16, heartbeat: &mut Heartbeat| {
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.committed = slot(committed);
        }
    };
    harness.hear(&[2], prefix(0));
    let behind = TransferError::Behind { committed: slot(0), wanted: slot(2) };
    assert_eq!(transfer(&mut harness, 2), Err(behind), "a window of 8 behind 10");
    harness.hear(&[2], prefix(2));
    assert_eq!(
        harness.replica.transfer_candidates(),
        [id(3), id(2)],
        "a recent vote shows that a peer is caught up"
    );
    harness.hear(&[2], prefix(0));
    harness.receive(id(2), accepted(ballot(own.round() + 7, 1), 9, 9));
    assert_eq!(
        harness.replica.transfer_candidates(),
        [id(3)],
        "a vote at another ballot does not count"
    );
    harness.receive(id(2), accepted(own, 2, 2));
    assert_eq!(transfer(&mut harness, 2), Ok(()));
    harness.hear(&[3], prefix(10));
    assert_eq!(transfer(&mut harness, 3), Err(TransferError::UnderWay { to: id(2) }));
    for _ in 0..7 {
        harness.pass(HEARTBEAT);
    }
    assert_eq!(transfer(&mut harness, 2), Err(TransferError::NotLeader { hint: None }));
    assert_eq!(harness.replica.transfer_candidates(), []);
}

/// Candidates are ordered by priority, then by committed prefix.
#[test]
fn transfer_candidates_are_ordered_by_priority_then_prefix() {
    let tell = |two: (u8, u64), three: (u8, u64)| {
        move |peer: u16, heartbeat: &mut Heartbeat| {
            let (priority, committed) = if peer == 2 { two } else { three };
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.priority = Priority::new(priority);
            heartbeat.committed = slot(committed);
        }
    };
    let (mut harness, _) = leader();
    harness.hear(&[2, 3], tell((0, 4), (0, 5)));
    assert_eq!(harness.replica.transfer_candidates(), [id(3), id(2)]);
    harness.hear(&[2, 3], tell((1, 4), (0, 5)));
    assert_eq!(harness.replica.transfer_candidates(), [id(2), id(3)]);
}

/// An observer is connected but does not vote.
#[test]
fn observer_is_not_a_transfer_target() {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let observers = vec![Member::new(id(4))];
    let epoch = paxos_core::ids::Epoch::FIRST;
    let membership = Membership::new(epoch, voters, observers, QuorumRule::Majority, 8).unwrap();
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    harness.lead(&[2]);
    harness.hear(&[4], well);
    assert_eq!(transfer(&mut harness, 4), Err(TransferError::NotAVoter(id(4))));
    assert_eq!(harness.replica.transfer_candidates(), []);
}

/// **E9** A replica campaigns immediately when it receives a Transfer with the ballot of the leader
/// that it hears from and follows. E3 does not prevent this; E2, E4, E5 and a lease grant (R6, R9)
/// do. A Transfer with any other ballot starts no campaign. Nor does one whose prefix is below the
/// receiver's committed prefix, because that leader has since resumed.
#[test]
fn e9_transfer_from_current_leader_starts_a_campaign() {
    let (mut harness, led) = follower();
    let asked = |ballot| Transfer { ballot, committed: slot(1), released: 0 };
    for other in [ballot(3, 1), ballot(5, 1)] {
        harness.receive(id(1), asked(other));
        assert_eq!(harness.role(), Role::Follower, "{other} is not the ballot that it follows");
    }
    harness.receive(id(3), asked(led));
    assert_eq!(harness.role(), Role::Follower, "the sender is not the leader");
    assert_eq!(harness.replica.counters().transfers_ignored, 2);
    harness.receive(id(1), asked(led));
    assert_eq!(harness.role(), Role::Candidate);
    let own = harness.replica.status().promised.unwrap();
    assert!(own > ballot(5, 1), "above every ballot seen");
    harness.receive(id(1), asked(led));
    assert_eq!(harness.replica.counters().campaigns, 1, "a duplicate starts no campaign");
    // The old leader has not seen the campaign yet and still reports itself as healthy.
    harness.hear(&[1], |peer, heartbeat| {
        well(peer, heartbeat);
        heartbeat.leader = Some(led);
    });
    assert_eq!(harness.role(), Role::Candidate, "that leader started the transfer");
    harness.sync();
    harness.receive(id(3), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.replica.leader(), Some(own));
    harness.receive(id(1), asked(led));
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Leader, 1));
}

/// Regression: a Transfer arrived two seconds late, after the leader had abandoned the transfer and
/// continued. Found by seed 102024 at depth `core`.
#[test]
fn e9_stale_transfer_starts_no_campaign() {
    let (mut harness, led) = follower();
    let asked = |committed| Transfer { ballot: led, committed, released: 0 };
    let before = harness.committed();
    let values = vec![value("later")];
    harness.receive(
        id(1),
        Accept { ballot: led, committed: before.next(), first: before.next(), values },
    );
    harness.sync();
    assert_eq!(harness.committed(), before.next());
    harness.receive(id(1), asked(before));
    assert_eq!(harness.role(), Role::Follower);
    harness.receive(id(1), asked(before.next()));
    assert_eq!(harness.role(), Role::Candidate);
}

/// Rules E2, E4 and E5 also apply to a transfer target.
#[test]
fn e9_disconnected_stalled_or_paused_target_does_not_campaign() {
    // Not connected to a quorum.
    let (mut harness, led) = follower();
    let asked = Transfer { ballot: led, committed: slot(1), released: 0 };
    for _ in 0..4 {
        harness.pass(HEARTBEAT);
        harness.hear(&[1], |_, heartbeat| {
            heartbeat.leader = Some(led);
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.echoes.clear();
        });
    }
    harness.pass(3 * HEARTBEAT);
    assert_eq!(harness.replica.status().connectivity, Connectivity::Partial);
    assert_eq!(harness.replica.leader(), Some(led));
    harness.receive(id(1), asked);
    assert_eq!(harness.role(), Role::Follower);

    // A disk that has stalled.
    let (mut harness, led) = follower();
    harness.receive(id(1), accept(led, 2, &["b"], 1));
    for _ in 0..25 {
        harness.pass(HEARTBEAT);
        harness.hear(&[1, 3], |peer, heartbeat| {
            well(peer, heartbeat);
            heartbeat.leader = (peer == 1).then_some(led);
        });
    }
    assert_eq!(harness.replica.leader(), Some(led));
    harness.receive(id(1), asked);
    assert_eq!(harness.role(), Role::Follower, "its own promise would not become durable");

    // The replica was paused and then receives the queued messages.
    let (mut harness, led) = follower();
    harness.now = harness.now.after(Duration::from_secs(5));
    harness.hear(&[1, 3], |peer, heartbeat| {
        well(peer, heartbeat);
        heartbeat.leader = (peer == 1).then_some(led);
    });
    harness.receive(id(1), asked);
    assert_eq!((harness.role(), harness.replica.counters().campaigns), (Role::Follower, 0));
}

/// The target's heartbeat reports its new promise before its Prepare can be sent. The old leader
/// steps down and gives it time to win instead of outbidding it.
#[test]
fn old_leader_does_not_outbid_transfer_target() {
    for by_reject in [false, true] {
        let (mut harness, own) = leader();
        transfer(&mut harness, 2).unwrap();
        let above = ballot(own.round() + 1, 2);
        if by_reject {
            harness.receive(id(3), Reject { refused: own, promised: above });
        } else {
            harness.hear(&[2], |peer, heartbeat| {
                well(peer, heartbeat);
                heartbeat.promised = Some(above);
            });
        }
        assert_eq!(
            (harness.role(), harness.replica.counters().transfers_done),
            (Role::Follower, 1)
        );
        for _ in 0..4 {
            harness.pass(HEARTBEAT);
            harness.hear(&[2, 3], well);
        }
        assert_eq!(harness.replica.counters().campaigns, 1, "only the earlier campaign");
    }
}

/// Reads are served during a transfer. Pending reads fail when leadership ends, as usual.
#[test]
fn reads_are_served_until_the_transfer_ends_leadership() {
    let (mut harness, own) = leader();
    transfer(&mut harness, 2).unwrap();
    let first = harness.replica.read(harness.now).unwrap();
    harness.drain();
    harness.receive(id(3), paxos_core::message::Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, [(first, slot(0))]);
    let late = harness.replica.read(harness.now).unwrap();
    harness.drain();
    harness.receive(id(2), Prepare { ballot: ballot(own.round() + 1, 2), from: slot(1) });
    assert_eq!(harness.reads_lost, [late]);
}

/// The target does not restart its campaign when the old leader reports that it stepped down.
#[test]
fn target_keeps_its_campaign_when_old_leader_steps_down() {
    let (mut harness, led) = follower();
    harness.receive(id(1), Transfer { ballot: led, committed: Slot::ZERO, released: 0 });
    harness.sync();
    let own = harness.replica.status().promised;
    for _ in 0..4 {
        harness.pass(HEARTBEAT);
        harness.hear(&[1, 3], well);
    }
    assert_eq!((harness.role(), harness.replica.status().promised), (Role::Candidate, own));
}

fn with_priority(own: u16, priority: u8) -> Harness {
    let config = Config { priority: Priority::new(priority), ..Config::default() };
    Harness::start(blank(own, &members(3, 8)), config)
}

/// **E10** When a replica's election timer fires, it defers once, by one more `election_jitter`, if
/// a connected and quorum-connected voter reports a higher priority or is known to have trimmed a
/// slot that this replica lacks.
#[test]
fn e10_higher_priority_replica_campaigns_first() {
    let campaigns_after = |own: u8, other: u8, connectivity: Connectivity| {
        let mut harness = with_priority(1, own);
        for step in 1..100 {
            harness.pass(HEARTBEAT / 4);
            harness.hear(&[2, 3], |peer, heartbeat| {
                heartbeat.connectivity = connectivity;
                heartbeat.priority = Priority::new(if peer == 2 { other } else { 0 });
            });
            if harness.role() == Role::Candidate {
                return step * HEARTBEAT / 4;
            }
        }
        panic!("the replica never campaigned")
    };
    let usual = campaigns_after(1, 1, Connectivity::Quorum);
    assert_eq!(campaigns_after(2, 1, Connectivity::Quorum), usual);
    let jitter = Config::default().election_jitter;
    assert_eq!(campaigns_after(0, 1, Connectivity::Quorum), usual + jitter, "the delay is limited");
    assert_eq!(
        campaigns_after(0, 1, Connectivity::Partial),
        usual,
        "a peer that cannot lead is ignored"
    );
}

/// Regression: two replicas that were waiting for snapshots won three elections in a row over three
/// up-to-date ones, and each stalled the cluster for an election timeout. Found by seed 42012128 at
/// depth `node`.
#[test]
fn e10_replica_that_needs_a_snapshot_campaigns_last() {
    let campaigns_after = |trimmed: u64, connectivity: Connectivity| {
        let mut harness = Harness::new(1, 3);
        let (first, committed, trimmed) = (slot(1), slot(90), slot(trimmed));
        let steps = (1..100).find(|_| {
            harness.pass(HEARTBEAT / 4);
            harness.hear(&[2, 3], |_, heartbeat| {
                (heartbeat.connectivity, heartbeat.committed) = (connectivity, committed);
            });
            harness.receive(id(2), Fetched { first, values: Vec::new(), committed, trimmed });
            harness.role() == Role::Candidate
        });
        steps.expect("the replica never campaigned") * HEARTBEAT / 4
    };
    let usual = campaigns_after(0, Connectivity::Quorum);
    assert_eq!(campaigns_after(1, Connectivity::Quorum), usual + Config::default().election_jitter);
    assert_eq!(
        campaigns_after(1, Connectivity::Partial),
        usual,
        "a peer that cannot lead is ignored"
    );
}

/// Runs until the leader starts a transfer, and returns the number of heartbeats and the target.
/// `tell` edits the peers' heartbeats.
fn makes_way(
    harness: &mut Harness,
    tell: impl Fn(u16, &mut Heartbeat),
) -> Option<(u32, ReplicaId)> {
    for step in 1..=400 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], &tell);
        if let Some(heir) = harness.replica.transferring() {
            return Some((step, heir));
        }
    }
    None
}

fn priorities(of_two: u8, of_three: u8) -> impl Fn(u16, &mut Heartbeat) {
    move |peer, heartbeat| {
        well(peer, heartbeat);
        heartbeat.priority = Priority::new(if peer == 2 { of_two } else { of_three });
    }
}

/// **E11** Once it has led for four election timeouts, a leader automatically transfers leadership
/// to a higher-priority voter that E8 allows. Each time it regains leadership soon after such a
/// transfer, it waits twice as long, up to a factor of 64.
#[test]
fn e11_leader_transfers_to_higher_priority_voter_with_backoff() {
    let mut harness = with_priority(1, 1);
    let own = harness.lead(&[2]);
    let four = 4 * 5;
    assert_eq!(makes_way(&mut harness, priorities(5, 7)), Some((four, id(3))), "highest priority");
    let said = (Recipients::One(id(3)), Transfer { ballot: own, committed: slot(0), released: 0 });
    assert!(transfers(&mut harness).contains(&said));
    // The target does not take over, and the delay doubles with each attempt.
    let mut last = 0;
    for doubled in [2, 4, 8] {
        let (step, heir) = makes_way_again(&mut harness, priorities(5, 7)).unwrap();
        assert_eq!(heir, id(3));
        assert!(step >= doubled * four - 5 && step > last, "{step} heartbeats");
        last = step;
    }

    let quiet = |own: u8, tell: &dyn Fn(u16, &mut Heartbeat)| {
        let mut harness = with_priority(1, own);
        harness.lead(&[2]);
        makes_way(&mut harness, tell)
    };
    assert_eq!(quiet(7, &priorities(5, 7)), None, "no peer has a higher priority");
    assert_eq!(
        quiet(1, &|peer, heartbeat| {
            priorities(5, 7)(peer, heartbeat);
            heartbeat.connectivity = Connectivity::Partial;
        }),
        None,
        "no peer can lead"
    );
}

/// Like `makes_way`, but first waits for the current transfer to be abandoned.
fn makes_way_again(
    harness: &mut Harness,
    tell: impl Fn(u16, &mut Heartbeat),
) -> Option<(u32, ReplicaId)> {
    let mut waited = 0;
    while harness.replica.transferring().is_some() {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], &tell);
        waited += 1;
    }
    makes_way(harness, tell).map(|(step, heir)| (waited + step, heir))
}

/// A replica that regains leadership quickly waits longer before the next transfer. The backoff
/// resets after a long time.
#[test]
fn e11_transfer_backoff_grows_if_leadership_returns_quickly() {
    let mut harness = with_priority(1, 1);
    let own = harness.lead(&[2]);
    let four = 4 * 5;
    assert_eq!(makes_way(&mut harness, priorities(5, 0)), Some((four, id(2))));
    let lose_and_regain = |harness: &mut Harness, own: Ballot, away: u32| {
        let above = ballot(own.round() + 1, 2);
        harness.receive(id(2), Prepare { ballot: above, from: slot(1) });
        harness.sync();
        for _ in 0..away {
            harness.pass(HEARTBEAT);
            harness.hear(&[2, 3], |peer, heartbeat| {
                well(peer, heartbeat);
                heartbeat.leader = (peer == 2).then_some(above);
            });
        }
        harness.lead(&[3])
    };
    let own = lose_and_regain(&mut harness, own, 5);
    assert_eq!(
        makes_way(&mut harness, priorities(5, 0)),
        Some((2 * four, id(2))),
        "the backoff doubles"
    );
    let own = lose_and_regain(&mut harness, own, 5);
    assert_eq!(makes_way(&mut harness, priorities(5, 0)), Some((4 * four, id(2))));
    lose_and_regain(&mut harness, own, 20 * four);
    assert_eq!(
        makes_way(&mut harness, priorities(5, 0)),
        Some((four, id(2))),
        "the backoff has reset"
    );
}

/// A Transfer with a ballot that the replica does not follow starts no campaign, but acts as a
/// Commit.
#[test]
fn a_transfer_that_is_ignored_is_still_a_watermark() {
    let (mut harness, led) = follower();
    let later = ballot(led.round() + 1, 1);
    harness.receive(id(1), accept(later, 1, &["a"], 0));
    harness.sync();
    harness.receive(id(1), Commit { ballot: led, committed: slot(0) });
    harness.receive(id(1), Transfer { ballot: later, committed: slot(1), released: 0 });
    assert_eq!((harness.role(), harness.committed()), (Role::Follower, slot(1)));
}
