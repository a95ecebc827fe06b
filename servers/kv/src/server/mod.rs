//! Serves Redis clients from any [`backend::Backend`], so that tests can run it over a plain map.

pub mod backend;
pub mod command;
mod conflicts;
mod gateway;
mod group;
pub mod handler;
mod transaction;
mod watch;
mod workspace;
