//! Control connections over TCP or a custom carrier (docs/formats/tcp.md).
//!
//! The accepting side checks the certificate after the TLS handshake, because a TLS alert could not
//! say why it is refused.

use std::io;
use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::recheck::{ConnectionHandle, Recheck};
use super::{Admission, Caller, ControlStream, Dialled, Shared};
use crate::close::{Close, KeyFault};
use crate::error::QuicError;
use crate::identity::Identity;
use crate::port::{Handler, Incoming};
use crate::stream_carrier::Socket;
use crate::tcp::client::{Stream, WELCOME};
use crate::tcp::{self, Target};
use crate::tls::{self, Trust};
use crate::wire::Code;

pub(super) async fn dial(shared: &Shared, config: ClientConfig, target: Target<'_>) -> Dialled {
    let Admission { limits, port, .. } = &*shared.admission;
    let dialling = async {
        let lost = |error: io::Error| Close::of_socket(&error);
        let socket = target.connect().await.map_err(|error| {
            Close::lost(format!("{error}: is it running, and with the same transport?"))
        })?;
        tcp::client::watch(&socket, limits);
        let (mut socket, certificates) =
            tcp::secure(socket, target.mark(config)).await.map_err(lost)?;

        socket.write_u64_le(shared.dialer_id).await.map_err(lost)?;
        socket.flush().await.map_err(lost)?;
        if tcp::read_answer(&mut socket).await? != WELCOME {
            return Err(Close::ours(Code::Version, "it speaks another version of this protocol"));
        }

        let key = tcp::key_of(Some(&certificates))?;
        let stream = Stream::new(socket, key, target.remote().to_string(), None);
        let connection = ConnectionHandle::of_stream(&stream, certificates, port);
        Ok((connection, Box::new(stream) as _))
    };
    let limit = limits.handshake_timeout;
    timeout(limit, dialling).await.map_err(|_| target.timed_out(limit))?
}

/// Returns the handler that accepts control connections, and asks replicas to dial again later.
pub(super) fn handler(
    admission: &Arc<Admission>,
    identity: &Identity,
) -> Result<Handler, QuicError> {
    let trust = Trust::Deferred(admission.credentials.clone());
    let config = tls::server_tls(identity, trust, &[tls::ALPN_CONTROL, tls::ALPN_TCP]);
    let config = Arc::new(config.map_err(QuicError::tls)?);
    let admission = Arc::downgrade(admission);

    Ok(Box::new(move |incoming| {
        let admission = admission.upgrade();
        let config = Arc::clone(&config);
        Box::pin(async move {
            if let Some(admission) = admission {
                answer(&admission, incoming, config).await;
            }
        })
    }))
}

async fn answer(admission: &Admission, incoming: Incoming, config: Arc<ServerConfig>) {
    let remote = incoming.remote;
    let limit = admission.limits.handshake_timeout;
    if !incoming.asks_for(tls::ALPN_CONTROL) {
        if let Ok(Ok(stream)) = timeout(limit, incoming.secure(config)).await {
            tcp::refuse(Box::new(stream), Code::Superseded, "the replica has not started yet")
                .await;
        }
        return;
    }

    match timeout(limit, admit(admission, incoming, config)).await {
        // Fails only if the listener was dropped.
        Ok(Ok(stream)) => drop(admission.streams.send(stream).await),
        Ok(Err(close)) if close.by_peer && close.key_fault == Some(KeyFault::Unknown) => {
            let text = "it has another secret, or does not allow this node's name".to_owned();
            admission.log_failure(remote, &Close { text, ..close });
        }
        Ok(Err(close)) => admission.log_failure(remote, &close),
        Err(_) => tracing::debug!(%remote, "handshake took too long"),
    }
}

async fn admit(
    admission: &Admission,
    incoming: Incoming,
    config: Arc<ServerConfig>,
) -> Result<ControlStream, Close> {
    let lost = |error: io::Error| Close::of_socket(&error);
    let remote = incoming.remote;
    let stream = incoming.secure(config).await?;
    let (socket, session) = stream.get_ref();
    tcp::client::watch(socket, &admission.limits);
    let certificates = session.peer_certificates().unwrap_or_default().to_vec();
    let mut socket: Socket = Box::new(stream);

    let recheck = Recheck::new(&admission.credentials, None);
    let permit = match admission.check(&certificates) {
        Ok(permit) => permit,
        Err(close) => {
            tcp::refuse(socket, close.code.unwrap_or(Code::Protocol), &close.text).await;
            return Err(close);
        }
    };

    let dialer_id = socket.read_u64_le().await.map_err(lost)?;
    socket.write_all(&WELCOME).await.map_err(lost)?;
    socket.flush().await.map_err(lost)?;

    let key = tcp::key_of(Some(&certificates))?;
    let name = format!("{}#{dialer_id:016x}", remote.ip());
    let link = Stream::new(socket, key, name, Some((permit, Box::new(()))));
    tokio::spawn(recheck.run(ConnectionHandle::of_stream(
        &link,
        certificates.clone(),
        &admission.port,
    )));

    let caller = Caller { credentials: admission.credentials.clone(), certificates };
    Ok(ControlStream { link: Box::new(link), caller })
}
