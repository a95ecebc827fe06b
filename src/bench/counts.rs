//! Reads the counters of the nodes under load.

use core::fmt;
use std::sync::Arc;

use super::measurement::{Costs, Delays};
use crate::runtime::shared::Shared;
use crate::types::metrics::Metrics;

/// For each host, its node of each group.
#[derive(Clone, Default)]
pub(super) struct Watched(Vec<Vec<Arc<Shared>>>);

impl Watched {
    pub(super) fn add_host(&mut self, groups: Vec<Arc<Shared>>) {
        self.0.push(groups);
    }

    pub(super) fn counts(&self) -> Counts {
        let mut counts = Counts { udp_sends: udp_sends(), ..Counts::default() };
        for groups in &self.0 {
            for group in groups {
                counts.add_group(&group.metrics());
            }

            // A host's groups share this histogram.
            if let Some(sync) = groups.first().map(|group| group.metrics().sync) {
                counts.syncs += sync.count;
                counts.sync_nanos += sync.sum;
                counts.longest_sync_us.push(sync.max as f64 / 1e3);
            }
        }
        counts
    }
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} hosts", self.0.len())
    }
}

/// Counters summed over all watched nodes.
#[derive(Debug, Default)]
pub(super) struct Counts {
    commands: u64,
    batches: u64,
    syncs: u64,
    sync_nanos: u64,
    frames: u64,
    wire_bytes: u64,
    udp_sends: Option<u64>,
    dropped: u64,
    held: u64,
    retransmissions: u64,
    fetched: u64,
    elections: u64,
    snapshots: u64,
    longest_sync_us: Vec<f64>,
}

impl Counts {
    fn add_group(&mut self, metrics: &Metrics) {
        self.commands += metrics.commands_proposed;
        self.batches += metrics.batches_proposed;
        self.frames += metrics.transport.frames_sent;
        self.wire_bytes += metrics.transport.bytes_sent;
        self.dropped += metrics.dropped_full
            + metrics.dropped_down
            + metrics.dropped_too_large
            + metrics.transport.dropped_oldest
            + metrics.transport.dropped_down;

        self.held += metrics.frames_held;
        self.retransmissions += metrics.core.retransmissions;
        self.fetched += metrics.core.values_fetched;
        self.elections += metrics.core.campaigns;
        self.snapshots += metrics.snapshots_made;
    }

    /// Returns `None` if nothing was proposed.
    pub(super) fn costs_since(&self, earlier: &Self) -> Option<Costs> {
        let increase = |of: fn(&Self) -> u64| of(self).saturating_sub(of(earlier)) as f64;
        let commands = increase(|counts| counts.commands);
        let batches = increase(|counts| counts.batches);
        let syncs = increase(|counts| counts.syncs);
        let udp_sends =
            self.udp_sends.zip(earlier.udp_sends).map(|(now, then)| now.saturating_sub(then));

        (commands > 0.0 && batches > 0.0).then(|| Costs {
            commands: commands as u64,
            commands_per_batch: commands / batches,
            syncs_per_command: syncs / commands,
            sync_us: increase(|counts| counts.sync_nanos) / syncs.max(1.0) / 1e3,
            wire_bytes_per_command: increase(|counts| counts.wire_bytes) / commands,
            frames_per_command: increase(|counts| counts.frames) / commands,
            udp_sends_per_command: udp_sends.map(|sends| sends as f64 / commands),
        })
    }

    /// Returns `None` if no node is watched.
    pub(super) fn delays_since(&self, earlier: &Self) -> Option<Delays> {
        let increase = |of: fn(&Self) -> u64| of(self).saturating_sub(of(earlier));
        (!self.longest_sync_us.is_empty()).then(|| Delays {
            frames_dropped: increase(|counts| counts.dropped),
            frames_held: increase(|counts| counts.held),
            retransmissions: increase(|counts| counts.retransmissions),
            values_fetched: increase(|counts| counts.fetched),
            elections: increase(|counts| counts.elections),
            snapshots: increase(|counts| counts.snapshots),
            longest_sync_us: self.longest_sync_us.clone(),
        })
    }
}

/// Returns the number of UDP sends in this network namespace. Linux only.
fn udp_sends() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = text.lines().filter(|line| line.starts_with("Udp:"));
    let column = lines.next()?.split(' ').position(|name| name == "OutDatagrams")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}
