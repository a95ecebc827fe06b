//! The system's clock on a machine that sleeps.

use paxos_env::platform::sleep::Meter;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Returns the sleep in readings of the form `[before, continuous, after]`, in seconds.
fn measure(readings: &[[u32; 3]]) -> Duration {
    let start = time::now();
    let mut meter = Meter::default();
    readings.iter().fold(Duration::ZERO, |_, reading| {
        let [before, continuous, after] = reading.map(|seconds| SECOND * seconds);
        meter.observe(start + before, continuous, start + after)
    })
}

#[test]
fn sleeps_add_up_even_after_the_continuous_clock_has_run_slow() {
    assert_eq!(measure(&[[0, 50, 0], [1, 54, 1], [2, 59, 2], [3, 60, 3]]), 7 * SECOND);
    assert_eq!(measure(&[[0, 0, 0], [9000, 8995, 9000], [9001, 8999, 9001]]), 3 * SECOND);
}

#[test]
fn preemption_between_the_two_clocks_is_no_sleep() {
    assert_eq!(measure(&[[0, 0, 5], [6, 6, 6], [7, 12, 12], [13, 13, 13]]), Duration::ZERO);
}

#[test]
fn time_includes_only_the_sleep_since_the_clocks_start() {
    let clock = SystemClock::start_after(Some(HOUR));
    let expiry = Time::ZERO.after(HOUR);

    assert!(clock.now_after(Some(HOUR)) < expiry);
    assert!(clock.now_after(Some(2 * HOUR)) >= expiry);
}

#[test]
fn alarm_does_not_wait_again_for_the_time_slept() {
    let clock = SystemClock::start_after(Some(Duration::ZERO));
    let deadline = Time::ZERO.after(HOUR + SECOND);
    let rings_at = |slept| clock.instant_after(deadline, Some(slept)).into_std();

    assert_eq!(rings_at(Duration::ZERO), clock.origin + HOUR + SECOND);
    assert_eq!(rings_at(HOUR), clock.origin + SECOND);
    assert!(rings_at(2 * HOUR) <= time::now());
    assert!(rings_at(Duration::MAX) <= time::now());
}

#[cfg(target_os = "linux")]
#[test]
fn linux_clock_runs_at_least_as_fast_as_the_monotonic_one() {
    let clock = SystemClock::start_after(sleep::uncounted());
    let first = clock.now();
    let began = time::now();
    assert!(sleep::now_with_sleep().is_some() && sleep::uncounted().is_some());
    let awake = time::since(began);
    assert!(clock.now().since(first) >= awake);
}
