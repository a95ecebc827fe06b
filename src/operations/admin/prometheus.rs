//! Renders a node's or a host's metrics in the Prometheus text format, version 0.0.4.
//!
//! # Invariants
//!
//! - Every name starts with `paxos_` and includes its unit.
//! - A name ends in `_total` if and only if the metric is a counter.
//! - Each metric is described once, before its samples.

use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::message::Connectivity;
use paxos_core::output::{Counters, Role};
use paxos_core::port::{DiskSpace, TransportCounters};

use crate::low_level::host::Host;
#[cfg(feature = "service")]
use crate::low_level::node::access::NodeAccess;
use crate::low_level::node::{Node, NodeIdentity};
use crate::operations::admin::report::StatusReport;
use crate::runtime::shared::Shared;
use crate::runtime::status::Leadership;
use crate::types::machine::StateMachine;
use crate::types::metrics::{
    Counted, Distribution, Histogram, Meters, MetricKind, Metrics, Page, protocol_counters,
};

const NANOS: u64 = 1_000_000_000;

impl<M: StateMachine> Node<M> {
    /// Renders the node's metrics in the Prometheus text format, as the admin endpoint does. Serve
    /// the text with the content type [`crate::types::metrics::CONTENT_TYPE`].
    ///
    /// It does not wait for the node, and also works after the node has stopped.
    pub fn prometheus(&self) -> String {
        node_page(self.identity, &self.shared()).to_string()
    }
}

impl Host {
    /// Renders the host's metrics in the Prometheus text format. Counters and histograms have the
    /// same names as a node's, and cover all groups, including those that were retired since the host
    /// started. No sample names a group, so the size does not depend on their number.
    pub fn prometheus(&self) -> String {
        self.page().to_string()
    }

    pub(crate) fn page(&self) -> Page {
        let mut page = empty_page(self.id());
        let (groups, mut counts) = self.groups_and_retired_counts();
        host_gauges(&mut page, self, &groups);

        let meters = &self.resources().meters;
        let metrics = meters.snapshot(Counters::default(), self.transport_counters());
        let counters = metrics.counters();
        let mut gauges = metrics.gauges();
        counts.add(meters.counts().chain(protocol_counters(&metrics.core).map(|(.., none)| none)));

        for group in &groups {
            counts.add_group(group);
            for ((name, total, _), value) in gauges.iter_mut().zip(group.meters.levels()) {
                // The offsets of clocks do not add up.
                *total =
                    if name.ends_with("_seconds") { value.max(*total) } else { *total + value };
            }
        }

        let names = counters.into_iter().map(|(name, _, help)| (name, help.trim()));
        let names =
            names.chain(protocol_counters(&metrics.core).map(|(name, help, _)| (name, help)));
        for ((name, help), value) in names.zip(counts.0) {
            page.counter(&format!("{name}_total"), help, value);
        }
        for (name, value, help) in gauges {
            page.gauge(name, help.trim(), value);
        }

        for (name, help, value) in transport(&metrics.transport) {
            page.counter(&format!("transport_{name}_total"), help, value);
        }

        capacity_gauges(&mut page, meters);
        distributions(&mut page, &metrics, meters);
        page
    }
}

#[cfg(feature = "service")]
impl NodeAccess {
    pub(crate) fn metrics_page(&self, identity: NodeIdentity) -> Page {
        node_page(identity, self.shared())
    }
}

fn host_gauges(page: &mut Page, host: &Host, groups: &[Arc<Shared>]) {
    let cluster = host.cluster().to_string();
    let labels = [("cluster", cluster.as_str()), ("release", env!("CARGO_PKG_VERSION"))];
    let help = "Always 1. The labels identify the host.";
    page.metric("host_info", MetricKind::Gauge, help).sample(&labels, 1);

    let uptime = host.resources().clock.now().since(Time::ZERO).as_nanos();
    let uptime = seconds(u64::try_from(uptime).unwrap_or(u64::MAX));
    page.gauge("uptime_seconds", "Time since the host started.", uptime);
    page.gauge("draining", "1 while the host avoids leading.", u8::from(host.is_draining()));

    let running: Vec<_> = groups.iter().filter(|group| group.stop_reason().is_none()).collect();
    page.gauge("groups_running", "Groups that run on this host.", running.len());
    page.gauge(
        "groups_stopped",
        "Groups that have stopped on this host.",
        groups.len() - running.len(),
    );

    let count = |holds: fn(&Shared) -> bool| running.iter().filter(|group| holds(group)).count();
    let quiescent = count(|group| group.published(|published| published.is_quiescent));
    page.gauge("groups_quiescent", "Running groups that are idle.", quiescent);

    let led = count(|group| matches!(group.leadership(), Leadership::Leads(_)));
    page.gauge("groups_led", "Groups that this host leads.", led);
    let leaderless = count(|group| group.leadership() == Leadership::Unknown);
    page.gauge("groups_leaderless", "Running groups that know no leader.", leaderless);

    let is_full =
        count(|group| group.published(|published| published.disk_space == DiskSpace::Full)) > 0;
    page.gauge("storage_full", "1 while the log has no space for commands.", u8::from(is_full));
}

