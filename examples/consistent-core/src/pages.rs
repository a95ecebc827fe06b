//! Plain HTTP endpoints on the client port.
//!
//! `/` is a live view of the cluster, built on `/status`. The others are `/health`, `/healthz`,
//! `/readyz`, `/version` and `/metrics`. All are answered from local state.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use paxos::Ballot;
use serde::Serialize;
use tonic::body::Body;

use crate::api::cluster::ETCD_VERSION;
use crate::member::Member;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const HTML: &str = "text/html; charset=utf-8";

/// Routes a request by its path.
pub(crate) fn answer<B>(member: &Member, request: &Request<B>) -> Response<Body> {
    let led = member.leader().is_some();
    let ready = if led { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let (status, kind, text) = match request.uri().path() {
        "/" => (StatusCode::OK, HTML, include_str!("page.html").to_owned()),
        "/status" => (StatusCode::OK, JSON, Status::of(member).json()),
        "/health" => (ready, JSON, format!("{{\"health\":\"{led}\"}}")),
        "/healthz" => (StatusCode::OK, TEXT, "ok\n".to_owned()),
        "/readyz" => (ready, TEXT, if led { "ok\n" } else { "no leader\n" }.to_owned()),
        "/version" => {
            let versions =
                format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_VERSION}"}}"#);
            (StatusCode::OK, JSON, versions)
        }
        "/metrics" => (StatusCode::OK, TEXT, Status::of(member).metrics()),
        _ => (StatusCode::NOT_FOUND, TEXT, "not found\n".to_owned()),
    };
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        // The page also queries the other members. These endpoints are read-only and hold no
        // secrets.
        .header(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
    response.body(Body::new(Full::new(Bytes::from(text)))).expect("the parts are constants")
}

/// The body of `/status`.
#[derive(Debug, Serialize)]
struct Status {
    cluster: String,
    member: u16,
    /// The client address of each member.
    members: Vec<(u16, String)>,
    leader: Option<u16>,
    ballot: Option<String>,
    committed: u64,
    applied: u64,
    revision: i64,
    compacted: i64,
    keys: u64,
    bytes: u64,
    leases: u64,
    watches: u64,
    memory: u64,
    /// Equal on all members that have applied the same slot.
    digest: String,
}

impl Status {
    fn of(member: &Member) -> Self {
        let (summary, status) = (*member.summary.borrow(), member.node.status());
        let (membership, leader) = (member.node.membership(), member.leader());
        let members = membership.members().filter_map(|one| {
            let clients = member.layout.clients_of(one.id)?;
            Some((one.id.number(), clients.to_owned()))
        });
        Self {
            cluster: member.layout.format.cluster.to_string(),
            member: member.layout.replica.number(),
            members: members.collect(),
            leader: leader.map(|ballot| ballot.leader().number()),
            ballot: leader.as_ref().map(Ballot::to_string),
            committed: status.replica.committed.number().max(summary.applied.number()),
            applied: summary.applied.number(),
            revision: summary.revision.0,
            compacted: summary.trimmed.0,
            keys: summary.keys,
            bytes: summary.bytes,
            leases: summary.leases,
            watches: member.watches.load(Ordering::Relaxed),
            memory: resident_bytes(),
            digest: format!("{:032x}", summary.digest),
        }
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("the status serializes to JSON")
    }

    /// Renders the gauges in the Prometheus text format.
    fn metrics(&self) -> String {
        let leads = self.leader == Some(self.member);
        let gauges = [
            ("core_revision", "The newest revision.", self.revision.unsigned_abs()),
            ("core_compacted", "The oldest readable revision.", self.compacted.unsigned_abs()),
            ("core_keys", "Keys that have a value.", self.keys),
            ("core_bytes", "Bytes of these keys and values.", self.bytes),
            ("core_leases", "Leases that are granted.", self.leases),
            ("core_watches", "Watches of this member's clients.", self.watches),
            ("core_leads", "Whether this member leads.", leads.into()),
            (
                "core_has_leader",
                "Whether this member knows a leader.",
                self.leader.is_some().into(),
            ),
            ("core_committed_slot", "The last slot that is committed.", self.committed),
            ("core_applied_slot", "The last slot that is applied.", self.applied),
            // `etcdctl check datascale` looks for this name.
            ("process_resident_memory_bytes", "Resident memory size in bytes.", self.memory),
        ];
        let mut text = String::new();
        for (name, help, value) in gauges {
            writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}")
                .expect("writing to a string does not fail");
        }
        text
    }
}

/// Returns the resident set size, or zero if the system does not report it.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kibibytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kibibytes.unwrap_or_default() * 1024
}
