//! The `/metrics` page. An etcd metric appears only if this server measures the same thing.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use paxos::types::metrics::{MetricKind, Page};

use crate::api::cluster::ETCD_VERSION;
use crate::member::Member;

pub(crate) fn render(member: &Member) -> String {
    let mut page = Page::default();
    state(member, &mut page);
    counters(member, &mut page);
    identity(member, &mut page);
    member.metrics.calls.render(&mut page);

    let node = member.node.probes().get("/metrics").body;
    format!("{page}{}{node}", fsync_durations(&node))
}

/// Renders the gauges of the store and the log, many of them under two names.
fn state(member: &Member, page: &mut Page) {
    let summary = *member.summary.borrow();
    let status = member.node.status();
    let leader = member.leader().map(paxos::types::cluster::Ballot::leader);
    let applied = summary.applied.number();
    let mut gauge = |names: &[&str], help, value: u64| {
        for name in names {
            page.gauge(name, help, value);
        }
    };

    let names = ["core_revision", "etcd_debugging_mvcc_current_revision"];
    gauge(&names, "The newest revision.", summary.revision.0.unsigned_abs());

    let names = ["core_compacted", "etcd_debugging_mvcc_compact_revision"];
    gauge(&names, "The oldest readable revision.", summary.oldest.0.unsigned_abs());
    gauge(&["core_keys", "etcd_debugging_mvcc_keys_total"], "Keys with a value.", summary.keys);
    gauge(&["core_bytes"], "Bytes of the current keys and values.", summary.bytes);
    gauge(&["core_leases"], "Leases that are granted.", summary.leases);

    let names = ["core_watches", "etcd_debugging_mvcc_watcher_total"];
    gauge(&names, "Watches of this member's clients.", member.watches.load(Relaxed));
    let leads = leader == Some(status.replica.replica);
    gauge(&["core_leads", "etcd_server_is_leader"], "Whether this member leads.", leads.into());

    let names = ["core_has_leader", "etcd_server_has_leader"];
    gauge(&names, "Whether this member knows a leader.", leader.is_some().into());
    let is_learner = member.is_learner();
    gauge(&["etcd_server_is_learner"], "Whether this member does not vote.", is_learner.into());

    let names = ["core_committed_slot", "etcd_server_proposals_committed_total"];
    gauge(&names, "The last committed slot.", status.replica.committed.number().max(applied));
    let names = ["core_applied_slot", "etcd_server_proposals_applied_total"];
    gauge(&names, "The last applied slot.", applied);

    let names = ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"];
    gauge(&names, "Size of the keys and their history.", summary.db_bytes);
    if let Some(quota) = member.options.quota() {
        gauge(&["etcd_server_quota_backend_bytes"], "The limit on the size of the store.", quota);
    }

    if let Some(expiry) = member.metrics.tls.get().and_then(|tls| tls.expires_at()) {
        let expiry = expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let names = ["core_certificate_expiry_timestamp_seconds"];
        gauge(&names, "When the client port's certificate expires.", expiry);
    }

    let pending = member.metrics.proposals_pending.load(Relaxed);
    gauge(&["etcd_server_proposals_pending"], "Client writes in progress.", pending);
}

fn counters(member: &Member, page: &mut Page) {
    let own = &member.metrics;
    for (name, help, counter) in [
        ("etcd_server_leader_changes_seen_total", "New leaders seen.", &own.leader_changes),
        ("etcd_server_proposals_failed_total", "Writes without a result.", &own.proposals_failed),
        ("etcd_server_health_success", "Successful requests for /health.", &own.health_successes),
        ("etcd_server_health_failures", "Failed requests for /health.", &own.health_failures),
    ] {
        page.counter(name, help, counter.load(Relaxed));
    }

    let node = member.node.metrics();
    let link = &node.transport;
    page.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", link.bytes_sent);

    let name = "etcd_network_peer_received_bytes_total";
    page.counter(name, "Bytes received from peers.", link.bytes_received);
    let name = "etcd_network_peer_sent_failures_total";
    page.counter(name, "Messages dropped because a peer was not connected.", node.dropped_down);
}

fn identity(member: &Member, page: &mut Page) {
    let id = format!("{:x}", member.header_now().member_id);
    for (name, label, value) in [
        ("etcd_server_id", "server_id", id.as_str()),
        ("etcd_server_version", "server_version", ETCD_VERSION),
    ] {
        let metric = page.metric(name, MetricKind::Gauge, "Always 1. The label has the value.");
        metric.sample(&[(label, value)], 1);
    }
}

/// Repeats the node's histogram of log writes under etcd's name.
fn fsync_durations(node: &str) -> String {
    const OWN: &str = "paxos_sync_duration_seconds";
    let lines: String = node.split_inclusive('\n').filter(|line| line.contains(OWN)).collect();
    lines.replace(OWN, "etcd_disk_wal_fsync_duration_seconds")
}
