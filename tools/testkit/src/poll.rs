//! Waits for a condition, with a time limit.

use std::thread;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

/// The usual time limit. Generous, because other tests may be loading the machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the pause before the next attempt. It grows, because an attempt may start a process.
fn pause(waited: Duration) -> Duration {
    (waited / 20).clamp(Duration::from_millis(10), Duration::from_millis(100))
}

/// Repeats `attempt` until it succeeds. Returns its last error once `limit` has passed.
pub fn retry_within<T, E>(
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    loop {
        let result = attempt();
        if result.is_ok() || start.elapsed() >= limit {
            return result;
        }
        thread::sleep(pause(start.elapsed()));
    }
}

/// Repeats `attempt` until it returns a value. Panics after [`PATIENCE`].
#[track_caller]
pub fn wait_for<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    wait_for_within(PATIENCE, what, attempt)
}

/// Like [`wait_for`], with another time limit.
#[track_caller]
pub fn wait_for_within<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Option<T>,
) -> T {
    let Ok(value) = retry_within(limit, || attempt().ok_or(())) else {
        panic!("timed out waiting for {what}");
    };
    value
}

/// Like [`wait_for`], for async code. The limit also ends an attempt that hangs.
pub async fn eventually<T>(what: &str, attempt: impl AsyncFnMut() -> Option<T>) -> T {
    eventually_within(PATIENCE, what, attempt).await
}

/// Like [`eventually`], with another time limit.
pub async fn eventually_within<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Option<T>,
) -> T {
    let start = tokio::time::Instant::now();
    let attempts = async {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            sleep(pause(start.elapsed())).await;
        }
    };

    timeout(limit, attempts).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Checks a cheap condition every 2 ms, so that it also sees brief states. Panics after `limit`.
pub async fn until_within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let start = tokio::time::Instant::now();
    while !holds() {
        assert!(start.elapsed() < limit, "timed out waiting for {what}");
        sleep(Duration::from_millis(2)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_until_the_first_success() {
        let mut results = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(wait_for("a value", || results.next()?), 3);
    }

    #[test]
    #[should_panic(expected = "timed out waiting for a leader")]
    fn timeout_names_the_condition() {
        wait_for_within(Duration::from_millis(20), "a leader", || None::<()>);
    }
}
