//! Draws the settings of the nodes of one seed.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;
use paxos_core::session::Bounds;
use paxos_core::sim::Rng;

use crate::types::options::NodeOptions;

/// The time that a node takes to apply a batch, beside what its state machine spends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Costs {
    pub(super) per_batch: Duration,
    pub(super) per_command: Duration,
}

impl Costs {
    pub(super) fn of_batch(self, commands: usize) -> Duration {
        self.per_batch + self.per_command * commands as u32
    }

    /// Draws costs up to these. Either may be zero, or far smaller.
    pub(super) fn draw_up_to(self, rng: &mut Rng) -> Self {
        let mut draw = |most| rng.duration(Duration::ZERO, most) * *rng.pick(&[0, 1, 10, 10]) / 10;
        Self { per_batch: draw(self.per_batch), per_command: draw(self.per_command) }
    }
}

/// How the nodes of one seed run, beside their options.
#[derive(Clone, Debug, Default)]
pub(super) struct Deployment {
    /// Whether each node is the main group of a host, as under `open`.
    pub(super) is_main: bool,
    pub(super) queue_delay_max: Option<Duration>,
    /// A node that is not listed has none.
    pub(super) costs: BTreeMap<ReplicaId, Costs>,
}

impl Deployment {
    pub(super) fn draw(rng: &mut Rng, replicas: u16, election_timeout: Duration) -> Self {
        let most = Costs { per_batch: election_timeout / 4, per_command: election_timeout / 16 };
        let costly = if rng.chance(250) { replicas } else { 0 };
        let limit = rng.duration(election_timeout / 10, election_timeout * 2);
        Self {
            is_main: rng.chance(500),
            queue_delay_max: rng.chance(150).then_some(limit),
            costs: (1..=costly).map(|id| (ReplicaId::new(id), most.draw_up_to(rng))).collect(),
        }
    }
}

/// Draws node options, some with tiny limits.
pub(super) fn draw_options(rng: &mut Rng) -> NodeOptions {
    let usual = NodeOptions::default();
    let tiny = |rng: &mut Rng, high, usual| {
        if rng.chance(300) { rng.between(1, high) as usize } else { usual }
    };
    NodeOptions {
        requests_max: tiny(rng, 3, usual.requests_max),
        forwarded_bytes_max: tiny(rng, 2000, usual.forwarded_bytes_max),
        forwards_max: tiny(rng, 2, usual.forwards_max),
        shutdown_timeout: rng.duration(Duration::from_millis(10), Duration::from_millis(400)),
        session_ttl: if rng.chance(300) {
            rng.duration(Duration::from_millis(20), Duration::from_secs(1))
        } else {
            usual.session_ttl
        },
        snapshot_slots: if rng.chance(500) { rng.between(2, 60) } else { usual.snapshot_slots },
        snapshot_log_bytes: if rng.chance(300) {
            rng.between(100, 3000)
        } else {
            usual.snapshot_log_bytes
        },
        trim_tail_slots: rng.below(20),
        trim_reserve_bytes: if rng.chance(500) { 1 } else { usual.trim_reserve_bytes },
        // With smaller chunks a transfer could stall a quorum beyond any election deadline.
        snapshot_chunk_bytes: tiny(rng, 300, usual.snapshot_chunk_bytes).max(32),
        digest_slots: if rng.chance(800) { rng.between(1, 9) } else { usual.digest_slots },
        snapshot_receive_bytes_per_second: if rng.chance(300) {
            rng.between(10_000, 100_000)
        } else {
            usual.snapshot_receive_bytes_per_second
        },
        ..usual
    }
}

/// Draws session limits, sometimes tiny. Every node and session client must fit, or they would
/// evict each other forever.
pub(super) fn draw_bounds(rng: &mut Rng, replicas: u16, session_clients: usize) -> Bounds {
    let usual = Bounds::default();
    let few = usize::from(replicas) + session_clients + rng.below(3) as usize;
    Bounds {
        sessions_max: if rng.chance(300) { few } else { usual.sessions_max },
        replies_max: if rng.chance(300) { rng.below(3) as usize } else { usual.replies_max },
        ..usual
    }
}
