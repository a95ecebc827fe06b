use super::*;

/// The true time when a test begins, in milliseconds.
const TODAY: u64 = 1_800_000_000_000;
const DECADE: u64 = 315_360_000_000;
const HOUR: u64 = 3_600_000;

fn at(millis: u64) -> Time {
    Time::ZERO.after(Duration::from_millis(millis))
}

fn clock(millis: u64) -> LogClock {
    LogClock::from_millis(millis)
}

/// Samples a wall clock `elapsed` milliseconds after it showed `start`.
fn wall(start: u64, elapsed: u64) -> Sample {
    Sample { clock: clock(start + elapsed), at: at(elapsed) }
}

fn propose(time: &mut LogTime, wall: Sample) -> u64 {
    let stamp = time.stamp(wall, |_| true);
    time.proposed(stamp);
    stamp.clock.millis()
}

/// Returns a node whose last stamp is `TODAY`, and whose peers 2, 3, ... have these wall clocks.
fn among(walls: &[u64]) -> LogTime {
    let mut time = LogTime::new(clock(TODAY), at(0));
    for (peer, start) in (2..).zip(walls) {
        let reading = LogTime::new(clock(TODAY), at(0)).reading(wall(*start, 0), false);
        time.on_reading(ReplicaId::new(peer), reading, false, at(0));
    }
    time
}

#[test]
fn log_time_is_the_wall_clock_while_clocks_agree() {
    let mut time = among(&[TODAY - 900, TODAY + 900]);
    for elapsed in [1, 2, 1000, HOUR] {
        assert_eq!(propose(&mut time, wall(TODAY, elapsed)), TODAY + elapsed);
    }
    assert_eq!(time.status(wall(TODAY, HOUR), |_| true), ClockStatus::default());
}

#[test]
fn log_time_keeps_running_after_the_wall_clock_steps_back() {
    let mut time = among(&[]);
    assert_eq!(propose(&mut time, wall(TODAY + DECADE, 0)), TODAY + DECADE);
    assert_eq!(propose(&mut time, wall(TODAY, HOUR)), TODAY + DECADE + HOUR - 3600);
    let alarm = time.status(wall(TODAY, HOUR), |_| true).alarm().unwrap_or_default();
    assert!(alarm.starts_with("log time is 3649 days ahead"), "{alarm}");
}

#[test]
fn batches_less_than_a_millisecond_apart_still_advance_log_time() {
    let mut time = LogTime::new(clock(TODAY + DECADE), at(0));
    let stamps = (1..=10_000).map(|batch| {
        let at = Time::ZERO.after(Duration::from_micros(100 * batch));
        let stamp = propose(&mut time, Sample { clock: clock(TODAY), at });
        time.observe(clock(stamp), at);
        stamp
    });
    assert_eq!(stamps.max(), Some(TODAY + DECADE + 999));
}

#[test]
fn a_small_offset_shrinks_to_nothing() {
    let mut time = LogTime::new(clock(TODAY + 3000), at(0));
    assert_eq!(propose(&mut time, wall(TODAY, HOUR)), TODAY + HOUR);
}

#[test]
fn a_leader_ahead_of_the_voters_stamps_their_time() {
    let ahead = TODAY + DECADE;
    for peers in [&[TODAY][..], &[TODAY, TODAY], &[ahead, TODAY, TODAY, TODAY]] {
        let mut time = among(peers);
        assert_eq!(propose(&mut time, wall(ahead, 500)), TODAY + 500, "{peers:?}");
        assert_eq!(time.status(wall(ahead, 500), |_| true).skew_millis, DECADE.cast_signed());
    }
}

#[test]
fn leaders_whose_clocks_differ_by_seconds_stamp_the_same_time() {
    let mut walls = [TODAY - 3000, TODAY, TODAY + 3000];
    for _ in 0..walls.len() {
        let mut time = among(&walls[1..]);
        assert_eq!(propose(&mut time, wall(walls[0], HOUR)), TODAY + HOUR, "{walls:?}");
        walls.rotate_left(1);
    }
}

