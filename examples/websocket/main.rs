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
//! target/release/examples/websocket ctl health 127.0.0.1:8083
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

use std::error::Error;
use std::process::ExitCode;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use clap::Parser;
use paxos::{AppNode, ClientError, Settings};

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
    /// Runs a verb of paxosctl over the carrier, such as `ctl status`.
    #[command(disable_help_flag = true)]
    Ctl {
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Serve => serve(),
        Command::Add { amount } => print(async {
            let client = paxos::connect::<Counter>(with_carrier(Settings::from_env()?)).await?;
            Ok(client.execute(amount).await?.to_string())
        }),
        Command::Ctl { arguments } => {
            paxosctl::run(arguments, async |settings| Ok(with_carrier(settings)))
        }
    }
}

fn serve() -> ExitCode {
    paxos::process::run(async |process| {
        let settings = process.settings();
        let address = settings.listen.as_deref().ok_or("set PAXOS_LISTEN to the HTTP address")?;
        let listener = process.listen("http", address, None).await?;
        let router = Router::new().route("/counter", get(read).post(add));

        let carrier = paxos_carriers::WebSockets::default();
        let node = paxos::open(settings.carrier(carrier.clone()), Counter::default()).await?;
        let router = router.route_service("/paxos", carrier);

        // Do not wait until the node is ready: it needs this server to meet its peers.
        let server = axum::serve(listener, router.with_state(node.clone()));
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

/// Adds the carrier of a program that only dials, and so needs no route.
fn with_carrier(settings: Settings) -> Settings {
    settings.carrier(paxos_carriers::WebSockets::default())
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
