//! Flow control: the rules of docs/protocol.md §8, and a slow follower under load in virtual time.

use std::time::Duration;

use bytes::Bytes;
use paxos_core::config::Config;
use paxos_core::ids::{ClientId, LogClock, ReplicaId, RequestNumber, Slot};
use paxos_core::message::{Body, Fetch, Fetched};
use paxos_core::output::{NotProposed, PeerFlow, Recipients};
use paxos_core::sim::{LinkQuality, Options, Script, Shape};
use paxos_core::value::Command;

use crate::support::harness::{Harness, accepted, blank, command, id, members, slot, value};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Takes the Accepts sent since the last call, as (recipients, first slot, number of values).
fn sent(harness: &mut Harness) -> Vec<(Recipients, u64, usize)> {
    let sent = harness.take_sent().into_iter();
    sent.filter_map(|(to, body)| {
        let Body::Accept(accept) = body else {
            return None;
        };
        Some((to, accept.first.number(), accept.values.len()))
    })
    .collect()
}

fn flow(harness: &Harness, peer: u16) -> PeerFlow {
    let flows = harness.replica.status().flows;
    *flows.iter().find(|flow| flow.peer == id(peer)).unwrap()
}

/// Starts a leader of three voters with a window of two slots and both peers connected.
fn leading(config: Config) -> (Harness, paxos_core::ballot::Ballot) {
    let mut harness = Harness::start(blank(1, &members(3, 2)), config);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(2), crate::support::harness::promise(own, 1, slot(0), Vec::new()));
    harness.sync();
    harness.take_sent();
    (harness, own)
}

/// **F1** If a new proposal would put a peer's outstanding data above twice the window in slots, or
/// above `window_bytes_max`, the proposal is not sent to that peer, and the peer is probed from
/// then on.
#[test]
fn f1_a_peer_that_does_not_keep_up_is_held_back() {
    let (mut harness, own) = leading(Config::default());
    for number in 1..=4 {
        harness.propose("a");
        assert_eq!(sent(&mut harness), [(Recipients::AllPeers, number, 1)]);
        harness.receive(id(2), accepted(own, number, number));
        harness.sync();
    }
    assert_eq!(
        (flow(&harness, 2).slots, flow(&harness, 3).slots),
        (0, 4),
        "twice the window of two"
    );
    harness.propose("b");
    assert_eq!(sent(&mut harness), [(Recipients::One(id(2)), 5, 1)]);
    assert!(flow(&harness, 3).probed && !flow(&harness, 2).probed);
    assert_eq!(harness.replica.counters().proposals_held_back, 1);

    // The byte limit applies too, but a peer with nothing in flight is sent a message of any size.
    let value = value("a").encoded_len();
    let config =
        Config { window_bytes_max: 2 * value, batch_bytes_max: value, ..Config::default() };
    let (mut harness, own) = leading(config);
    for number in 1..=2 {
        harness.propose("a");
        harness.receive(id(2), accepted(own, number, number));
        harness.sync();
    }
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).bytes), (2, 2 * value));
    harness.take_sent();
    harness.propose("a");
    assert_eq!(sent(&mut harness), [(Recipients::One(id(2)), 3, 1)]);
    assert_eq!(flow(&harness, 3).bytes, 2 * value);
}

/// The limits on batch size and in-flight bytes are exact.
#[test]
fn batch_and_window_byte_limits_are_exact() {
    let propose = |harness: &mut Harness, commands: &[&str]| {
        let commands = commands.iter().map(|text| command(text)).collect();
        let proposed = harness.replica.propose(commands, LogClock::default(), harness.now);
        harness.drain();
        harness.sync();
        proposed.map(|proposed| proposed.slot).map_err(|refused| refused.reason)
    };
    let bytes = value("a").encoded_len();
    for (window_bytes_max, second) in
        [(2 * bytes, Ok(slot(2))), (2 * bytes - 1, Err(NotProposed::Busy))]
    {
        let config = Config { window_bytes_max, batch_bytes_max: bytes, ..Config::default() };
        let (mut harness, _) = leading(config);
        let too_large = NotProposed::TooLarge { bytes: bytes + 1, bytes_max: bytes };
        assert_eq!(propose(&mut harness, &["ab"]), Err(too_large));
        assert_eq!(propose(&mut harness, &[]), Err(NotProposed::Empty));
        assert_eq!(propose(&mut harness, &["a"]), Ok(slot(1)));
        assert_eq!(propose(&mut harness, &["b"]), second);
    }
}