#[test]
fn a_jump_is_taken_when_the_leader_and_most_voters_made_it() {
    let ahead = TODAY + DECADE;
    assert_eq!(propose(&mut among(&[ahead, TODAY]), wall(ahead, 0)), ahead);
    assert_eq!(propose(&mut among(&[ahead, ahead]), wall(TODAY, 7)), TODAY + 7);
    let observers_disagree = among(&[TODAY, TODAY]).stamp(wall(ahead, 0), |_| false);
    assert_eq!(observers_disagree.clock, clock(ahead));
}

#[test]
fn a_restarted_node_learns_how_long_the_log_has_been_idle() {
    let last = clock(TODAY + DECADE);
    let survivor = LogTime::new(last, at(0)).reading(wall(TODAY, HOUR), false);
    let mut restarted = LogTime::new(clock(TODAY), at(HOUR));
    restarted.on_reading(ReplicaId::new(2), survivor, false, at(HOUR));

    let before_catching_up = restarted.stamp(wall(TODAY, HOUR), |_| true);
    assert_eq!(before_catching_up.clock, clock(TODAY + HOUR));
    restarted.observe(last, at(HOUR));
    assert_eq!(propose(&mut restarted, wall(TODAY, HOUR)), TODAY + DECADE + HOUR - 3600);
}

/// Node 1 restarts first. Its peers restart before it hears from a leader, and each then sends a
/// reading that does not include the idle time yet.
#[test]
fn learned_idle_time_survives_the_restart_of_the_peers_that_reported_it() {
    let last = clock(TODAY + DECADE);
    let survivor = LogTime::new(last, at(0)).reading(wall(TODAY, HOUR), false);
    let mut time = LogTime::new(last, at(HOUR));
    let restarted = time.reading(wall(TODAY, HOUR), false);
    for reading in [survivor, restarted] {
        for peer in [2, 3] {
            time.on_reading(ReplicaId::new(peer), reading, false, at(HOUR));
        }
    }
    assert_eq!(propose(&mut time, wall(TODAY, HOUR)), TODAY + DECADE + HOUR - 3600);
}

#[test]
fn a_restarted_leader_does_not_erase_the_idle_time_that_its_followers_know() {
    let last = clock(TODAY + DECADE);
    let mut follower = LogTime::new(last, at(0));
    let reading = LogTime::new(last, at(HOUR)).reading(wall(TODAY, HOUR), true);
    follower.on_reading(ReplicaId::new(2), reading, true, at(HOUR));
    assert_eq!(propose(&mut follower, wall(TODAY, HOUR)), TODAY + DECADE + HOUR - 3600);
}

#[test]
fn a_follower_takes_log_time_from_its_leader_and_not_from_a_fast_peer() {
    let leader = ReplicaId::new(2);
    let fast = ReplicaId::new(3);
    let highest = clock(TODAY + DECADE);
    let reading = |idle, leads| Reading {
        wall: clock(TODAY),
        log: clock(TODAY + DECADE + idle),
        highest,
        leads,
    };

    let mut time = LogTime::new(highest, at(0));
    time.on_reading(leader, reading(HOUR, true), true, at(0));
    time.on_reading(fast, reading(9 * HOUR, false), false, at(0));
    // The leader has restarted, and this node has not noticed yet.
    time.on_reading(leader, reading(0, false), true, at(0));
    assert_eq!(propose(&mut time, wall(TODAY, 0)), TODAY + DECADE + HOUR);
}

#[test]
fn extreme_readings_saturate() {
    let mut time = among(&[u64::MAX, u64::MAX]);
    time.observe(clock(u64::MAX), at(0));
    assert_eq!(propose(&mut time, wall(0, HOUR)), u64::MAX);
    assert_eq!(time.status(wall(0, HOUR), |_| true).skew_millis, -i64::MAX);
}
