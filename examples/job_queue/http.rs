//! The HTTP interface. Every node serves all of it.
//!
//! | Request | Body | Answer |
//! |---|---|---|
//! | `POST /jobs` | `{"payload": "..."}` | 201 with the id, or 429 if the queue is full |
//! | `POST /claims` | `{"seconds": 30}` | 200 with the oldest job, or 204 if none waits |
//! | `POST /claims` | `{"seconds": 30, "wait_seconds": 20}` | the same, but waits up to 255 s for a job |
//! | `POST /jobs/ID/complete` | `{"attempt": 1}` | 204, or 409 if that attempt has no claim |
//! | `GET /jobs` | | 200 with the numbers of waiting and claimed jobs |

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::header::{CONNECTION, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use paxos::process::Stopping;
use paxos::types::error::Rejection;
use paxos::{AppNode, ClientError};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::queue::{Command, Counts, Queue, Reply};

/// A larger request gets 413.
const BODY_BYTES_MAX: usize = 8 * 1024;

type Node = State<AppNode<Queue>>;

/// What this node's waiting claims share.
#[derive(Clone)]
struct Waiting {
    /// Claims take turns, so that a new job causes one command per node and not one per worker.
    turn: Arc<Mutex<()>>,
    stopping: Stopping,
}

pub(crate) fn router(node: AppNode<Queue>, stopping: Stopping) -> Router {
    Router::new()
        .route("/jobs", post(submit).get(counts))
        .route("/claims", post(claim))
        .route("/jobs/{id}/complete", post(complete))
        .route("/livez", get(probe))
        .route("/readyz", get(probe))
        .route("/metrics", get(probe))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(Extension(Waiting { turn: Arc::default(), stopping }))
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
    #[serde(default)]
    wait_seconds: u8,
}

async fn claim(
    node: Node,
    Extension(waiting): Extension<Waiting>,
    Json(Claim { seconds, wait_seconds }): Json<Claim>,
) -> Result<Reply, Failure> {
    let deadline = Instant::now() + Duration::from_secs(wait_seconds.into());
    let command = Command::Claim { seconds: seconds.get() };
    let mut reply = node.execute(command.clone()).await?;

    // A worker on another node may get the job first.
    while reply == Reply::Empty && Instant::now() < deadline {
        let job_arrived = async {
            let turn = waiting.turn.lock().await;
            node.wait_until(|queue| (queue.counts().waiting > 0).then_some(())).await.map(|()| turn)
        };
        // Only the wait is cancelled. A cancelled command could claim a job for nobody.
        let _turn = tokio::select! {
            turn = job_arrived => turn?,
            () = sleep_until(deadline) => break,
            () = waiting.stopping.begun() => break,
        };
        reply = node.execute(command.clone()).await?;
    }
    Ok(reply)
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

async fn probe(node: Node, uri: Uri) -> impl IntoResponse {
    let response = node.probes().get(uri.path());
    let status = StatusCode::from_u16(response.status).expect("a probe has a valid status");
    let body =
        if uri.path() == "/metrics" { response.body } else { format!("{}\n", node.health()) };

    // A collector that leaks its connections must not use up those of the workers.
    (status, [(CONTENT_TYPE, response.content_type), (CONNECTION, "close")], body)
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
