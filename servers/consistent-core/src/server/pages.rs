//! The read-only HTTP endpoints: health checks, metrics, the version and a status page.
//!
//! `/` is a live view of the members' keys, leases and watches, built on `/status`.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::{Response, StatusCode, Uri, header};
use http_body_util::Full;
use paxos::types::cluster::Ballot;
use serde::Serialize;
use tonic::body::Body;

use crate::api::cluster::ETCD_VERSION;
use crate::member::{Freshness, Member, roster};
use crate::metrics::page;
use crate::server::probes;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const HTML: &str = "text/html; charset=utf-8";

/// Routes a request by its path. `/` and `/status` exist only `with_status`.
pub(crate) async fn answer(member: &Member, uri: Uri, with_status: bool) -> Response<Body> {
    let query = uri.query().unwrap_or_default();
    let (status, kind, text) = match uri.path() {
        "/" if with_status => (StatusCode::OK, HTML, include_str!("page.html").to_owned()),
        "/status" if with_status => (StatusCode::OK, JSON, Status::of(member).await.json()),
        "/health" => {
            let (status, text) = probes::health(member, query).await;
            (status, JSON, text)
        }
        "/healthz" => (StatusCode::OK, TEXT, "ok\n".to_owned()),
        "/version" => {
            let versions =
                format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_VERSION}"}}"#);
            (StatusCode::OK, JSON, versions)
        }
        "/metrics" => (StatusCode::OK, paxos::types::metrics::CONTENT_TYPE, page::render(member)),
        path => match probes::checks(member, path, query).await {
            Some((status, text)) => (status, TEXT, text),
            None => (StatusCode::NOT_FOUND, TEXT, "not found\n".to_owned()),
        },
    };

    let response = Response::builder().status(status).header(header::CONTENT_TYPE, kind);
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
    async fn of(member: &Member) -> Self {
        let summary = *member.summary.borrow();
        let status = member.node.status();
        let leader = member.leader();
        let members = roster::list(member, Freshness::Serializable).await.unwrap_or_default();
        let members = members.into_iter().filter_map(|one| {
            let (_, address) = one.client_urls.first()?.split_once("://")?;
            Some((one.replica.id.number(), address.to_owned()))
        });

        Self {
            cluster: member.roster.cluster.to_string(),
            member: member.roster.replica.number(),
            members: members.collect(),
            leader: leader.map(|ballot| ballot.leader().number()),
            ballot: leader.as_ref().map(Ballot::to_string),
            committed: status.replica.committed.number().max(summary.applied.number()),
            applied: summary.applied.number(),
            revision: summary.revision.0,
            compacted: summary.oldest.0,
            keys: summary.keys,
            bytes: summary.bytes,
            leases: summary.leases,
            watches: member.watches.load(Ordering::Relaxed),
            memory: paxos::types::capacity::resident_bytes().unwrap_or_default(),
            digest: format!("{:032x}", summary.digest),
        }
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("the status serializes to JSON")
    }
}
