//! Tasks and timers that run on the leader.

mod handovers;
mod tasks;
mod timers;
