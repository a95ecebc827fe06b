//! A replicated job queue with an HTTP interface: a complete service on `paxos::open`.
//!
//! To run three nodes on one machine:
//!
//! ```sh
//! cargo build --release --example job_queue
//! export PAXOS_SECRET=$(openssl rand -hex 32)
//! export PAXOS_PEERS=127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
//! for n in 1 2 3; do
//!     PAXOS_DIR=job-queue-data/$n PAXOS_LISTEN=127.0.0.1:710$n QUEUE_HTTP=127.0.0.1:808$n \
//!         target/release/examples/job_queue &
//! done
//!
//! # Any node accepts any request, once its /readyz answers 200.
//! curl 127.0.0.1:8081/jobs --json '{"payload": "resize cat.png"}'
//! curl 127.0.0.1:8082/claims --json '{"seconds": 30, "wait_seconds": 20}'
//! curl 127.0.0.1:8083/jobs/1/complete --json '{"attempt": 1}'
//! ```
//!
//! docs/deployment.md explains the files in `deploy`.

mod http;
mod queue;

use std::env::{self, VarError};
use std::error::Error;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use paxos::{AppNode, ClientError, Settings};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::queue::{Command, Queue};

/// The default of `QUEUE_HTTP`. It is on loopback because the interface has no authentication.
const HTTP_DEFAULT: &str = "127.0.0.1:8080";
const REQUEUE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shutdown waits for HTTP requests. It exceeds the node's default request timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> ExitCode {
    // The node logs what it is waiting for, so always install a subscriber.
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Serves until a signal arrives, or until the node stops by itself, which is an error.
async fn run() -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let listener = listen().await?;

    let node = paxos::open(Settings::from_env()?, Queue::default()).await?;
    let handle = node.clone();
    node.while_leading(move |_| requeue_periodically(handle.clone()));

    // Serve without waiting for `node.ready()`, so that the probes answer in the meantime.
    tracing::info!("serving HTTP on {}", listener.local_addr()?);
    let (drain, mut draining) = watch::channel(());
    let server = axum::serve(listener, http::router(node.clone(), draining.clone()))
        .with_graceful_shutdown(async move { draining.changed().await.unwrap_or_default() });
    let server = tokio::spawn(server.into_future());

    tokio::select! {
        _ = terminate.recv() => tracing::info!("stopping on SIGTERM"),
        _ = interrupt.recv() => tracing::info!("stopping on SIGINT"),
        _ = node.stopped() => {}
    }
    // Requests in progress need the node, so they finish first.
    drop(drain);
    if timeout(DRAIN_TIMEOUT, server).await.is_err() {
        tracing::warn!("abandoning the HTTP requests that are still open");
    }
    // A leader transfers its leadership here. If the node stopped by itself, this returns why.
    Ok(node.shutdown().await?)
}

async fn listen() -> Result<TcpListener, String> {
    let address = match env::var("QUEUE_HTTP") {
        Ok(address) => address,
        Err(VarError::NotPresent) => HTTP_DEFAULT.to_owned(),
        Err(error) => return Err(format!("cannot read QUEUE_HTTP: {error}")),
    };
    TcpListener::bind(&address).await.map_err(|error| {
        format!("cannot listen on {address:?}: {error}; set QUEUE_HTTP to a free HOST:PORT")
    })
}

/// Runs on the leader. `apply` has no timers, so a command must prompt it to look at the time.
async fn requeue_periodically(node: AppNode<Queue>) {
    loop {
        sleep(REQUEUE_INTERVAL).await;
        if let Err(error) = requeue(&node).await {
            tracing::warn!(%error, "cannot requeue expired claims; retrying");
        }
    }
}

async fn requeue(node: &AppNode<Queue>) -> Result<(), ClientError> {
    // Waiting first keeps an idle queue from writing to the log.
    node.wait_until(|queue| (queue.counts().claimed > 0).then_some(())).await?;
    node.execute(Command::RequeueExpired).await.map(drop)
}

#[cfg(test)]
mod process_tests;
