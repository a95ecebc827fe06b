//! One replica of a counter. It adds each number on its standard input, and prints what happens.
//!
//! One thread owns the replica, the log and the counter. Two others only wait for input.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::time::{Duration, Instant};
use std::{io, thread};

use paxos_core::codec;
use paxos_core::config::Config;
use paxos_core::ids::{
    ClientId, ClusterId, GroupId, LogClock, ReplicaId, RequestNumber, Slot, Time,
};
use paxos_core::membership::Membership;
use paxos_core::output::{Output, Recipients};
use paxos_core::port::{Format, SnapshotStore, Storage as _};
use paxos_core::replica::Replica;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Command, Value};
use paxos_storage::{Wal, WalOptions};

use crate::Result;

const GROUP: GroupId = GroupId::new(0);
/// The slots between two snapshots. As many stay in the log, for peers that are a little behind.
const SNAPSHOT_SLOTS: u64 = 10;
const INPUTS_MAX: usize = 1024;

// The first byte of a datagram.
const MESSAGE: u8 = 0;
const SNAPSHOT_WANTED: u8 = 1;
const SNAPSHOT: u8 = 2;

enum Input {
    Datagram(SocketAddr, Vec<u8>),
    Add(u64),
    End,
}

struct Host {
    replica: Replica,
    wal: Wal,
    snapshots: Box<dyn SnapshotStore>,
    socket: UdpSocket,
    members: Vec<(ReplicaId, SocketAddr)>,
    total: u64,
}

/// Runs replica `id` until the standard input ends. The first address is that of replica 1.
pub(crate) fn run(id: ReplicaId, dir: &Path, addresses: Vec<SocketAddr>) -> Result<()> {
    let mut host = Host::recover(id, dir, (1..).map(ReplicaId::new).zip(addresses).collect())?;
    let started = Instant::now();
    let now = || Time::ZERO.after(started.elapsed());
    let (sender, inputs) = mpsc::sync_channel(INPUTS_MAX);
    read_inputs(host.socket.try_clone()?, sender);

    loop {
        host.replica.handle_timeout(now());
        let wake_at = host.drain_outputs(now)?;
        match inputs.recv_timeout(wake_at.map_or(Duration::MAX, |at| at.since(now()))) {
            Ok(Input::Datagram(address, bytes)) => host.receive(address, &bytes, now())?,
            Ok(Input::Add(amount)) => host.propose(amount, now()),
            Ok(Input::End) => return Ok(()),
            Err(_timeout) => {}
        }
    }
}

fn read_inputs(socket: UdpSocket, inputs: SyncSender<Input>) {
    let datagrams = inputs.clone();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok((len, address)) = socket.recv_from(&mut buffer) {
            // A full queue drops the datagram, as the network may.
            let _ = datagrams.try_send(Input::Datagram(address, buffer[..len].to_vec()));
        }
    });
    thread::spawn(move || {
        let lines = io::stdin().lines().map_while(io::Result::ok);
        let amounts = lines.filter_map(|line| line.parse().ok());
        amounts.map(Input::Add).chain([Input::End]).try_for_each(|input| inputs.send(input))
    });
}

fn read_total(snapshots: &mut dyn SnapshotStore, meta: &SnapshotMeta) -> Result<u64> {
    let image = snapshots.open(meta)?.ok_or("the snapshot was removed")?.read_at(0, 8)?;
    Ok(u64::from_le_bytes(image[..].try_into()?))
}

impl Host {
    /// Restores the newest snapshot. The replica then delivers the slots after it again.
    fn recover(id: ReplicaId, dir: &Path, members: Vec<(ReplicaId, SocketAddr)>) -> Result<Self> {
        let own = members.iter().find(|member| member.0 == id).ok_or("the id has no address")?;
        let socket = UdpSocket::bind(own.1)?;
        let membership = Membership::voters_only(members.iter().map(|member| member.0))?;
        let format = Format { cluster: ClusterId::new(1), group: GROUP, replica: id, membership };
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let seed = RandomState::new().hash_one(id);

        let mut wal = Wal::open_or_format(dir, &format, options)?;
        let recovered = wal.recover(seed as u32)?.remove(0);
        let mut snapshots = wal.snapshots().ok_or("the storage keeps no snapshots")?;
        let newest = recovered.snapshot.as_ref();
        let total = newest.map_or(Ok(0), |meta| read_total(&mut *snapshots, meta))?;
        println!("started: total {total}");

        // Every message must fit into a datagram.
        let config = Config { batch_bytes_max: 4096, page_bytes_max: 4096, ..Config::default() };
        let replica = Replica::recover(config, recovered, Slot::ZERO, seed, Time::ZERO)?;
        Ok(Self { replica, wal, snapshots, socket, members, total })
    }

