//! Tasks and timers that run on the leader.

mod tasks;
mod timers;
