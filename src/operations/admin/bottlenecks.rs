//! Names what is slow, with its figure: a round trip, a disk, the application, the rate of commands or a transfer.

use core::time::Duration;

use paxos_core::ids::Slot;

use crate::base::floor::slots_between;
use crate::base::problem::Problem;
use crate::runtime::status::{Published, Slowness};

/// The problems that a host's main group reports for all of its groups.
#[cfg(feature = "service")]
pub(crate) const HOST_WIDE: [&str; 4] =
    ["slow_network", "slow_disk", "link_refused", "outdated_peer"];

/// With so many committed slots left to apply, the state machine is what limits the rate.
const APPLY_BACKLOG_SLOTS: u64 = 4;

pub(super) fn problems(published: &Published, applied: Slot) -> impl Iterator<Item = Problem> {
    let progress = &published.progress;
    let refusal = progress.refusal.as_ref().map(|cause| {
        let remedy = "check the secret or certificates, and the cluster's name, on both nodes";
        Problem::warning("link_refused", cause, remedy)
    });

    let slowness = &progress.slowness;
    let application =
        progress.command_cost.map(slow_commands).or(progress.query_cost.map(slow_queries));
    let overload = overload(published, applied);
    let found = [refusal, slow_network(slowness), slow_disk(slowness), application, overload];
    found.into_iter().flatten()
}

fn slow_network(slowness: &Slowness) -> Option<Problem> {
    let (round_trip, peer) = slowness.round_trip?;
    let effect = if slowness.link_timeout > slowness.election_timeout {
        format!("so it is waited for up to {}", time(slowness.link_timeout))
    } else {
        effect(slowness)
    };
    let cause = format!("a round trip to {peer} takes about {}, {effect}", time(round_trip));
    let remedy = if slowness.is_timeout_fixed {
        "unset `election_timeout`, so that it follows the round trip, or raise it"
    } else {
        "check the network and that peer's load, or set `preset = \"wan\"` if the distance is intended"
    };
    Some(Problem::warning("slow_network", cause, remedy))
}

fn slow_disk(slowness: &Slowness) -> Option<Problem> {
    let write = slowness.write?;
    let cause = format!(
        "the disk is slow: an fsync of the log takes {}, {}",
        time(write),
        effect(slowness)
    );
    Some(Problem::warning("slow_disk", cause, "check the disk and its load, or use a faster one"))
}

fn slow_commands(cost: Duration) -> Problem {
    let per_second = 1.0 / cost.as_secs_f64();
    let decimals = if per_second < 10.0 { 2 } else { 0 };
    let cause = format!(
        "the application is the bottleneck: a command takes {cost:.1?} to apply, which allows \
         {per_second:.decimals$} a second"
    );
    let remedy = "make `apply` cheaper, send fewer commands, or spread them over several groups";
    Problem::warning("slow_application", cause, remedy)
}

fn slow_queries(cost: Duration) -> Problem {
    let cause = format!(
        "the application is the bottleneck: a query takes {cost:.1?}, and this node's commands and \
         other reads wait for it"
    );
    let remedy = "make the queries cheaper, or send fewer of them";
    Problem::warning("slow_application", cause, remedy)
}

fn effect(slowness: &Slowness) -> String {
    let timeout = time(slowness.election_timeout);
    if slowness.is_timeout_fixed {
        format!("but `election_timeout` is set to {timeout}")
    } else {
        format!("so the election timeout is now {timeout}")
    }
}

fn overload(published: &Published, applied: Slot) -> Option<Problem> {
    let overload = published.progress.overload?;
    let rate = bytes(overload.bytes_per_second);
    let has_backlog = published.status.committed.distance_from(applied) >= APPLY_BACKLOG_SLOTS;
    let limit = if overload.is_work || has_backlog || published.progress.command_cost.is_some() {
        "the state machine applies"
    } else if published.progress.slowness.write.is_some() {
        "the disks store"
    } else {
        "the links to the other voters, or their disks, take"
    };

    let cause =
        format!("{limit} {rate} of this node's commands a second, and the excess is refused");
    Some(Problem::warning("overloaded", cause, "send less, or add capacity there"))
}

/// Describes how far a replica has come in catching up. A slot's number is no count after a restore.
pub(super) fn catch_up_progress(published: &Published, applied: Slot) -> String {
    if let Some(receiving) = &published.snapshots.receiving {
        let held = bytes(receiving.held_bytes);
        let total = bytes(receiving.bytes);
        return format!("it has received {held} of {total} of a snapshot from {}", receiving.from);
    }

    let reached = if applied == Slot::ZERO { "nothing".to_owned() } else { applied.to_string() };
    match slots_between(applied, published.progress.known_committed) {
        Some(left) => format!("it has applied {reached}, with {left} slots left"),
        None => format!("it has applied {reached}, and is copying the state"),
    }
}

/// Rounds a time to the precision of its measurement.
fn time(duration: Duration) -> String {
    match duration.as_millis() {
        millis @ ..995 => format!("{} ms", (millis + 5) / 10 * 10),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

fn bytes(count: u64) -> String {
    match count {
        ..10_000 => format!("{count} bytes"),
        10_000..1_000_000 => format!("{} kB", count / 1000),
        _ => format!("{}.{} MB", count / 1_000_000, count / 100_000 % 10),
    }
}
