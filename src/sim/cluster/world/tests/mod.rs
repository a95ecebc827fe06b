#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod broken_links;
mod distances;
mod fixtures;
mod full_links;
mod health;
mod lookups;
mod network;
mod nodes;
mod processes;
mod reach;
mod restarts;
mod slowness;

use core::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
