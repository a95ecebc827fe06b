//! Tests of the example `chaos`: that its judge rejects what it must, that its faults do what they
//! say, and that it leaves nothing behind.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(
    dead_code,
    reason = "the example's modules are included whole, and each test uses a part of them"
)]

#[path = "../programs/examples.rs"]
mod examples;

#[path = "../../tools/chaos/ability.rs"]
mod ability;
#[path = "../../tools/chaos/cluster.rs"]
mod cluster;
#[path = "../../tools/chaos/episode.rs"]
mod episode;
#[path = "../../tools/chaos/fault.rs"]
mod fault;
#[path = "../../tools/chaos/guard.rs"]
mod guard;
#[path = "../../tools/chaos/history.rs"]
mod history;
#[path = "../../tools/chaos/judge.rs"]
mod judge;
#[path = "../../tools/chaos/layout.rs"]
mod layout;
#[path = "../../tools/chaos/preset.rs"]
mod preset;
#[path = "../../tools/chaos/proxy.rs"]
mod proxy;
#[path = "../../tools/chaos/resp.rs"]
mod resp;
#[path = "../../tools/chaos/rng.rs"]
mod rng;
#[path = "../../tools/chaos/shape.rs"]
mod shape;
#[path = "../../tools/chaos/space.rs"]
mod space;

mod faults;
mod leftovers;
mod program;
mod routes;
mod teeth;
