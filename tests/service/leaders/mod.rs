//! Tasks that run on the leader.

mod handovers;
mod tasks;