/// **F2** A peer that has been silent for an election timeout is probed as soon as anything is
/// outstanding for it.
#[test]
fn f2_a_silent_peer_is_sent_one_message() {
    let (mut harness, own) = leading(Config::default());
    for _ in 0..8 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2], |_, _| {});
    }
    harness.take_sent();
    harness.propose("a");
    assert_eq!(sent(&mut harness), [(Recipients::AllPeers, 1, 1)]);
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (1, false));
    harness.propose("b");
    assert_eq!(sent(&mut harness), [(Recipients::One(id(2)), 2, 1)]);
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (1, true));
    harness.receive(id(2), accepted(own, 1, 2));
    assert_eq!((flow(&harness, 2).slots, flow(&harness, 3).slots), (0, 1), "counted per peer");
}

/// **F3** A probed peer is sent a new proposal only when nothing is outstanding for it. Probing
/// ends when an Accepted from the peer leaves nothing outstanding, or when the peer fetches the
/// rest of the leader's prefix: the proposals in flight then follow what it requested.
#[test]
fn f3_probing_ends_once_the_peer_accepts() {
    let (mut harness, own) = leading(Config::default());
    let settle = |harness: &mut Harness, number| {
        harness.receive(id(2), accepted(own, number, number));
        harness.sync();
        sent(harness)
    };
    for number in 1..=5 {
        harness.propose("a");
        settle(&mut harness, number);
    }
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (4, true));
    // A partial acknowledgement does not end probing.
    harness.receive(id(3), accepted(own, 1, 3));
    harness.propose("b");
    assert_eq!(settle(&mut harness, 6), [(Recipients::One(id(2)), 6, 1)]);
    // The peer fetched the rest but may have fallen behind again, so it is sent a single probe.
    harness.hear(&[2], |_, _| {});
    harness.hear(&[3], |_, heartbeat| heartbeat.committed = slot(5));
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (0, true));
    harness.propose("c");
    assert_eq!(settle(&mut harness, 7), [(Recipients::AllPeers, 7, 1)]);
    harness.propose("d");
    assert_eq!(settle(&mut harness, 8), [(Recipients::One(id(2)), 8, 1)]);
    // The reply to the probe ends probing, even though some slots were skipped.
    harness.receive(id(3), accepted(own, 7, 7));
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (0, false));
    for number in 9..=10 {
        harness.propose("e");
        assert_eq!(settle(&mut harness, number), [(Recipients::AllPeers, number, 1)]);
    }
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (2, false));
    for number in 11..=13 {
        harness.propose("f");
        settle(&mut harness, number);
    }
    harness.propose("g");
    assert_eq!(sent(&mut harness), [(Recipients::One(id(2)), 14, 1)]);
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (4, true));
    // Fetching part of the committed prefix does not end probing. Fetching the rest does, and the
    // in-flight values are then sent.
    harness.receive(id(3), Fetch { from: slot(11), through: slot(12) });
    assert_eq!((sent(&mut harness), flow(&harness, 3).probed), (Vec::new(), true));
    harness.receive(id(3), Fetch { from: slot(11), through: slot(13) });
    assert_eq!(sent(&mut harness), [(Recipients::One(id(3)), 14, 1)]);
    assert_eq!((flow(&harness, 3).slots, flow(&harness, 3).probed), (3, false));
    assert_eq!(harness.replica.status().flows.len(), 2);
    // Stepping down clears the flow state.
    harness.receive(
        id(2),
        crate::support::harness::accept(crate::support::harness::ballot(99, 2), 15, &["x"], 13),
    );
    assert_eq!(harness.replica.status().flows, []);
    // After re-election, only what the new leadership sends is counted.
    harness.sync();
    harness.lead(&[2]);
    assert_eq!(
        (flow(&harness, 2).slots, flow(&harness, 3).slots),
        (2, 2),
        "slots 14 and 15 were adopted"
    );
}

