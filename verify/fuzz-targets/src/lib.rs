//! The list of fuzz targets. The fuzzer and `tests/corpora` run the same functions.
//!
//! A target is deterministic and fails only by panicking. Targets for private decoders live in the
//! hidden `fuzzing` module of their crate.

mod core_codec;
mod kafka;
mod log_recovery;
mod resp;

use paxos::fuzzing::{cbor, client_frame, host_frame, snapshot_frame};
use paxos::quic::fuzzing as quic_wire;
use paxos::service::fuzzing as control_message;

/// A target, which takes arbitrary bytes.
pub type Target = fn(&[u8]);

/// Every target with its name, which is also that of its corpus.
pub const ALL: [(&str, Target); 11] = [
    ("cbor", cbor::run),
    ("client_frame", client_frame::run),
    ("control_message", control_message::run),
    ("core_codec", core_codec::run),
    ("host_frame", host_frame::run),
    ("kafka", kafka::run),
    ("log_recovery", log_recovery::run),
    ("quic_wire", quic_wire::run),
    ("resp", resp::run),
    ("snapshot_frame", snapshot_frame::run),
    ("tcp_wire", quic_wire::tcp::run),
];

/// Returns the target called `name`.
pub fn named(name: &str) -> Option<Target> {
    ALL.into_iter().find(|(other, _)| *other == name).map(|(_, target)| target)
}

/// Runs a target on `data`. Panics if the target fails or does not exist.
pub fn run(name: &str, data: &[u8]) {
    let target = named(name).unwrap_or_else(|| panic!("unknown fuzz target {name}"));
    target(data);
}
