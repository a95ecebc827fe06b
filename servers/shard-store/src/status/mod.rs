//! The status port: the library's console, and one host's view of the shards, as HTML and as JSON.
//!
//! | Path | Content |
//! |---|---|
//! | `/` | The console, which links to the next page. |
//! | `/details` | The shards, clocks and request rates. It reloads itself. |
//! | `/paused` | That page without reloading, for screen readers and for copying text. |
//! | `/status.json` | The [`Overview`](crate::Overview), with the verdict, the merges and each host's measurements. |
//! | `/readyz`, `/livez`, `/metrics` | The library's [`Probes`](paxos::operations::admin::Probes). |
//!
//! There is no authentication, so the pages show no user's key.

mod page;
mod report;

use paxos::operations::admin::ProbeResponse;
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
        "/details" | "/paused" => {
            let html = page::render(&Report::collect(hosted), path == "/details");
            Some(ProbeResponse::ok("text/html; charset=utf-8", html))
        }
        "/status.json" => {
            let json = serde_json::to_string(&Report::collect(hosted));
            Some(ProbeResponse::ok("application/json", json.expect("a report serializes to JSON")))
        }
        _ => None,
    }
}
