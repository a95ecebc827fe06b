//! Clusters that run several releases of an application.

mod commands;
mod snapshots;