    /// Carries out the replica's outputs, and returns the time of its next timer.
    fn drain_outputs(&mut self, now: impl Fn() -> Time) -> Result<Option<Time>> {
        loop {
            match self.replica.poll_output() {
                Output::Send { to, message } => {
                    self.send(to, MESSAGE, &codec::encode(&message).concat());
                }
                Output::Persist(batch) => {
                    let durable = self.wal.persist(vec![batch])?.remove(0);
                    self.replica.handle_durable(durable, now());
                }
                Output::Load { ticket, range } => {
                    self.replica.handle_loaded(ticket, self.wal.load(range)?, now());
                }
                Output::Apply { slot, value } => self.apply(slot, &value, now())?,
                Output::SnapshotWanted { from, .. } => {
                    self.send(Recipients::One(from), SNAPSHOT_WANTED, &[]);
                }
                Output::ReadsReady { .. }
                | Output::ReadsLost { .. }
                | Output::QuorumReadsReady { .. }
                | Output::QuorumReadsLost { .. } => unreachable!("this host asks for no reads"),
                Output::Halt(reason) => return Err(reason.to_string().into()),
                Output::Idle { wake_at } => return Ok(wake_at),
            }
        }
    }

    fn send(&self, to: Recipients, kind: u8, body: &[u8]) {
        let datagram = [&[kind], body].concat();
        let peers = self.members.iter().filter(|(id, _)| match to {
            Recipients::One(peer) => peer == *id,
            Recipients::AllPeers => self.replica.peers().contains(id),
        });
        for (_, address) in peers {
            // The replica repeats what is lost.
            let _ = self.socket.send_to(&datagram, address);
        }
    }

    fn receive(&mut self, address: SocketAddr, datagram: &[u8], now: Time) -> Result<()> {
        let sender = self.members.iter().find(|member| member.1 == address);
        let Some(&(from, _)) = sender else { return Ok(()) };
        match datagram {
            [MESSAGE, body @ ..] => {
                if let Ok(message) = codec::decode(&body.to_vec().into()) {
                    self.replica.handle_message(from, message, now);
                }
            }
            [SNAPSHOT_WANTED] => {
                let Some(meta) = self.snapshots.list(GROUP)?.pop() else { return Ok(()) };
                let image = read_total(&mut *self.snapshots, &meta)?.to_le_bytes();
                let body = [&image[..], &codec::encode_snapshot_meta(&meta)].concat();
                self.send(Recipients::One(from), SNAPSHOT, &body);
            }
            [SNAPSHOT, body @ ..] => self.install(body, now)?,
            _ => {}
        }
        Ok(())
    }

    fn propose(&mut self, amount: u64, now: Time) {
        // A host that answers clients would recognise its commands by these two numbers.
        let payload = amount.to_le_bytes().to_vec().into();
        let command = Command::apply(ClientId::new(1), RequestNumber::new(1), payload);
        if let Err(error) = self.replica.propose(vec![command], LogClock::default(), now) {
            println!("refused: {error}");
        }
    }

    fn apply(&mut self, slot: Slot, value: &Value, now: Time) -> Result<()> {
        if let Value::Batch(batch) = value {
            for command in batch.commands() {
                let amount = u64::from_le_bytes(command.payload[..].try_into()?);
                self.total = self.total.wrapping_add(amount);
            }
            println!("applied {slot}: total {}", self.total);
        }
        self.replica.handle_applied(slot, now);
        if slot.number().is_multiple_of(SNAPSHOT_SLOTS) { self.snapshot(slot) } else { Ok(()) }
    }

    /// Makes a snapshot durable, and only then trims the log.
    fn snapshot(&mut self, slot: Slot) -> Result<()> {
        let Some(governs) = self.replica.memberships_above(slot) else { return Ok(()) };
        let mut writer = self.snapshots.create(GROUP)?;
        writer.write(&self.total.to_le_bytes())?;
        let (bytes, digest) = writer.image();
        let clock = LogClock::default();
        let meta = SnapshotMeta { group: GROUP, slot, clock, governs, bytes, digest };
        writer.finish(&meta)?;

        self.replica.handle_snapshot(&meta);
        self.replica.trim(Slot::new(slot.number() - SNAPSHOT_SLOTS))?;
        Ok(self.snapshots.remove_below(GROUP, slot)?)
    }

    /// Makes a peer's snapshot durable, restores the counter, and only then tells the replica.
    fn install(&mut self, body: &[u8], now: Time) -> Result<()> {
        let Some((image, meta)) = body.split_first_chunk() else { return Ok(()) };
        let meta = codec::decode_snapshot_meta(meta).ok();
        let meta = meta.filter(|meta| self.replica.accepts_snapshot(meta).is_ok());
        let Some(meta) = meta else { return Ok(()) };

        let mut writer = self.snapshots.create(GROUP)?;
        writer.write(image)?;
        if writer.image() == (meta.bytes, meta.digest) {
            writer.finish(&meta)?;
            self.total = u64::from_le_bytes(*image);
            self.replica.install(&meta, now)?;
            println!("installed a snapshot of {}: total {}", meta.slot, self.total);
        }
        Ok(())
    }
}
