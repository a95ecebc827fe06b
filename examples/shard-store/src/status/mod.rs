//! The status page: one host's view of the cluster, as HTML and as JSON.
//!
//! | Path | Content |
//! |---|---|
//! | `/` | The page, which reloads itself. |
//! | `/paused` | The page without reloading, for screen readers and for copying text. |
//! | `/status.json` | The [`Overview`](crate::Overview), with the verdict, the merges and each host's measurements. |
//! | `/readyz`, `/livez`, `/metrics` | The library's [`Probes`](paxos::admin::Probes). |
//!
//! There is no authentication, and the boundaries of shards reveal keys.

mod page;
mod report;

use paxos::admin::ProbeResponse;
use tokio::net::TcpListener;

use self::report::Report;
use crate::Hosted;

/// Serves the status page until the future is dropped.
pub async fn serve(listener: TcpListener, hosted: Hosted) {
    let probes = hosted.service().probes();
    probes.serve_with(listener, move |path| respond(&hosted, path)).await;
}

fn respond(hosted: &Hosted, path: &str) -> Option<ProbeResponse> {
    match path {
        "/" | "/paused" => {
            let html = page::render(&Report::collect(hosted), path == "/");
            Some(ProbeResponse::ok("text/html; charset=utf-8", html))
        }
        "/status.json" => {
            let json = serde_json::to_string(&Report::collect(hosted));
            Some(ProbeResponse::ok("application/json", json.expect("a report serializes to JSON")))
        }
        _ => None,
    }
}
