//! A replicated counter whose cluster shares the service's one HTTP port, over WebSocket.
//!
//! To run three nodes behind nginx on one machine:
//!
//! ```sh
//! cargo build --release -p paxos-examples --example websocket
//! mkdir -p websocket-data
//! nginx -p "$PWD/websocket-data" -c "$PWD/examples/websocket/nginx.conf" &
//! export PAXOS_SECRET=$(openssl rand -hex 32)
//! export PAXOS_PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! for n in 1 2 3; do
//!     PAXOS_DIR=websocket-data/$n PAXOS_LISTEN=127.0.0.1:908$n PAXOS_ADVERTISE=127.0.0.1:808$n \
//!         target/release/examples/websocket serve &
//! done
//!
//! curl 127.0.0.1:8081/counter --json 5
//! target/release/examples/websocket add 2
//! target/release/examples/websocket health 127.0.0.1:8083
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

mod bench;
mod carrier;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use clap::Parser;
use paxos::operations::admin::{Answer, HealthReport, Request};
use paxos::service::RemoteAdmin;
use paxos::{AppNode, ClientError, Settings};

use crate::carrier::WebSockets;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl paxos::App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &paxos::Context, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }
}

/// A replicated counter on one HTTP port. Its settings come from the environment.
#[derive(Parser)]
enum Command {
    /// Runs a node.
    Serve,
    /// Adds to the counter, as a remote client.
    Add { amount: u64 },
    /// Prints the health of the node at HOST:PORT.
    Health { address: String },
    /// Measures WebSocket beside QUIC and TCP, on clusters in this process.
    Bench,
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Serve => serve(),
        Command::Add { amount } => print(async {
            let client = paxos::connect::<Counter>(remote_settings()?).await?;
            Ok(client.execute(amount).await?.to_string())
        }),
        Command::Health { address } => print(async {
            let admin = RemoteAdmin::new(remote_settings()?).await?;
            Ok(serde_json::to_string_pretty(&health(&admin, &address).await?)?)
        }),
        Command::Bench => print(async {
            let loads = [1, 256].map(paxos::bench::Load::closed);
            let loads = loads.map(|load| load.duration(Duration::from_secs(3)));
            Ok(bench::compare(&loads).await?.for_terminal(&[]).to_string())
        }),
    }
}

fn serve() -> ExitCode {
    paxos::process::run(async |process| {
        let carrier = WebSockets::default();
        let settings = process.settings().carrier(carrier.clone());
        let address = settings.listen.as_deref().ok_or("set PAXOS_LISTEN to the HTTP address")?;
        let listener = process.listen("http", address, None).await?;
        let node = paxos::open(settings, Counter::default()).await?;

        // Do not wait until the node is ready: it needs this server to meet its peers.
        let service = Router::new().route("/counter", get(read).post(add)).with_state(node.clone());
        let server = axum::serve(listener, service.merge(carrier.route()));
        process.spawn(server.with_graceful_shutdown(process.stopping().begun()).into_future());
        Ok(node.host())
    })
}

type Reply = Result<Json<u64>, (StatusCode, String)>;

async fn read(node: State<AppNode<Counter>>) -> Reply {
    reply(node.read(|counter| counter.0).await)
}

async fn add(node: State<AppNode<Counter>>, Json(amount): Json<u64>) -> Reply {
    reply(node.execute(amount).await)
}

/// Answers 503 only if nothing was applied, so that a retry is safe.
fn reply(outcome: Result<u64, ClientError>) -> Reply {
    outcome.map(Json).map_err(|error| {
        let status = if error.is_retryable() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        (status, format!("{error}\n"))
    })
}

/// Returns the settings of a program that only dials.
fn remote_settings() -> Result<Settings, Box<dyn Error>> {
    Ok(Settings::from_env()?.carrier(WebSockets::default()))
}

async fn health(admin: &RemoteAdmin, address: &str) -> Result<HealthReport, Box<dyn Error>> {
    let mut answers = admin.send(address, &Request::Health).await?;
    match answers.next().await? {
        Some(Answer::Health(report)) => Ok(report),
        other => Err(format!("{address} answered {other:?}").into()),
    }
}

/// Runs a command, and prints its output or its error.
#[tokio::main]
async fn print(command: impl Future<Output = Result<String, Box<dyn Error>>>) -> ExitCode {
    match command.await {
        Ok(output) => {
            println!("{output}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod nginx_tests;
#[cfg(test)]
mod tests;
