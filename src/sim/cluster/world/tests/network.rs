//! What a program sees of each network fault.

use std::io::{self, ErrorKind};

use paxos_transport_quic::StreamCarrier as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::SECOND;
use crate::sim::cluster::world::carrier::SimStream;
use crate::sim::cluster::world::{Machine, Process, SimCarrier, World};

/// Starts a process that tries to save each byte of one connection, and then sends it back.
fn start_echo(machine: &Machine) -> Process {
    let process = machine.start("echo");
    process.spawn(async {
        let mut listener = SimCarrier.listen("0.0.0.0:7").unwrap();
        let mut stream = SimCarrier.accept(&mut listener).await.unwrap();
        while let Ok(byte) = stream.read_u8().await {
            let _ = paxos_env::fs::write("/last", [byte]);
            let _ = stream.write_u8(byte).await;
        }
    });
    process
}

async fn connect(name: &str) -> io::Result<SimStream> {
    SimCarrier.connect(&paxos_env::names::resolve(name)?[0].to_string()).await
}

async fn exchange(stream: &mut SimStream, byte: u8) -> Result<u8, ErrorKind> {
    let _ = stream.write_u8(byte).await;
    let reply = timeout(SECOND, stream.read_u8()).await.map_err(|_| ErrorKind::TimedOut)?;
    reply.map_err(|error| error.kind())
}

/// Runs `test` with the client's machine, an echo server, and a working connection to it.
fn with_echo(test: impl AsyncFnOnce(&World, &Machine, &Process, &mut SimStream)) {
    let world = World::new(1);
    let server = start_echo(&world.add_machine("server"));
    let ended = world.block_on(async {
        let mut stream = connect("server:7").await.unwrap();
        assert_eq!(exchange(&mut stream, 0).await, Ok(0));
        test(&world, world.main_process().machine(), &server, &mut stream).await;
    });
    ended.unwrap();
}

#[test]
fn one_way_block_holds_back_one_direction_and_loses_nothing() {
    with_echo(async |world, client, server, stream| {
        world.block(server.machine(), client);
        assert_eq!(exchange(stream, 1).await, Err(ErrorKind::TimedOut));
        assert_eq!(server.machine().disk().contents("/last").unwrap(), [1]);

        world.unblock(server.machine(), client);
        assert_eq!(timeout(SECOND, stream.read_u8()).await.unwrap().unwrap(), 1);
    });
}

#[test]
fn silent_connection_stays_open_until_it_is_reset() {
    with_echo(async |world, client, server, stream| {
        world.silence_connections(client, server.machine());
        server.kill();
        assert_eq!(exchange(stream, 1).await, Err(ErrorKind::TimedOut));

        world.reset_connections(client, server.machine());
        assert_eq!(exchange(stream, 2).await, Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn kill_closes_connections_and_ports() {
    with_echo(async |_, _, server, stream| {
        server.kill();
        sleep(SECOND).await;

        assert_eq!(exchange(stream, 1).await, Err(ErrorKind::UnexpectedEof));
        assert_eq!(connect("server:7").await.err().unwrap().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn nothing_leaves_a_machine_from_the_instant_it_loses_power() {
    with_echo(async |_, _, server, stream| {
        server.machine().cut_power_after(1);
        assert_eq!(exchange(stream, 1).await, Err(ErrorKind::TimedOut));
        assert!(!server.is_running());

        start_echo(server.machine());
        assert_eq!(exchange(stream, 2).await, Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn stale_record_leads_to_the_new_holder_of_an_address() {
    with_echo(async |world, _, server, stream| {
        let other = world.add_machine("other");
        other.set_address(server.machine().address());
        start_echo(&other);
        assert_eq!(exchange(stream, 1).await, Err(ErrorKind::TimedOut));

        assert_eq!(exchange(&mut connect("server:7").await.unwrap(), 2).await, Ok(2));
        assert_eq!(other.disk().contents("/last").unwrap(), [2]);
    });
}

#[test]
fn writer_waits_for_a_peer_that_does_not_read() {
    with_echo(async |world, client, server, stream| {
        world.block(client, server.machine());
        assert!(timeout(SECOND, stream.write_all(&vec![0; 1 << 20])).await.is_err());
    });
}
