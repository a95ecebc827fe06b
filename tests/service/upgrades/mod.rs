//! Clusters that run several releases of an application.

mod commands;
// The runbook's commands need GNU tools.
#[cfg(target_os = "linux")]
mod runbook;
mod snapshots;
