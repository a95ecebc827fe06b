//! A replicated job queue with an HTTP interface: a complete service on `paxos::open`.
//!
//! To run three nodes on one machine:
//!
//! ```sh
//! cargo build --release -p paxos-examples --example job_queue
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
//! `QUEUE_TLS_CERT_FILE` and `QUEUE_TLS_KEY_FILE` turn on HTTPS, and `QUEUE_TLS_CA_CERT_FILE` requires
//! client certificates. docs/deployment.md explains the files in `deploy`.

mod http;
mod port;
mod queue;

use std::process::ExitCode;

use crate::queue::Queue;

fn main() -> ExitCode {
    paxos::process::run(async |process| {
        let listener = port::listen(process).await?;
        let node = paxos::open(process.settings(), Queue::default()).await?;

        let stopping = process.stopping();
        let server = axum::serve(listener, http::router(node.clone(), stopping.clone()));
        process.spawn(server.with_graceful_shutdown(stopping.begun()).into_future());
        Ok(node.host())
    })
}

#[cfg(test)]
mod process_tests;
