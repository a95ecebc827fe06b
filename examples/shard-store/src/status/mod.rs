//! The status page: one host's view of the cluster, as HTML and as JSON.
//!
//! | Path | Content |
//! |---|---|
//! | `/` | The page, which reloads itself. |
//! | `/paused` | The page without reloading, for screen readers and for copying text. |
//! | `/status.json` | The [`Overview`](crate::Overview), with the verdict, the merges and each host's measurements. |
//! | `/readyz`, `/livez`, `/metrics` | The library's [`Probes`]. |
//!
//! There is no authentication, and the boundaries of shards reveal keys.

mod page;
mod report;

use axum::extract::State;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Json, Router};
use paxos::admin::Probes;
use tokio::net::TcpListener;

use self::report::Report;
use crate::Hosted;

/// Serves the status page until the future is dropped.
pub async fn serve(listener: TcpListener, hosted: Hosted) {
    let html = |refreshes| {
        get(move |State(hosted): State<Hosted>| async move {
            respond(Html(page::render(&Report::collect(&hosted), refreshes)))
        })
    };

    let json =
        get(|State(hosted): State<Hosted>| async move { respond(Json(Report::collect(&hosted))) });
    let routes = Router::new().route("/", html(true)).route("/paused", html(false));
    let routes = Probes::PATHS.iter().fold(routes, |routes, path| routes.route(path, get(probe)));
    let routes = routes.route("/status.json", json).with_state(hosted);
    if let Err(error) = axum::serve(listener, routes).await {
        tracing::error!(%error, "the status page has stopped");
    }
}

async fn probe(State(hosted): State<Hosted>, uri: Uri) -> impl IntoResponse {
    let response = hosted.service().probes().get(uri.path());
    let status = StatusCode::from_u16(response.status).expect("a probe's status code is valid");
    respond((status, [(CONTENT_TYPE, response.content_type)], response.body))
}

fn respond(body: impl IntoResponse) -> impl IntoResponse {
    let policy = "default-src 'none'; style-src 'unsafe-inline'";
    let headers = [
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, body)
}
