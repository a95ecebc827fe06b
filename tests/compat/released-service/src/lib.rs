//! Opens the data of release 0.1.2: the directories of an `App` and of hosts.
//!
//! The fixtures were written with these types, so do not change what they store.
#![cfg(test)]

mod bank;
mod hosts;
mod released_data;
mod settings;
mod site;
