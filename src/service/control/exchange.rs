//! Sends and receives the messages of control connections.
//!
//! A connection carries a request and its response, each a length and that many bytes of CBOR. After
//! a description, it may carry another request.

use core::future::poll_fn;
use core::time::Duration;
use std::io;

use paxos_core::port::ClientLink;
use paxos_transport_quic::{ControlEndpoint, LinkPath};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::service::error::OperationError;
use crate::service::protocol::description::{Description, Probe};
use crate::service::protocol::message::{DESCRIBE, Request, Response, decode};

/// The size limit of a message: more than the largest membership needs.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How long an idle connection may take to answer. Its other side may have crashed.
const REUSE_PATIENCE: Duration = Duration::from_millis(500);
/// How long a request that will be repeated waits for the first lookup of a name. The resolver may
/// take 40 s to give up, and a round of probes lasts as long as its slowest one. It is longer than
/// the second after which a name's previous answer is used.
pub(super) const LOOKUP_PATIENCE: Duration = Duration::from_millis(1250);

/// Fails if the name of `address` gets no first answer soon. The lookup goes on.
pub(crate) async fn wait_for_lookup(
    endpoint: &ControlEndpoint,
    address: &str,
) -> Result<(), OperationError> {
    let silent =
        |_| OperationError::Unavailable("the name servers have not answered yet".to_owned());
    timeout(LOOKUP_PATIENCE, endpoint.first_lookup(address)).await.map_err(silent)
}

/// Asks the node at `address` for its description, within a bounded time. `introduction` is the
/// address and the description of the member that asks.
pub(crate) async fn describe(
    endpoint: &ControlEndpoint,
    address: &str,
    introduction: Option<(String, Box<Description>)>,
) -> Probe {
    let (member, caller) = introduction.unzip();
    let is_unresolved = member.is_some() && endpoint.has_lookup_failed(address);
    let unresolved = is_unresolved.then(|| address.to_owned());
    let request = Request::Describe { member, caller, unresolved };
    let limit = endpoint.limits().handshake_timeout * 2;
    match call_again(endpoint, address, &request, limit).await {
        Ok((Response::Description(description), link, dialled)) => {
            endpoint.keep_idle(address, dialled, link);
            Ok(*description)
        }
        other => Err(failure(other).to_string()),
    }
}

/// Like [`describe`], on a new connection that runs on one of `paths`.
pub(crate) async fn describe_over(
    endpoint: &ControlEndpoint,
    address: &str,
    paths: &[LinkPath],
) -> Probe {
    wait_for_lookup(endpoint, address).await.map_err(|error| error.to_string())?;
    let link = endpoint.connect_over(address, paths).await.map_err(|error| error.to_string())?;
    match ask(link, &DESCRIBE, endpoint.limits().handshake_timeout * 2).await {
        Ok((Response::Description(description), _)) => Ok(*description),
        other => Err(failure(other).to_string()),
    }
}

/// Like [`call`] for a request that may be repeated, which first tries an idle connection, and
/// waits only briefly for a lookup. Also returns the time of the dial.
pub(crate) async fn call_again(
    endpoint: &ControlEndpoint,
    address: &str,
    request: &Request,
    limit: Duration,
) -> Result<(Response, Box<dyn ClientLink>, Instant), OperationError> {
    if let Some((dialled, link)) = endpoint.take_idle(address) {
        match ask(link, request, REUSE_PATIENCE).await {
            Err(OperationError::Unknown(_)) => {}
            answered => return answered.map(|(response, link)| (response, link, dialled)),
        }
    }

    wait_for_lookup(endpoint, address).await?;
    let (response, link) = call(endpoint, address, request, limit).await?;
    Ok((response, link, Instant::now()))
}

/// Sends a request and returns the response and the open connection.
///
/// Fails as [`OperationError::Unavailable`] if the request was certainly not sent, and with the
/// other side's error if it answers with one.
pub(crate) async fn call(
    endpoint: &ControlEndpoint,
    address: &str,
    request: &Request,
    limit: Duration,
) -> Result<(Response, Box<dyn ClientLink>), OperationError> {
    call_with(endpoint, address, request, limit, OperationError::Unavailable).await
}

/// Like [`call`], and `refusal` makes the error for credentials that either side refuses.
pub(crate) async fn call_with(
    endpoint: &ControlEndpoint,
    address: &str,
    request: &Request,
    limit: Duration,
    refusal: fn(String) -> OperationError,
) -> Result<(Response, Box<dyn ClientLink>), OperationError> {
    match endpoint.connect(address).await {
        Ok(link) => ask(link, request, limit).await,
        Err(error) if error.is_about_credentials() => Err(refusal(error.to_string())),
        Err(error) => Err(OperationError::Unavailable(error.to_string())),
    }
}

/// Like [`call`], on a connection that is new or has carried only descriptions.
pub(crate) async fn ask(
    mut link: Box<dyn ClientLink>,
    request: &Request,
    limit: Duration,
) -> Result<(Response, Box<dyn ClientLink>), OperationError> {
    let exchange = async {
        write(&mut *link, request).await?;
        read(&mut *link).await
    };

    match timeout(limit, exchange).await {
        Ok(Ok(Response::Failed(error))) => Err(error),
        Ok(Ok(response)) => Ok((response, link)),
        Ok(Err(error)) => Err(OperationError::Unknown(error.to_string())),
        Err(_) => Err(OperationError::Unknown(format!("no answer within {limit:?}"))),
    }
}

/// Returns the error of a call that did not end with the response that its request succeeds with.
pub(crate) fn failure<T>(outcome: Result<T, OperationError>) -> OperationError {
    let mismatch = || OperationError::Unknown("the answer does not match the request".to_owned());
    outcome.err().unwrap_or_else(mismatch)
}

pub(crate) async fn write(link: &mut dyn ClientLink, message: &impl Serialize) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    ciborium::into_writer(message, &mut bytes).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes[..4].copy_from_slice(&length.to_le_bytes());

    let mut rest = &bytes[..];
    while !rest.is_empty() {
        rest = &rest[poll_fn(|cx| link.poll_write(cx, rest)).await?..];
    }
    Ok(())
}

/// Reads exactly one message, so that the link can go on with another protocol.
pub(crate) async fn read<T: DeserializeOwned>(link: &mut dyn ClientLink) -> io::Result<T> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let prefix = read_exact(link, 4).await?.try_into().expect("four bytes were read");
    let length = u32::from_le_bytes(prefix) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(invalid(format!("a message of {length} bytes exceeds {MESSAGE_BYTES_MAX}")));
    }
    decode(&read_exact(link, length).await?).map_err(invalid)
}

async fn read_exact(link: &mut dyn ClientLink, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 1024];
    while bytes.len() < length {
        let wanted = buffer.len().min(length - bytes.len());
        match poll_fn(|cx| link.poll_read(cx, &mut buffer[..wanted])).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => bytes.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(bytes)
}
