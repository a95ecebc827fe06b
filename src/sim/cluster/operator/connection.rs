//! Stands in for the admin socket, with a stream in memory that the real endpoint serves.

use core::time::Duration;
use std::io::{self, BufRead as _};
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::time::timeout;

use crate::operations::admin::{AdminOptions, Answer, Probes, Request, Target, serve_connection};
use crate::sim::cluster::node::Node;

/// The time after which the operator interrupts a command.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);

const BUFFER_BYTES: usize = 4096;

/// Sends a request to a node. Returns its last answer, and the bytes that follow that.
pub(super) async fn exchange(node: &Node, request: &Request) -> Result<(Answer, Vec<u8>), String> {
    let call = node.call(|host| transmit(host.probes().0, request.to_line()));
    let received = timeout(COMMAND_TIMEOUT, call).await.ok().flatten().and_then(Result::ok);
    last_answer(received.as_deref().unwrap_or_default())
}

/// Sends a request to a node of the calling process, and returns its last answer. Not part of the
/// public API.
pub async fn ask_node(probes: Probes, request: &Request) -> Result<Answer, String> {
    let received = transmit(probes.0, request.to_line()).await.unwrap_or_default();
    last_answer(&received).map(|(answer, _)| answer)
}

fn last_answer(mut input: &[u8]) -> Result<(Answer, Vec<u8>), String> {
    let mut line = Vec::new();
    while input.read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
        match Answer::from_line(&line) {
            Ok(Answer::Progress(_)) => line.clear(),
            Ok(Answer::Error(fault)) => return Err(fault.reason),
            Ok(answer) => return Ok((answer, input.to_vec())),
            Err(error) => return Err(error.to_string()),
        }
    }
    Err("no answer".to_owned())
}

/// Sends one line on a new connection, and returns all that the endpoint sends back.
async fn transmit(target: Arc<dyn Target>, line: String) -> io::Result<Vec<u8>> {
    let (mut client, server) = duplex(BUFFER_BYTES);
    tokio::spawn(serve_connection(Box::new(server), target, AdminOptions::socket("")));

    client.write_all(line.as_bytes()).await?;
    client.shutdown().await?;

    let mut received = Vec::new();
    client.read_to_end(&mut received).await?;
    Ok(received)
}
