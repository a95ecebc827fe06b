//! Opens the directories of an `App` and of hosts of release 0.1.2, and of state machines of 0.1.9.
//!
//! The fixtures were written with these types, so do not change what they store.
#![cfg(test)]

mod bank;
mod hosts;
mod lines;
mod released_data;
mod settings;
mod site;
