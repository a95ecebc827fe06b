//! Tests of nodes in one process, most of them simulated. Those marked `tokio::test` use real
//! threads, directories and sockets.
//!
//! They need private items, or the nodes of a [`Site`]. The others are in `tests/service`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod adapters;
mod audits;
mod bootstrap;
mod calls;
mod carrier_names;
mod clients;
mod copies;
mod crashes;
mod credentials;
mod cuts;
mod direct_reads;
mod disputes;
mod evidence;
mod exports;
mod gossip;
mod groups;
mod growth;
mod handles;
mod handovers;
mod health;
mod host_changes;
mod large_states;
mod lost_voter_tests;
mod majorities;
mod missed_secret;
mod mistakes;
#[cfg(feature = "tables")]
mod needed_member_tests;
mod orders;
mod outdated_peers;
mod overload;
mod power_loss;
mod rare_writes;
mod replays;
mod returns;
mod rollouts;
mod routing;
mod shortages;
mod support;
mod surveys;
mod switches;
mod transport_changes;
mod transports;
#[cfg(feature = "tables")]
mod unreadable_build_tests;
mod upkeep;

use core::time::Duration;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

pub(crate) use self::support::groups::Counter;
use self::support::nodes::{
    Site, Words, count, has_voters, ready, say, start, start_ready, waits_because,
};
use super::{AppNode, Health, open};
use crate::app::{App, Context};
use crate::settings::{Secret, Settings};
pub(crate) use crate::sim::simulate;

/// Waits until the node's health contains `expected`.
async fn reports(node: &AppNode<Words>, expected: &str) {
    eventually(expected, async || node.health().to_string().contains(expected).then_some(())).await;
}