/// Renders all metrics of one node.
pub(crate) fn node_page(identity: NodeIdentity, shared: &Shared) -> Page {
    let at = shared.published_at();
    let status = shared.status();
    let membership = shared.membership();
    let status = &StatusReport::of(identity, &status, &membership, at, shared.clock.now());
    let metrics = shared.metrics();
    let mut page = empty_page(status.replica);
    status_gauges(&mut page, status);
    flows(&mut page, status);

    for (name, value, help) in metrics.counters() {
        page.counter(&format!("{name}_total"), help.trim(), value);
    }
    for (name, value, help) in metrics.gauges() {
        page.gauge(name, help.trim(), value);
    }
    for (name, help, value) in protocol_counters(&metrics.core) {
        page.counter(&format!("{name}_total"), help, value);
    }

    for (name, help, value) in transport(&metrics.transport) {
        page.counter(&format!("transport_{name}_total"), help, value);
    }

    capacity_gauges(&mut page, &shared.meters);
    distributions(&mut page, &metrics, &shared.meters);
    shared.metric_sources.append_to(&mut page);
    page
}

fn capacity_gauges(page: &mut Page, meters: &Meters) {
    let usage = meters.memory.usage();
    for (name, help, bytes) in [
        ("memory_limit_bytes", "The process's memory limit.", usage.limit_bytes),
        ("memory_resident_bytes", "Resident memory, without mapped files.", usage.resident_bytes),
        ("memory_data_bytes", "Estimated memory of the states.", Some(usage.data_bytes)),
        ("memory_quota_bytes", "The estimate at which memory becomes low.", usage.quota_bytes),
    ] {
        if let Some(bytes) = bytes {
            page.gauge(name, help, bytes);
        }
    }

    let is_disk_low = meters.is_disk_low.load(Ordering::Relaxed);
    page.gauge("memory_low", "1 while memory is too low to add data.", u8::from(usage.is_low));
    page.gauge("disk_low", "1 while the disk is too low to add data.", u8::from(is_disk_low));
}

/// Renders each distribution twice: as a summary since startup, and as a histogram.
fn distributions(page: &mut Page, metrics: &Metrics, meters: &Meters) {
    let mut both = |names: [&str; 2], help, (counted, live): (&Distribution, &Histogram), unit| {
        summary(page, names[0], help, counted, unit);
        histogram(page, names[1], help, live, counted.sum, unit);
    };
    both(
        ["sync_seconds", "sync_duration_seconds"],
        "Duration of a log write, including its fsync.",
        (&metrics.sync, &meters.sync),
        Unit::Nanoseconds,
    );

    both(
        ["round_seconds", "round_duration_seconds"],
        "Time from proposing a batch until it commits on this leader.",
        (&metrics.round, &meters.round),
        Unit::Nanoseconds,
    );

    both(
        ["heartbeat_delay_seconds", "heartbeat_delay_duration_seconds"],
        "Time between a peer's heartbeats in excess of the heartbeat interval.",
        (&metrics.heartbeat_delay, &meters.heartbeat_delay),
        Unit::Nanoseconds,
    );

    both(
        ["batch_commands", "batch_size_commands"],
        "Commands per batch proposed by this node.",
        (&metrics.batch_commands, &meters.batch_commands),
        Unit::One,
    );

    both(
        ["batch_bytes", "batch_size_bytes"],
        "Encoded size of each batch proposed by this node.",
        (&metrics.batch_bytes, &meters.batch_bytes),
        Unit::One,
    );
}

