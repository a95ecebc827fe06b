//! Clusters that run several releases of an application.

mod commands;
mod replays;
// The runbook's commands need GNU tools.
#[cfg(target_os = "linux")]
mod runbook;
mod snapshots;
