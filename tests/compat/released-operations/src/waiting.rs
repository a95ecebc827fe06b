//! Waits for the results of a cluster.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use tokio::time::sleep;

pub const PATIENCE: Duration = Duration::from_secs(120);

/// Retries an idempotent call until it succeeds.
pub async fn retry<T, E: Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

pub async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    retry(async || holds().then_some(()).ok_or(what)).await;
}
