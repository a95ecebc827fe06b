//! The metrics that a broker adds to those of its host.

use std::sync::atomic::{AtomicUsize, Ordering};

use paxos::types::metrics::{MetricKind, Page};

use super::Broker;

/// The counters of a client port.
#[derive(Debug, Default)]
pub struct Traffic {
    pub(crate) connections: AtomicUsize,
    pub(crate) refused_connections: AtomicUsize,
    pub(crate) requests: AtomicUsize,
    pub(crate) invalid_requests: AtomicUsize,
    pub(crate) received_bytes: AtomicUsize,
    pub(crate) sent_bytes: AtomicUsize,
}

impl Broker {
    /// Renders Prometheus text, whose size does not depend on the number of topics.
    pub(super) fn metrics(&self) -> String {
        let topics = self.topics();
        let leaders: Vec<_> = topics.groups().map(|group| self.host().leader_of(group)).collect();
        let led_by = |host| leaders.iter().filter(|leader| **leader == host).count();
        let traffic = self.traffic();
        let load = |counter: &AtomicUsize| counter.load(Ordering::Relaxed);

        let mut page = Page::with_prefix("topics_");
        for (name, help, value) in [
            ("topics", "Topics in the cluster", topics.iter().len()),
            ("partitions", "Partitions in the cluster", leaders.len()),
            ("partitions_led", "Partitions that this broker leads", led_by(self.host().id())),
            ("partitions_leaderless", "Partitions without a known leader", led_by(None)),
            ("connections", "Open client connections", load(&traffic.connections)),
            (
                "refused_connections_total",
                "Clients over the limit",
                load(&traffic.refused_connections),
            ),
            ("requests_total", "Requests received", load(&traffic.requests)),
            ("invalid_requests_total", "Undecodable requests", load(&traffic.invalid_requests)),
            ("received_bytes_total", "Bytes of requests", load(&traffic.received_bytes)),
            ("sent_bytes_total", "Bytes of responses", load(&traffic.sent_bytes)),
        ] {
            let kind =
                if name.ends_with("_total") { MetricKind::Counter } else { MetricKind::Gauge };
            page.metric(name, kind, &format!("{help}.")).sample(&[], value);
        }
        page.to_string()
    }
}
