//! A replicated set of numbers, whose cluster shares the service's one gRPC port.
//!
//! To run three nodes behind nginx on one machine:
//!
//! ```sh
//! cargo build --release -p paxos-examples --example grpc
//! mkdir -p grpc-data
//! nginx -p "$PWD/grpc-data" -c "$PWD/examples/grpc/nginx.conf" &
//! export PAXOS_SECRET=$(openssl rand -hex 32)
//! export PAXOS_PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! for n in 1 2 3; do
//!     PAXOS_DIR=grpc-data/$n PAXOS_LISTEN=127.0.0.1:908$n PAXOS_ADVERTISE=127.0.0.1:808$n \
//!         target/release/examples/grpc serve &
//! done
//!
//! target/release/examples/grpc insert 127.0.0.1:8081 5
//! target/release/examples/grpc list 127.0.0.1:8083
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

mod api;
mod bench;
mod carrier;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::api::{Api, Numbers};
use crate::carrier::{CONNECTION_WINDOW_BYTES, GrpcCarrier, SILENCE_MAX, WINDOW_BYTES};

/// A replicated set of numbers on one gRPC port. A node's settings come from the environment.
#[derive(Parser)]
enum Command {
    /// Runs a node.
    Serve {
        /// Replicates over QUIC, on the UDP port with the same number as the gRPC port.
        #[arg(long)]
        no_carrier: bool,
    },
    /// Inserts a number, through the node at HOST:PORT.
    Insert { address: String, number: u64 },
    /// Prints all numbers, through the node at HOST:PORT.
    List { address: String },
    /// Measures gRPC beside TCP, on clusters in this process.
    Bench,
}

fn main() -> ExitCode {
    run(Command::parse())
}

fn run(command: Command) -> ExitCode {
    match command {
        Command::Serve { no_carrier } => serve((!no_carrier).then(GrpcCarrier::default)),
        Command::Insert { address, number } => print(async {
            api::insert(&address, number).await?;
            Ok(format!("inserted {number}"))
        }),
        Command::List { address } => {
            print(async { Ok(format!("{:?}", api::list(&address).await?)) })
        }
        Command::Bench => print(async {
            let loads = [1, 1024].map(paxos::bench::Load::closed);
            let loads = loads.map(|load| load.duration(Duration::from_secs(5)));
            Ok(bench::compare(&loads).await?.for_terminal(&[]).to_string())
        }),
    }
}

fn serve(carrier: Option<GrpcCarrier>) -> ExitCode {
    paxos::process::run(async |process| {
        let mut settings = process.settings();
        let address = settings.listen.as_deref().ok_or("set PAXOS_LISTEN to the gRPC address")?;
        let listener = paxos::process::bind("gRPC", address).await?;

        let mut services = Routes::default();
        if let Some(carrier) = carrier {
            settings = settings.carrier(carrier.clone());
            services = services.add_service(carrier);
        }
        let node = paxos::open(settings, Numbers::default()).await?;

        // Do not wait until the node is ready: it needs this server to meet its peers.
        let api = Api::new(node.clone());
        spawn_server(listener, services.add_service(api.clone()));

        // Only the API stops before the node, which needs its links to hand over the lead. The
        // graceful shutdown of tonic would wait for those links, and the node for that shutdown.
        let stopping = process.stopping();
        process.spawn(async move {
            stopping.begun().await;
            api.close().await;
            Ok(())
        });
        Ok(node.host())
    })
}

/// Serves until the runtime ends.
fn spawn_server(listener: TcpListener, services: Routes) {
    // Small messages would otherwise wait for acknowledgements.
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let server = Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(SILENCE_MAX))
        .add_routes(services);
    tokio::spawn(server.serve_with_incoming(incoming));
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
#[cfg(unix)]
mod process_tests;
#[cfg(test)]
mod tests;
