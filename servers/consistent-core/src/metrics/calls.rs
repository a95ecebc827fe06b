//! The `grpc_server_*` metrics: calls by method and status code, and their durations.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use paxos::types::metrics::{MetricKind, Page};
use tonic::Code;
use tonic::body::Body;

use crate::api::methods::{Kind, METHODS, Method};
use crate::metrics::exposition::Histogram;

/// The status codes in numeric order, as Go spells them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

#[derive(Debug, Default)]
struct Counters {
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    durations: Histogram,
}

/// The counters of each entry in [`METHODS`].
#[derive(Debug)]
pub(super) struct Calls(Vec<Arc<Counters>>);

impl Default for Calls {
    fn default() -> Self {
        Self(METHODS.iter().map(|_| Arc::default()).collect())
    }
}

impl Calls {
    pub(super) fn start(&self, path: &str) -> Option<Call> {
        let index = METHODS.iter().position(|method| method.grpc == path)?;
        let counters = Arc::clone(&self.0[index]);
        counters.started.fetch_add(1, Relaxed);
        let kind = METHODS[index].kind;
        Some(Call { counters, kind, start: Instant::now(), code: Code::Cancelled })
    }

    /// Renders the methods that have been called. Each has all codes, because `rate` misses the
    /// first increase of a series that did not start at zero.
    pub(super) fn render(&self, page: &mut Page) {
        let used = METHODS.iter().zip(&self.0).filter(|(_, one)| one.started.load(Relaxed) > 0);
        let used: Vec<_> = used.map(|(method, counters)| (labels(method), counters)).collect();
        let name = "grpc_server_started_total";
        let metric = page.metric(name, MetricKind::Counter, "Calls started.");

        for (labels, counters) in &used {
            metric.sample(labels, counters.started.load(Relaxed));
        }

        let name = "grpc_server_handled_total";
        let metric = page.metric(name, MetricKind::Counter, "Calls completed, by status code.");
        for (labels, counters) in &used {
            for (code, count) in CODES.iter().zip(&counters.handled) {
                let mut labels = labels.to_vec();
                labels.insert(0, ("grpc_code", *code));
                metric.sample(&labels, count.load(Relaxed));
            }
        }

        let name = "grpc_server_handling_seconds";
        let metric = page.metric(name, MetricKind::Histogram, "Duration of completed calls.");
        for (labels, counters) in &used {
            counters.durations.render(metric, labels);
        }
    }
}

fn labels(method: &Method) -> [(&str, &str); 3] {
    let (service, name) = method.grpc[1..].split_once('/').expect("a gRPC path has two parts");
    let kind = match method.kind {
        Kind::Unary => "unary",
        Kind::ServerStream => "server_stream",
        Kind::BidiStream => "bidi_stream",
    };
    [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)]
}

/// A call in progress. It is counted when dropped: as cancelled, unless it has a status by then.
#[derive(Debug)]
pub(crate) struct Call {
    counters: Arc<Counters>,
    kind: Kind,
    start: Instant,
    code: Code,
}

impl Call {
    /// Takes the status from the response. That of a stream comes in its trailers.
    pub(crate) fn finish(mut self, response: Response<Body>) -> Response<Body> {
        if self.note_status(response.headers()) {
            return response;
        }
        if self.kind == Kind::Unary {
            self.code = Code::Ok;
            return response;
        }

        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                if let Some(trailers) = frame.trailers_ref() {
                    self.note_status(trailers);
                }
                frame
            }))
        })
    }

    fn note_status(&mut self, headers: &HeaderMap) -> bool {
        let Some(code) = headers.get("grpc-status") else { return false };
        self.code = Code::from_bytes(code.as_bytes());
        true
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.counters.handled[self.code as usize].fetch_add(1, Relaxed);
        self.counters.durations.record(self.start.elapsed());
    }
}