/// **F4** A voter that has not answered a retransmitted page is sent a single value the next time.
#[test]
fn f4_an_unanswered_page_shrinks_to_a_value() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for text in ["a", "b", "c"] {
        harness.propose(text);
    }
    harness.sync();
    let repeated = |harness: &mut Harness| {
        harness.take_sent();
        harness.pass(HEARTBEAT);
        harness.hear(&[2], |_, _| {});
        let sent = sent(harness).into_iter();
        sent.filter(|(to, ..)| *to == Recipients::One(id(2))).map(|(_, at, n)| (at, n)).collect()
    };
    let pages: Vec<Vec<(u64, usize)>> = (0..4).map(|_| repeated(&mut harness)).collect();
    let first = pages.iter().position(|page| !page.is_empty()).unwrap();
    assert_eq!(pages[first], [(1, 3)], "a whole page at first");
    assert_eq!(pages[first + 1], [(1, 1)], "then a single value");
    // A reply triggers the next page immediately.
    harness.take_sent();
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(sent(&mut harness), [(Recipients::One(id(2)), 2, 2)]);
}

// --- a slow follower

const CLIENT: ClientId = ClientId::new(3);
const SLOW: u16 = 3;
const PAYLOAD: usize = 500;
const WINDOW: u32 = 8;

/// A cluster whose leader is kept saturated with commands.
struct Load {
    script: Script,
    requests: u64,
    /// Peak number of messages queued for the slow follower. `bytes` is its peak of in-flight
    /// bytes.
    backlog: u64,
    bytes: usize,
}

impl Load {
    fn new() -> Self {
        let options = Options {
            window: WINDOW,
            config: Config {
                window_bytes_max: 64 << 10,
                batch_bytes_max: 4 << 10,
                page_bytes_max: 16 << 10,
                ..Config::default()
            },
            disk_delay_max: Duration::from_micros(100),
            apply_delay_max: Duration::from_micros(100),
            ..Options::new(1, 3)
        };
        let mut script = Script::with(options);
        script.elect(1);
        // All links have the same delay, so it does not matter which follower completes the quorum.
        let way = Duration::from_millis(5);
        let weather = LinkQuality { delay_min: way, delay_max: way, ..LinkQuality::CALM };
        script.cluster().network().set_quality(weather);
        Self { script, requests: 0, backlog: 0, bytes: 0 }
    }

    fn committed(&mut self, number: u16) -> Slot {
        self.script.status(number).committed
    }

    /// Runs at full load for `duration` and returns the number of slots committed.
    fn run(&mut self, duration: Duration) -> u64 {
        let before = self.committed(1);
        let end = self.script.cluster().now().after(duration);
        while self.script.cluster().now() < end {
            self.fill();
            self.script.run_for(Duration::from_millis(1));
            let now = self.script.cluster().now();
            let network = self.script.cluster().network();
            self.backlog = self.backlog.max(network.backlog(id(1), id(SLOW), now));
            let flows = self.script.status(1).flows;
            let slow = flows.iter().find(|flow| flow.peer == id(SLOW)).unwrap();
            self.bytes = self.bytes.max(slow.bytes);
        }
        self.committed(1).distance_from(before)
    }

    fn fill(&mut self) {
        while self.offer() {}
    }

    /// Proposes one command and returns whether the leader accepted it.
    fn offer(&mut self) -> bool {
        self.requests += 1;
        let request = RequestNumber::new(self.requests);
        let command = Command::apply(CLIENT, request, Bytes::from(vec![7; PAYLOAD]));
        matches!(self.script.cluster().propose(id(1), &[command]), Some(Ok(_)))
    }

    /// Limits the links to the slow follower to one value per `pace`.
    fn slow(&mut self, pace: Option<Duration>) {
        for from in [1, 2] {
            let network = self.script.cluster().network();
            network.set_time_per_value(ReplicaId::new(from), id(SLOW), pace);
        }
    }
}

fn median(mut windows: Vec<u64>) -> u64 {
    windows.sort_unstable();
    windows[windows.len() / 2]
}

