//! The Hello handshake, which turns a connection into a link and starts its tasks.
//!
//! # Invariants
//!
//! - A link is up only after both sides have exchanged and accepted Hello. The dialer's TLS
//!   handshake completes before the other side has checked its key.
//! - If both sides dial at once, the one with the greater id lets its own connection finish first,
//!   so a link is rarely replaced within one incarnation.
//! - The handshake has a time limit, whatever the other side does.
//! - A former member gets one frame, the removal notice, and no link.

use std::net::SocketAddr;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::port::Lane;
use tokio::time::timeout;

use crate::bind::unmapped;
use crate::bulk;
use crate::close::Close;
use crate::connection::{Connection, RecvStream, SendStream};
use crate::endpoint::Purpose;
use crate::inbox::Gate;
use crate::lanes::{accept_lane, open_lane, read_hello, receive_lane, send_lane};
use crate::peer::{Candidate, Installed, Peer, retire};
use crate::priority::prioritized;
use crate::shared::{Shared, proven};
use crate::wire::{Code, FEATURE_MOVE, Greeting, Hello};

/// Handles an incoming connection. `connecting` yields `None` for a socket that joined another
/// connection, and for a control connection.
pub(crate) async fn answer(
    shared: Arc<Shared>,
    remote: SocketAddr,
    connecting: impl Future<Output = Result<Option<Connection>, Close>>,
) {
    let limit = shared.limits.handshake_timeout;
    let remote = unmapped(remote);
    let connection = match timeout(limit, connecting).await {
        Ok(Ok(Some(connection))) => connection,
        Ok(Ok(None)) => return,
        Ok(Err(mut close)) => {
            close.text = format!("{} ({remote})", close.text);
            tracing::debug!(%remote, reason = %close.text, "handshake failed");
            shared.refused(None, &close);
            return;
        }
        Err(_) => {
            shared.reject_handshake(remote, "handshake took too long");
            return;
        }
    };

    let left = connection.key().and_then(|pin| shared.roster.farewell(&pin));
    if let Some((former, words)) = left {
        dismiss(&shared, &connection, former, &words).await;
        return;
    }

    let mut known = None;
    let greeted = match timeout(limit, handshake_incoming(&shared, &connection, &mut known)).await {
        Ok(greeted) => greeted,
        Err(_) => Err(Close::ours(Code::Timeout, format!("no Hello within {limit:?}"))),
    };
    if let Err(close) = greeted {
        if let Some(peer) = known.and_then(|id| shared.peer(id)) {
            // The link may have been installed before its streams failed to open, and no task
            // watches it yet.
            peer.cut(&close, &shared.inbox, |link| link.connection.is(&connection));
        }
        let code = close.code.unwrap_or(Code::Protocol);
        connection.close(code, &close.text);
        tracing::debug!(%remote, reason = %close.text, "not linked");
        shared.refused(known, &close);
    }
}

/// Sends the removal notice to a former member, on what looks to it like a link. Only its Hello is
/// read, and the only event is the refusal.
async fn dismiss(shared: &Shared, connection: &Connection, former: ReplicaId, words: &[u8]) {
    let told = async {
        let (_, mut receive) = accept_lane(connection).await?;
        let hello = read_hello(&mut receive, Greeting::Hello).await?;
        shared.check(&hello, former)?;
        let greeting = [&shared.hello().encode(Greeting::Ack), words].concat();
        let _stream = open_lane(connection, Lane::Control, &greeting).await?;
        // The former member stops on reading the notice, which closes the connection.
        Err::<(), Close>(connection.closed().await)
    };

    if connection.purpose() == Purpose::Main
        && let Ok(_place) = shared.dismissals.try_acquire()
    {
        let _told = timeout(shared.limits.handshake_timeout, told).await;
    }

    let close = Close::ours(Code::Removed, format!("{former} was removed from the membership"));
    connection.close(Code::Removed, &close.text);
    tracing::debug!(%former, "not linked: removed from the membership");
    shared.refused(Some(former), &close);
}

/// Runs the accepting side of the handshake. Sets `known` once the peer is identified.
async fn handshake_incoming(
    shared: &Arc<Shared>,
    connection: &Connection,
    known: &mut Option<ReplicaId>,
) -> Result<(), Close> {
    let proven = proven(shared, connection)?;
    *known = proven.map(|(owner, _)| owner);
    if let Some(sought) = connection.sought().filter(|sought| *sought != shared.replica) {
        let text = format!("it dialled {sought}, but this is {}", shared.replica);
        return Err(Close::ours(Code::Replica, text));
    }

    let purpose = connection.purpose();
    let (lane, mut receive) = accept_lane(connection).await?;
    let expected = if purpose == Purpose::Bulk { Lane::Bulk } else { Lane::Control };
    if lane != expected {
        return Err(Close::ours(Code::Protocol, "the first stream has the wrong lane"));
    }

    let hello = read_hello(&mut receive, Greeting::Hello).await?;
    // Without TLS, the id in Hello is taken on trust.
    let owner = known.unwrap_or(hello.replica);
    *known = shared.roster.current().contains(owner).then_some(owner);
    shared.check(&hello, owner)?;

    let peer = shared
        .peer(owner)
        .ok_or_else(|| Close::ours(Code::Key, format!("{owner} is not a member")))?;
    if purpose == Purpose::Bulk {
        let ack = shared.hello().encode(Greeting::Ack);
        let gate = bulk::welcome(shared, &peer, &hello, connection)?;
        let _ack = open_lane(connection, Lane::Bulk, &ack).await?;
        let shared = Arc::clone(shared);
        let connection = connection.clone();
        tokio::spawn(receive_lane(shared, peer, connection, receive, Lane::Bulk, gate));
        return Ok(());
    }

    if hello.moves_link() {
        check_move(shared, connection)?;
    } else if owner < shared.replica {
        let _ = timeout(shared.limits.initial_rtt * 3, peer.dialled()).await;
    }

    let pin = proven.map(|(_, pin)| pin);
    let candidate = Candidate { connection: connection.clone(), hello, pin, dialled_by: owner };
    let installed = shared.install(&peer, candidate)?;
    let has_moved = hello.moves_link() && installed.new_link.is_none();
    let features = if has_moved { FEATURE_MOVE } else { 0 };
    let ack = Hello { features, ..shared.hello() }.encode(Greeting::Ack);
    let control = open_lane(connection, Lane::Control, &ack).await?;
    let log = open_lane(connection, Lane::Log, &[]).await?;
    run(shared, &peer, connection, installed, Streams { control, log, receive });
    Ok(())
}

