//! Connections that behave as TCP's do, as a program sees them.
//!
//! # Invariants
//!
//! - A socket reads a prefix of what its peer wrote.
//! - A blocked link loses nothing: its segments arrive once it is open again.
//! - A machine that loses power tells nobody. Once it is back, it answers old peers with a reset.

use core::cmp::Reverse;
use core::task::{Poll, Waker};
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;

use bytes::{Buf as _, BytesMut};
use paxos_core::sim::Rng;
use tokio::io::ReadBuf;

use super::links::{Links, MachineId};

/// A writer waits while this many of its bytes are unread.
const WINDOW_BYTES: usize = 256 << 10;

pub(super) type ProcessId = usize;
/// The two ends of a connection differ in the lowest bit.
pub(super) type SocketId = usize;
pub(super) type ListenerId = (MachineId, SocketAddr);

#[derive(Clone, Copy)]
enum Segment {
    /// So many bytes of the receiver's buffer.
    Data(usize),
    End,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Open,
    /// The peer will write no more.
    Ended,
    Reset,
    /// Its process no longer has it.
    Closed,
}

#[derive(Default)]
struct Socket {
    process: ProcessId,
    machine: MachineId,
    phase: Phase,
    is_silent: bool,
    /// What the peer wrote. The first `readable` bytes have arrived.
    buffer: BytesMut,
    readable: usize,
    /// The segments on their way here, by time of arrival.
    in_transit: VecDeque<(u64, Segment)>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket {
    fn reset(&mut self) {
        self.phase = Phase::Reset;
        self.in_transit.clear();
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

struct Listener {
    process: ProcessId,
    backlog: VecDeque<SocketId>,
    acceptor: Option<Waker>,
}

/// The network's view of a process.
struct Endpoint {
    machine: MachineId,
    arrivals: BinaryHeap<Reverse<(u64, SocketId)>>,
    /// When it last sent or received.
    active_at: u64,
}

pub(super) struct Network {
    pub(super) links: Links,
    /// Indexed by [`ProcessId`].
    endpoints: Vec<Endpoint>,
    /// Indexed by [`SocketId`].
    sockets: Vec<Socket>,
    listeners: BTreeMap<ListenerId, Listener>,
    /// The times of each node's dials in the last minute that got no answer.
    unanswered: BTreeMap<(ProcessId, SocketAddr), VecDeque<u64>>,
    pub(super) most_unanswered: usize,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Network {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            links: Links::new(rng),
            endpoints: Vec::new(),
            sockets: Vec::new(),
            listeners: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            most_unanswered: 0,
        }
    }

    pub(super) fn add_process(&mut self, now: u64, machine: MachineId) -> ProcessId {
        self.endpoints.push(Endpoint { machine, arrivals: BinaryHeap::new(), active_at: now });
        self.endpoints.len() - 1
    }

    /// Counts a dial that was refused or is silent, unless the process only runs clients.
    pub(super) fn note_unanswered(&mut self, now: u64, process: ProcessId, address: SocketAddr) {
        if self.listeners.values().any(|listener| listener.process == process) {
            let times = self.unanswered.entry((process, address)).or_default();
            times.retain(|time| time + 60_000 > now);
            times.push_back(now);
            self.most_unanswered = self.most_unanswered.max(times.len());
        }
    }

    /// Closes all that `process` has open.
    pub(super) fn end_process(&mut self, now: u64, process: ProcessId) {
        self.listeners.retain(|_, listener| listener.process != process);
        for id in 0..self.sockets.len() {
            if self.sockets[id].process == process {
                self.close(now, id);
            }
        }
    }

    pub(super) fn active_at(&self, process: ProcessId) -> u64 {
        self.endpoints[process].active_at
    }

    pub(super) fn next_arrival(&self, process: ProcessId) -> Option<u64> {
        self.endpoints[process].arrivals.peek().map(|Reverse((arrival, _))| *arrival)
    }

    pub(super) fn listen(
        &mut self,
        process: ProcessId,
        address: SocketAddr,
    ) -> io::Result<ListenerId> {
        let machine = self.endpoints[process].machine;
        if self.links.holder(machine, address.ip()) != Some(machine) {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        if self.listener_at(machine, address).is_some() {
            return Err(ErrorKind::AddrInUse.into());
        }

        let listener = Listener { process, backlog: VecDeque::new(), acceptor: None };
        self.listeners.insert((machine, address), listener);
        Ok((machine, address))
    }

    fn listener_at(&mut self, machine: MachineId, address: SocketAddr) -> Option<&mut Listener> {
        self.listeners.iter_mut().find_map(|((owner, bound), listener)| {
            let is_wildcard = bound.ip().is_unspecified() || address.ip().is_unspecified();
            let overlaps = *bound == address || (is_wildcard && bound.port() == address.port());
            (*owner == machine && overlaps).then_some(listener)
        })
    }

    pub(super) fn stop_listening(&mut self, now: u64, id: ListenerId) {
        for socket in self.listeners.remove(&id).into_iter().flat_map(|listener| listener.backlog) {
            self.close(now, socket);
        }
    }

    pub(super) fn accept(&mut self, id: ListenerId, waker: &Waker) -> Poll<SocketId> {
        let listener = self.listeners.get_mut(&id).expect("it is removed only when it is dropped");
        listener.acceptor = Some(waker.clone());
        listener.backlog.pop_front().map_or(Poll::Pending, Poll::Ready)
    }

    /// Draws the time of a round trip to `address`.
    pub(super) fn round_trip(&mut self, from: MachineId, address: SocketAddr) -> u64 {
        let to = self.links.holder(from, address.ip()).unwrap_or(from);
        self.links.delay(from, to) + self.links.delay(to, from)
    }

    /// Opens a connection, or returns `None` if no machine answers.
    pub(super) fn connect(
        &mut self,
        process: ProcessId,
        address: SocketAddr,
    ) -> Option<io::Result<SocketId>> {
        let from = self.endpoints[process].machine;
        let to = self.links.holder(from, address.ip())?;
        if !self.links.reaches(from, to) || !self.links.reaches(to, from) {
            return None;
        }

        let id = self.sockets.len();
        let Some(listener) = self.listener_at(to, address) else {
            return Some(Err(ErrorKind::ConnectionRefused.into()));
        };
        listener.backlog.push_back(id ^ 1);
        wake(&mut listener.acceptor);

        let accepted = Socket { process: listener.process, machine: to, ..Socket::default() };
        self.sockets.extend([Socket { process, machine: from, ..Socket::default() }, accepted]);
        Some(Ok(id))
    }

    pub(super) fn write(
        &mut self,
        now: u64,
        id: SocketId,
        slices: &[IoSlice<'_>],
        waker: &Waker,
    ) -> Poll<io::Result<usize>> {
        if self.sockets[id].phase == Phase::Reset {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }

        let buffer = &mut self.sockets[id ^ 1].buffer;
        let unread = buffer.len();
        if unread == WINDOW_BYTES {
            self.sockets[id].writer = Some(waker.clone());
            return Poll::Pending;
        }
        for slice in slices {
            buffer.extend_from_slice(&slice[..slice.len().min(WINDOW_BYTES - buffer.len())]);
        }

        let written = buffer.len() - unread;
        self.endpoints[self.sockets[id].process].active_at = now;
        if self.sockets[id ^ 1].phase != Phase::Closed {
            self.send(now, id, Segment::Data(written));
        } else if self.links.reaches(self.sockets[id].machine, self.sockets[id ^ 1].machine) {
            self.send(now, id ^ 1, Segment::Reset);
        }
        Poll::Ready(Ok(written))
    }

    pub(super) fn read(
        &mut self,
        id: SocketId,
        output: &mut ReadBuf<'_>,
        waker: &Waker,
    ) -> Poll<io::Result<()>> {
        let socket = &mut self.sockets[id];
        if socket.readable == 0 {
            socket.reader = Some(waker.clone());
            return match socket.phase {
                Phase::Open => Poll::Pending,
                Phase::Ended | Phase::Closed => Poll::Ready(Ok(())),
                Phase::Reset => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            };
        }

        let length = socket.readable.min(output.remaining());
        output.put_slice(&socket.buffer[..length]);
        socket.buffer.advance(length);
        socket.readable -= length;
        wake(&mut self.sockets[id ^ 1].writer);
        Poll::Ready(Ok(()))
    }

    pub(super) fn shut_down(&mut self, now: u64, id: SocketId) {
        self.send(now, id, Segment::End);
    }

    pub(super) fn close(&mut self, now: u64, id: SocketId) {
        let Socket { process, machine, phase, is_silent, .. } = self.sockets[id];
        if phase == Phase::Closed {
            return;
        }

        if self.links.interfaces[machine].is_on {
            let has_read_all = self.sockets[id].buffer.is_empty();
            self.send(now, id, if has_read_all { Segment::End } else { Segment::Reset });
        } else if !self.links.reaches(machine, self.sockets[id ^ 1].machine) {
            // Nobody is left to retransmit them.
            self.sockets[id ^ 1].in_transit.clear();
        }
        self.sockets[id] =
            Socket { process, machine, phase: Phase::Closed, is_silent, ..Socket::default() };
    }

    fn send(&mut self, now: u64, sender: SocketId, segment: Segment) {
        let from = self.sockets[sender].machine;
        let receiver = &mut self.sockets[sender ^ 1];
        if receiver.is_silent || matches!(receiver.phase, Phase::Reset | Phase::Closed) {
            return;
        }

        let previous = receiver.in_transit.back().map_or(0, |(arrival, _)| *arrival);
        let bytes = if let Segment::Data(bytes) = segment { bytes } else { 0 };
        let departure = self.links.transmit(now, from, bytes);
        let arrival = previous.max(departure + self.links.delay(from, receiver.machine));
        receiver.in_transit.push_back((arrival, segment));
        if arrival != previous {
            self.endpoints[receiver.process].arrivals.push(Reverse((arrival, sender ^ 1)));
        }
    }

    /// Hands `process` the segments that have arrived.
    pub(super) fn deliver(&mut self, now: u64, process: ProcessId) {
        let endpoint = &mut self.endpoints[process];
        while let Some(&Reverse((arrival, id))) = endpoint.arrivals.peek()
            && arrival <= now
        {
            endpoint.arrivals.pop();
            if !self.links.reaches(self.sockets[id ^ 1].machine, endpoint.machine) {
                continue;
            }

            let socket = &mut self.sockets[id];
            while let Some(&(arrival, segment)) = socket.in_transit.front()
                && arrival <= now
            {
                socket.in_transit.pop_front();
                match segment {
                    Segment::Data(length) => socket.readable += length,
                    Segment::End => socket.phase = Phase::Ended,
                    Segment::Reset => socket.reset(),
                }
                endpoint.active_at = now;
                wake(&mut socket.reader);
            }
        }
    }

    /// Tries again to deliver the segments that found their link blocked.
    pub(super) fn retransmit(&mut self, now: u64) {
        for (id, socket) in self.sockets.iter().enumerate() {
            if !socket.in_transit.is_empty() {
                let arrival = now + self.links.delay(self.sockets[id ^ 1].machine, socket.machine);
                self.endpoints[socket.process].arrivals.push(Reverse((arrival, id)));
            }
        }
    }

    /// Returns both ends of the connections between `machine` and `other`, or any other machine.
    fn between(
        &mut self,
        machine: MachineId,
        other: Option<MachineId>,
    ) -> impl Iterator<Item = &mut Socket> {
        let leads = move |from: &Socket, to: &Socket| {
            from.machine == machine && other.map_or(to.machine != machine, |id| to.machine == id)
        };
        let connections = self.sockets.chunks_mut(2);
        connections
            .filter(move |ends| leads(&ends[0], &ends[1]) || leads(&ends[1], &ends[0]))
            .flatten()
    }

    pub(super) fn reset_between(&mut self, machine: MachineId, other: MachineId) {
        let sockets = self.between(machine, Some(other));
        sockets.filter(|socket| socket.phase != Phase::Closed).for_each(Socket::reset);
    }

    pub(super) fn silence(&mut self, machine: MachineId, other: Option<MachineId>) {
        for socket in self.between(machine, other) {
            socket.is_silent = true;
            socket.in_transit.clear();
        }
    }
}