#[test]
#[ignore = "slow"]
fn slow_follower_does_not_slow_the_cluster_and_catches_up_under_load() {
    let mut load = Load::new();
    let window = Duration::from_millis(500);
    let (mut fast, mut slow) = (Vec::new(), Vec::new());
    load.run(window);
    for _ in 0..5 {
        fast.push(load.run(window));
        // Limit the follower to a hundredth of the commit rate.
        let rate = u32::try_from(fast[fast.len() - 1]).unwrap();
        load.slow(Some(window * 100 / rate));
        slow.push(load.run(window));
        load.slow(None);
        // The follower catches up while the load continues.
        load.run(window);
        let lag = load.committed(1).distance_from(load.committed(SLOW));
        assert!(lag <= u64::from(4 * WINDOW), "it lags by {lag} slots");
    }
    let (fast, slow) = (median(fast), median(slow));
    assert!(fast > 200, "too little load: {fast} slots in {window:?}");
    assert!(slow * 100 >= fast * 85, "{slow} slots instead of {fast}");
    // The backlog is limited to twice the window, plus a few single-value retransmissions.
    let most = u64::from(2 * WINDOW) + 4;
    assert!((4..=most).contains(&load.backlog), "{} messages wait", load.backlog);
    assert!((1..=64 << 10).contains(&load.bytes), "{} bytes wait", load.bytes);
    assert!(load.script.cluster().check().chosen_prefix() > Slot::new(10 * fast));
    load.script.run_timeouts(4);
    load.script.expect_applied(&[1, 2, 3], 4);
    assert!(load.script.status(1).flows.iter().all(|flow| flow.slots == 0), "flows must drain");
}

#[test]
fn a_slow_follower_that_is_needed_is_not_held_back() {
    let mut load = Load::new();
    load.script.shape(&Shape::Isolate(id(2)));
    load.slow(Some(Duration::from_millis(5)));
    // The link carries one value every 5 ms.
    let slots = load.run(Duration::from_secs(2));
    assert!(slots >= 300, "{slots} slots");
    let held = load.script.status(1).flows;
    assert!(held.iter().any(|flow| flow.peer == id(SLOW) && !flow.probed), "{held:?}");
}

/// Invariant L10. The links to both followers carry 100 values per second. Excess load is rejected,
/// and neither queues on the links nor fills them with retransmissions.
#[test]
fn l10_goodput_holds_at_three_times_link_capacity() {
    let (pace, seconds) = (Duration::from_millis(10), 10);
    let carried = 100 * seconds;
    let mut load = Load::new();
    for follower in [2, 3] {
        load.script.cluster().network().set_time_per_value(id(1), id(follower), Some(pace));
    }
    for _ in 0..3 * carried {
        load.offer();
        load.script.run_for(pace / 3);
    }
    let goodput = load.committed(1).number();
    assert!((carried * 8 / 10..=carried).contains(&goodput), "{goodput} of {carried}");
    load.script.run_timeouts(1);
    load.script.expect_applied(&[1, 2, 3], 1);
}

/// A lagging replica fetches no faster than its disk writes, and resumes as soon as the disk
/// catches up.
#[test]
fn fetching_pauses_for_the_disk_and_resumes_without_a_timer() {
    let mut harness = Harness::new(1, 3);
    harness.pass(HEARTBEAT);
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(2000));
    let asked = |harness: &mut Harness| {
        let sent = harness.take_sent().into_iter();
        let fetches = sent
            .filter_map(|(_, body)| if let Body::Fetch(f) = body { Some(f.from) } else { None });
        fetches.collect::<Vec<_>>()
    };
    let mut first = slot(1);
    while asked(&mut harness) == [first] {
        let (values, committed, trimmed) = (vec![value("a")], slot(2000), Slot::ZERO);
        harness.receive(id(2), Fetched { first, values, committed, trimmed });
        first = first.next();
    }
    assert_eq!(harness.pending.len(), 6, "pending writes are at the limit");
    for expected in [vec![], vec![first]] {
        let write = harness.pending.remove(0);
        harness.replica.handle_durable(write.into_durable(), harness.now);
        harness.drain();
        assert_eq!(asked(&mut harness), expected);
    }
}
