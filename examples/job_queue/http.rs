//! The HTTP interface. Every node serves all of it.
//!
//! | Request | Body | Answer |
//! |---|---|---|
//! | `POST /jobs` | `{"payload": "..."}` | 201 with the id, or 429 if the queue is full |
//! | `POST /claims` | `{"seconds": 30}` | 200 with the oldest job, or 204 if none waits |
//! | `POST /jobs/ID/complete` | `{"attempt": 1}` | 204, or 409 if that attempt has no claim |
//! | `GET /jobs` | | 200 with the numbers of waiting and claimed jobs |

use std::num::NonZeroU16;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use paxos::{AppNode, ClientError, Health, Rejection};
use serde::Deserialize;
use serde_json::json;

use crate::queue::{Command, Counts, Queue, Reply};

/// A larger request gets 413.
const BODY_BYTES_MAX: usize = 8 * 1024;

type Node = State<AppNode<Queue>>;

pub(crate) fn router(node: AppNode<Queue>) -> Router {
    Router::new()
        .route("/jobs", post(submit).get(counts))
        .route("/claims", post(claim))
        .route("/jobs/{id}/complete", post(complete))
        .route("/livez", get(async |node: Node| probe(&node.health(), Health::is_live)))
        .route("/readyz", get(async |node: Node| probe(&node.health(), Health::is_ready)))
        .route("/metrics", get(metrics))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(node)
}

#[derive(Deserialize)]
struct Submit {
    payload: String,
}

async fn submit(node: Node, Json(Submit { payload }): Json<Submit>) -> Result<Reply, Failure> {
    Ok(node.execute(Command::Submit { payload }).await?)
}

#[derive(Deserialize)]
struct Claim {
    seconds: NonZeroU16,
}

async fn claim(node: Node, Json(Claim { seconds }): Json<Claim>) -> Result<Reply, Failure> {
    Ok(node.execute(Command::Claim { seconds: seconds.get() }).await?)
}

#[derive(Deserialize)]
struct Complete {
    attempt: u64,
}

async fn complete(
    node: Node,
    Path(id): Path<u64>,
    Json(Complete { attempt }): Json<Complete>,
) -> Result<Reply, Failure> {
    Ok(node.execute(Command::Complete { id, attempt }).await?)
}

async fn counts(node: Node) -> Result<Json<Counts>, Failure> {
    Ok(Json(node.read(Queue::counts).await?))
}

async fn metrics(node: Node) -> impl IntoResponse {
    ([(CONTENT_TYPE, paxos::metrics::CONTENT_TYPE)], node.prometheus())
}

fn probe(health: &Health, passes: fn(&Health) -> bool) -> (StatusCode, String) {
    let status = if passes(health) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{health}\n"))
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        match self {
            Self::Submitted { id } => {
                (StatusCode::CREATED, Json(json!({ "id": id }))).into_response()
            }
            Self::Claimed(job) => Json(job).into_response(),
            Self::Empty | Self::Done => StatusCode::NO_CONTENT.into_response(),
            Self::Full => {
                (StatusCode::TOO_MANY_REQUESTS, "the queue is full; retry later\n").into_response()
            }
            Self::NotClaimed => {
                let reason = "this attempt has no claim: it expired, or the job is complete\n";
                (StatusCode::CONFLICT, reason).into_response()
            }
        }
    }
}

/// A request that got no reply from the queue. The status tells the client whether to retry.
struct Failure(ClientError);

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self(error) = self;
        let body = format!("{error}\n");
        if error.is_retryable() || error == ClientError::Rejected(Rejection::Stopped) {
            // Nothing was applied, so a retry is safe, here or on another node.
            (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], body).into_response()
        } else if matches!(error, ClientError::Unknown(_)) {
            // The command may have been applied. Retrying a submission may create a second job.
            (StatusCode::GATEWAY_TIMEOUT, body).into_response()
        } else {
            tracing::error!(%error, "a request failed");
            (StatusCode::INTERNAL_SERVER_ERROR, body).into_response()
        }
    }
}
