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
//! target/release/examples/grpc ctl status
//! ```
//!
//! `serve --over unary` uses the carrier in unary.rs instead, which needs only unary calls.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

mod api;
mod unary;

use std::error::Error;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use paxos::Settings;
use paxos_carriers::GrpcCarrier;
use tonic::transport::server::TcpIncoming;

use crate::api::{Api, Numbers};
use crate::unary::UnaryCarrier;

/// A replicated set of numbers on one gRPC port. A node's settings come from the environment.
#[derive(Parser)]
enum Command {
    /// Runs a node.
    Serve {
        /// What carries the cluster's traffic.
        #[arg(long, default_value = "streams")]
        over: Over,
    },
    /// Inserts a number, through the node at HOST:PORT.
    Insert { address: String, number: u64 },
    /// Prints all numbers, through the node at HOST:PORT.
    List { address: String },
    /// Runs a verb of paxosctl over the nodes' carrier, such as `ctl status`.
    #[command(disable_help_flag = true)]
    Ctl {
        /// The same as for the nodes.
        #[arg(long, default_value = "streams")]
        over: Over,
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Over {
    /// Bidirectional calls, with the carrier of the crate paxos-carriers.
    Streams,
    /// Unary calls, with this example's own carrier of messages.
    Unary,
    /// QUIC, on the UDP port with the same number as the gRPC port.
    Quic,
}

impl Over {
    fn add_to(self, settings: Settings, streams: GrpcCarrier, unary: UnaryCarrier) -> Settings {
        match self {
            Self::Streams => settings.carrier(streams),
            Self::Unary => settings.message_carrier(unary),
            Self::Quic => settings,
        }
    }
}

fn main() -> ExitCode {
    run(Command::parse())
}

fn run(command: Command) -> ExitCode {
    match command {
        Command::Serve { over } => serve(over),
        Command::Insert { address, number } => print(async {
            api::insert(&address, number).await?;
            Ok(format!("inserted {number}"))
        }),
        Command::List { address } => {
            print(async { Ok(format!("{:?}", api::list(&address).await?)) })
        }
        Command::Ctl { over, arguments } => paxosctl::run(arguments, async move |settings| {
            Ok(over.add_to(settings, GrpcCarrier::default(), UnaryCarrier::default()))
        }),
    }
}

fn serve(over: Over) -> ExitCode {
    paxos::process::run(async |process| {
        let settings = process.settings();
        let address = settings.listen.as_deref().ok_or("set PAXOS_LISTEN to the gRPC address")?;
        let listener = paxos::process::bind("gRPC", address).await?;

        let carrier = GrpcCarrier::default();
        let unary = UnaryCarrier::default();
        let settings = over.add_to(settings, carrier.clone(), unary.clone());
        let node = paxos::open(settings, Numbers::default()).await?;

        // Do not wait until the node is ready: it needs this server to meet its peers.
        let api = Api::new(node.clone(), unary);
        let server = GrpcCarrier::server().add_service(carrier).add_service(api.clone());
        // Small messages would otherwise wait for acknowledgements.
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        tokio::spawn(server.serve_with_incoming(incoming));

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