/// Refuses a move to a path that this side would move the link away from.
fn check_move(shared: &Shared, connection: &Connection) -> Result<(), Close> {
    if shared.port.as_ref().is_some_and(|port| !port.paths.is_own(connection)) {
        return Err(Close::ours(Code::Superseded, "that is not this node's transport"));
    }
    Ok(())
}

/// Runs the dialling side of the handshake, and makes the connection the peer's link.
pub(crate) async fn handshake_outgoing(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Connection,
    features: u64,
) -> Result<(), Close> {
    let pin = proven(shared, connection)?.map(|(_, pin)| pin);
    let hello = Hello { features, ..shared.hello() }.encode(Greeting::Hello);
    let control = open_lane(connection, Lane::Control, &hello).await?;
    let (lane, mut receive) = accept_lane(connection).await?;
    if lane != Lane::Control {
        return Err(Close::ours(Code::Protocol, "the first stream has the wrong lane"));
    }

    let hello = read_hello(&mut receive, Greeting::Ack).await?;
    shared.check(&hello, peer.id)?;

    let log = open_lane(connection, Lane::Log, &[]).await?;
    let candidate =
        Candidate { connection: connection.clone(), hello, pin, dialled_by: shared.replica };
    let installed = match shared.install(peer, candidate) {
        Ok(installed) => installed,
        Err(close) if close.code == Some(Code::Superseded) => {
            if let Some(gate) = peer.gate(hello.incarnation) {
                linger(shared, peer, connection, receive, &gate);
                return Ok(());
            }
            return Err(close);
        }
        Err(close) => return Err(close),
    };

    let streams = Streams { control, log, receive };
    run(shared, peer, connection, installed, streams);
    Ok(())
}

/// Keeps receiving on a superseded connection until the peer has had time to switch.
fn linger(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Connection,
    control: RecvStream,
    gate: &Arc<Gate>,
) {
    let receive = |stream, lane| {
        let shared = Arc::clone(shared);
        let peer = Arc::clone(peer);
        receive_lane(shared, peer, connection.clone(), stream, lane, Arc::clone(gate))
    };
    tokio::spawn(receive(control, Lane::Control));

    let shared = Arc::clone(shared);
    let peer = Arc::clone(peer);
    let accepting = connection.clone();
    let gate = Arc::clone(gate);
    tokio::spawn(async move {
        if let Ok((Lane::Log, stream)) = accept_lane(&accepting).await {
            receive_lane(shared, peer, accepting, stream, Lane::Log, gate).await;
        }
    });
    retire(connection.clone());
}

/// The streams that exist when a link comes up.
struct Streams {
    control: SendStream,
    log: SendStream,
    receive: RecvStream,
}

/// Spawns a link's send and receive tasks, and one that watches for its end.
fn run(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Connection,
    installed: Installed,
    streams: Streams,
) {
    let number = installed.connection_number;
    for (lane, stream) in [(Lane::Control, streams.control), (Lane::Log, streams.log)] {
        let shared = Arc::clone(shared);
        let peer = Arc::clone(peer);
        tokio::spawn(prioritized(send_lane(shared, peer, stream, lane, number)));
    }

    tokio::spawn(prioritized(receive_lane(
        Arc::clone(shared),
        Arc::clone(peer),
        connection.clone(),
        streams.receive,
        Lane::Control,
        Arc::clone(&installed.gate),
    )));

    if let Some(link_number) = installed.new_link {
        let task = tokio::spawn(bulk::send(Arc::clone(shared), Arc::clone(peer), link_number));
        let handle = task.abort_handle();
        match &mut *peer.link() {
            Some(link) if link.number == link_number => link.bulk_out = Some(handle),
            Some(_) | None => handle.abort(),
        }
    }

    let shared = Arc::clone(shared);
    let peer = Arc::clone(peer);
    let connection = connection.clone();
    tokio::spawn(prioritized(async move {
        let close = watch(&shared, &peer, &connection, installed.gate).await;
        if peer.lost(number, &close, &shared.inbox) && close.by_peer {
            shared.refused(Some(peer.id), &close);
        }
    }));
}

/// Receives the log lane, and returns why the connection ended.
async fn watch(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Connection,
    gate: Arc<Gate>,
) -> Close {
    let close = match accept_lane(connection).await {
        Ok((Lane::Log, stream)) => {
            let shared = Arc::clone(shared);
            let peer = Arc::clone(peer);
            receive_lane(shared, peer, connection.clone(), stream, Lane::Log, gate).await;
            connection.closed().await
        }
        Ok(_) => Close::ours(Code::Protocol, "a stream has the wrong lane"),
        Err(close) => close,
    };

    let code = close.code.unwrap_or(Code::Protocol);
    connection.close(code, &close.text);
    close
}