fn status_gauges(page: &mut Page, status: &StatusReport) {
    let help = "Always 1. The labels identify this incarnation of the node.";
    page.metric("info", MetricKind::Gauge, help).sample(
        &[
            ("cluster", &status.cluster.to_string()),
            ("group", &status.group.number().to_string()),
            ("life", &status.life.to_string()),
            ("release", &status.release),
        ],
        1,
    );

    let time = |time: Duration| seconds(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    page.gauge("uptime_seconds", "Time since the node started.", time(status.uptime));

    let age =
        "Time since the driver task last published its status, which it does every heartbeat.";
    page.gauge("status_age_seconds", age, time(status.age));
    page.gauge("stopped", "1 once the node has stopped.", u64::from(status.stopped.is_some()));

    let leads = u64::from(status.role == Role::Leader && status.stopped.is_none());
    page.gauge("leads", "1 while the node leads.", leads);
    let leader = status.leader.map_or(0, ReplicaId::number);
    page.gauge("leader_replica", "The leader's replica id, or 0 if unknown.", leader);

    let round = status.ballot.map_or(0, paxos_core::ballot::Ballot::round);
    page.gauge("ballot_round", "The round of the leader's ballot.", round);

    let promised = status.promised.map_or(0, paxos_core::ballot::Ballot::round);
    page.gauge("promised_round", "The round of the highest ballot promised.", promised);
    page.gauge("epoch", "The epoch of the current membership.", status.epoch.number());
    page.gauge("voters", "Voters in the current membership.", status.voters.len());
    page.gauge("observers", "Observers in the current membership.", status.observers.len());

    let slot = paxos_core::ids::Slot::number;
    page.gauge("committed_slot", "The last slot of the committed prefix.", slot(status.committed));
    page.gauge("applied_slot", "The last slot applied.", slot(status.applied));
    page.gauge("trimmed_slot", "The last slot trimmed from the log.", slot(status.trimmed));

    let quorum = u64::from(status.connectivity == Connectivity::Quorum);
    page.gauge("quorum_connected", "1 while the node reaches a quorum, and could lead.", quorum);
    let connected = status.connected.len();
    page.gauge("connected_peers", "Peers that exchange heartbeats with the node.", connected);

    let disagreeing = status.disagreeing.len();
    page.gauge("disagreeing_peers", "Peers ignored for a membership mismatch.", disagreeing);
    let mismatches = "Settings of other members that conflict with this node's.";
    page.gauge("tunable_mismatches", mismatches, status.mismatches.len());

    let conflict = u64::from(status.history_conflict.is_some());
    page.gauge("history_conflict", "1 while a peer's committed history differs.", conflict);
    let full = u64::from(status.room == DiskSpace::Full);
    page.gauge("storage_full", "1 while the log has no space for commands.", full);

    let in_flight = "Slots proposed and not chosen, as leader.";
    page.gauge("slots_in_flight", in_flight, status.slots_in_flight);
    page.gauge(
        "in_flight_bytes",
        "Bytes of values proposed and not chosen, as leader.",
        status.bytes_in_flight,
    );
    page.gauge("writes_pending", "Log writes in progress.", status.writes_pending);
}

/// Renders the data in flight to each peer. Only a leader has samples.
fn flows(page: &mut Page, status: &StatusReport) {
    type Of = fn(&crate::operations::admin::report::FlowReport) -> u64;
    let all: [(&str, &str, Of); 3] = [
        ("peer_unanswered_slots", "Slots sent to a peer and not acknowledged.", |flow| flow.slots),
        ("peer_unanswered_bytes", "Bytes of values sent to a peer and not acknowledged.", |flow| {
            flow.bytes
        }),
        ("peer_probed", "1 while a peer is sent one message at a time.", |flow| {
            u64::from(flow.probed)
        }),
    ];

    for (name, help, of) in all {
        let metric = page.metric(name, MetricKind::Gauge, help);
        for flow in &status.flows {
            metric.sample(&[("peer", &flow.peer.number().to_string())], of(flow));
        }
    }
}

fn transport(counters: &TransportCounters) -> [Counted; 11] {
    let c = counters;
    [
        ("frames_sent", "Frames handed to the network.", c.frames_sent),
        ("sent_bytes", "Bytes of the frames handed to the network.", c.bytes_sent),
        ("frames_received", "Complete frames received.", c.frames_received),
        ("received_bytes", "Bytes of the complete frames received.", c.bytes_received),
        ("dropped_oldest", "Frames dropped from a full control lane.", c.dropped_oldest),
        ("dropped_down", "Queued frames dropped when their link closed.", c.dropped_down),
        ("refused_full", "Frames refused because a lane was full.", c.refused_full),
        ("refused_down", "Frames refused because the peer was not connected.", c.refused_down),
        ("coalesced", "Frames replaced by a newer one of the same key.", c.coalesced),
        ("links_up", "Links established.", c.links_up),
        ("handshakes_refused", "Handshakes refused, by either side.", c.handshakes_refused),
    ]
}

/// The unit of a distribution's values.
#[derive(Clone, Copy)]
enum Unit {
    /// Rendered as seconds.
    Nanoseconds,
    One,
}

impl Unit {
    fn show(self, value: u64) -> String {
        match self {
            Self::Nanoseconds => seconds(value),
            Self::One => value.to_string(),
        }
    }

    /// Shows a bucket's bound without trailing zeros, because queries match labels as text.
    fn label(self, bound: u64) -> String {
        match self {
            Self::Nanoseconds => {
                seconds(bound).trim_end_matches('0').trim_end_matches('.').to_owned()
            }
            Self::One => bound.to_string(),
        }
    }
}

fn seconds(nanos: u64) -> String {
    format!("{}.{:09}", nanos / NANOS, nanos % NANOS)
}

fn empty_page(replica: ReplicaId) -> Page {
    Page::with_prefix("paxos_").with_label("replica", &replica.number().to_string())
}

fn summary(page: &mut Page, name: &str, help: &str, counted: &Distribution, unit: Unit) {
    let metric = page.metric(name, MetricKind::Summary, help);
    for (quantile, value) in [("0.5", counted.p50), ("0.99", counted.p99), ("1", counted.max)] {
        metric.sample(&[("quantile", quantile)], unit.show(value));
    }
    metric.totals(&[], unit.show(counted.sum), counted.count);
}

fn histogram(page: &mut Page, name: &str, help: &str, live: &Histogram, sum: u64, unit: Unit) {
    let label = |bound| unit.label(bound);
    let buckets = live.cumulative().into_iter().map(|(bound, count)| (bound.map(label), count));
    page.metric(name, MetricKind::Histogram, help).histogram(&[], buckets, unit.show(sum));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Extracts the field names from a struct's `Debug` output.
    fn fields(shown: &str) -> Vec<&str> {
        let names = shown.split([' ', '{', ',']).filter_map(|word| word.strip_suffix(':'));
        names.collect()
    }

    #[test]
    fn every_counter_of_the_core_and_the_transport_is_shown() {
        let shown: BTreeSet<_> =
            protocol_counters(&Counters::default()).map(|(name, ..)| name).into();
        let all = format!("{:?}", Counters::default());
        assert_eq!(shown, fields(&all).into_iter().collect());

        let shown: Vec<_> = transport(&TransportCounters::default()).map(|(name, ..)| name).into();
        let all = format!("{:?}", TransportCounters::default());
        let all = fields(&all).into_iter().map(|name| match name {
            "bytes_sent" => "sent_bytes",
            "bytes_received" => "received_bytes",
            name => name,
        });
        assert_eq!(shown, all.collect::<Vec<_>>());
    }

    /// Help texts are shown individually, so none may refer to the previous one.
    #[test]
    fn every_help_text_is_self_contained() {
        let metrics = Meters::new().snapshot(Counters::default(), TransportCounters::default());
        let cells = [metrics.counters(), metrics.gauges()]
            .concat()
            .into_iter()
            .map(|(name, _, help)| (name, help.trim()));

        let core = protocol_counters(&metrics.core).map(|(name, help, _)| (name, help));
        let transport = transport(&metrics.transport).map(|(name, help, _)| (name, help));
        for (name, help) in cells.chain(core).chain(transport) {
            let words: Vec<_> = help.split([' ', ',', '.', ':']).map(str::to_lowercase).collect();
            let points = words.iter().any(|word| word == "those" || word == "them");
            assert!(help.ends_with('.') && help.len() > 12 && !points, "{name}: {help}");
        }
    }

    #[test]
    fn each_metric_reports_its_own_counter() {
        let mut counters = Counters::default();
        counters.campaigns = 3;
        counters.dropped_beyond_window = 5;

        let shown = protocol_counters(&counters);
        assert_eq!((shown[0].2, shown[32].2), (3, 5));
        assert_eq!(shown.iter().map(|(.., value)| value).sum::<u64>(), 8);

        let meters = Meters::new();
        meters.forwards_sent.add(7);
        meters.requests_waiting.set(9);

        let metrics = meters.snapshot(counters, TransportCounters::default());
        let of = |wanted: &str| {
            let cells = [metrics.counters(), metrics.gauges()].concat();
            cells.iter().find(|(name, ..)| *name == wanted).map(|(_, value, _)| *value)
        };
        assert_eq!((of("forwards_sent"), of("requests_waiting")), (Some(7), Some(9)));
    }

    #[test]
    fn times_are_shown_in_seconds() {
        assert_eq!(seconds(1), "0.000000001");
        assert_eq!(seconds(61 * NANOS + 500_000_000), "61.500000000");
        assert_eq!(Unit::One.show(7), "7");
        let labels = [2_500_000, 10 * NANOS].map(|bound| Unit::Nanoseconds.label(bound));
        assert_eq!(labels, ["0.0025", "10"]);
    }
}
