//! What one endpoint's socket, inbox and jobs share: its conversations, and the packets that have arrived.
//!
//! # Invariants
//!
//! - The table's lock is taken before a conversation's.
//! - No lock is held while the user's code runs, which includes dropping its futures and its endpoint.

use core::task::Waker;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_env::{random, time};
use quinn::udp::Transmit;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::conversation::Conversation;
use super::format::{self, Party, Side, Sizes};
use super::job::{self, Job};
use super::sends::{SendFn, Sending, Sends};
use crate::limits::Limits;
use crate::send_errors::SendErrors;

/// The most conversations that other processes have begun: twice the port's connections. Anybody can
/// begin one, so a new one displaces the least used. That side's next message brings it back.
const ACCEPTED_MAX: usize = 4096;
/// What a message costs beside its packets while it waits, so that tiny ones are limited too.
const MESSAGE_OVERHEAD: usize = 128;

pub(super) struct Hub {
    this: Weak<Self>,
    pub(super) sizes: Sizes,
    pub(super) limits: Limits,
    pub(super) errors: SendErrors,
    runtime: Handle,
    /// `None` once it is closed.
    table: Mutex<Option<Table>>,
    arrivals: Mutex<Arrivals>,
}

#[derive(Default)]
struct Table {
    /// `None` until the carrier has opened. It keeps the user's endpoint.
    send: Option<SendFn>,
    /// Each conversation, by its other side.
    entries: BTreeMap<Party, Arc<Entry>>,
    dialled: BTreeMap<String, Party>,
}

struct Entry {
    conversation: Arc<Mutex<Conversation>>,
    sends: Job,
}

#[derive(Default)]
struct Arrivals {
    /// Each message's sender, the packets that quinn has yet to take, and its share of `bytes`.
    messages: VecDeque<(Party, Bytes, usize)>,
    bytes: usize,
    reader: Option<Waker>,
}

impl Hub {
    pub(super) fn new(sizes: Sizes, limits: &Limits, errors: SendErrors) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            sizes,
            limits: limits.clone(),
            errors,
            runtime: Handle::current(),
            table: Mutex::new(Some(Table::default())),
            arrivals: Mutex::default(),
        })
    }

    pub(super) fn send_with(&self, send: SendFn) {
        if let Some(table) = &mut *self.table.lock() {
            table.send = Some(send);
        }
    }

    /// Ends the running and the held calls, and drops the user's endpoint.
    pub(super) fn close(&self) {
        let table = self.table.lock().take();
        drop(table);
    }

    fn new_entry(&self, other: Party) -> Arc<Entry> {
        let conversation = Conversation::new(other, self.sizes, &self.limits, time::now());
        let conversation = Arc::new(Mutex::new(conversation));
        let mut sends = Sends::new(Weak::clone(&self.this), other, Arc::clone(&conversation));
        let pool = if other.side == Side::Dialling { &job::TO_CALLERS } else { &job::TO_DIALLED };
        let sends = Job::new(self.runtime.clone(), pool, Box::new(move |cx| sends.poll(cx)));
        Arc::new(Entry { conversation, sends })
    }

    /// Returns the address under which quinn reaches the node at `address`, unless it is closed.
    pub(super) fn dial(&self, address: &str) -> Option<SocketAddr> {
        let mut table = self.table.lock();
        let table = table.as_mut()?;
        let new = || Party { side: Side::Accepting, conversation: random::next_u64() };
        let other = *table.dialled.entry(address.to_owned()).or_insert_with(new);

        let entry = table.entries.entry(other).or_insert_with(|| self.new_entry(other));
        let mut conversation = entry.conversation.lock();
        conversation.direct_to(address);
        conversation.note_dial(time::now());
        Some(other.address())
    }

    pub(super) fn fault(&self, address: &str) -> Option<String> {
        let other = *self.table.lock().as_ref()?.dialled.get(address)?;
        self.find(other)?.conversation.lock().fault(time::now())
    }

    fn find(&self, other: Party) -> Option<Arc<Entry>> {
        self.table.lock().as_ref()?.entries.get(&other).cloned()
    }

    /// Returns the conversation with a side that has dialled, and begins it if necessary.
    fn accept(&self, other: Party) -> Option<Arc<Entry>> {
        let mut guard = self.table.lock();
        let Table { entries, dialled, .. } = guard.as_mut()?;
        let mut displaced = None;
        if !entries.contains_key(&other) && entries.len() >= dialled.len() + ACCEPTED_MAX {
            let accepted = entries.iter().filter(|(party, _)| party.side == Side::Dialling);
            let (&least_used, _) =
                accepted.min_by_key(|(_, old)| old.conversation.lock().used())?;
            displaced = entries.remove(&least_used);
        }

        let entry = Arc::clone(entries.entry(other).or_insert_with(|| self.new_entry(other)));
        drop(guard);
        drop(displaced);
        Some(entry)
    }

    /// Implements [`super::MessageInbox::deliver`].
    pub(super) fn deliver(&self, from: &str, mut message: Bytes) {
        let Some(sender) = format::take_header(&mut message) else { return };
        let is_expected = match sender.side {
            Side::Dialling => {
                self.accept(sender).map(|entry| entry.conversation.lock().direct_to(from)).is_some()
            }
            Side::Accepting => self.find(sender).is_some(),
        };
        if is_expected {
            self.arrive(sender, message);
        }
    }

    /// Takes the request of a call, and returns where its response will arrive.
    pub(super) fn hold(&self, mut request: Bytes) -> Option<oneshot::Receiver<Vec<u8>>> {
        let sender = format::take_header(&mut request).filter(|it| it.side == Side::Dialling)?;
        let response = self.accept(sender)?.conversation.lock().hold(time::now());
        self.arrive(sender, request);
        Some(response)
    }

    /// Takes what a `send` to `other` has returned. Returns its length, or why it is wrong.
    pub(super) fn take_response(&self, other: Party, response: Vec<u8>) -> Result<usize, String> {
        let length = response.len();
        let mut response = Bytes::from(response);
        if format::take_header(&mut response) == Some(other) {
            self.arrive(other, response);
        } else if length > 0 {
            return Err("the carrier's `send` returned other bytes than `answer` did".to_owned());
        }
        Ok(length)
    }

    fn arrive(&self, sender: Party, packets: Bytes) {
        let mut arrivals = self.arrivals.lock();
        if packets.is_empty() || arrivals.bytes > self.limits.socket_buffer_bytes {
            return;
        }

        let bytes = packets.len() + MESSAGE_OVERHEAD;
        arrivals.bytes += bytes;
        arrivals.messages.push_back((sender, packets, bytes));
        let reader = arrivals.reader.take();
        drop(arrivals);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Returns the next packet and its sender, or else wakes `reader` when there is one.
    pub(super) fn next_packet(&self, reader: &Waker) -> Option<(SocketAddr, Bytes)> {
        let arrivals = &mut *self.arrivals.lock();
        while let Some((sender, packets, bytes)) = arrivals.messages.front_mut() {
            if let Some(packet) = format::take_packet(packets) {
                return Some((sender.address(), packet));
            }
            arrivals.bytes -= *bytes;
            arrivals.messages.pop_front();
        }
        arrivals.reader = Some(reader.clone());
        None
    }

    /// Queues quinn's packets. Those of a forgotten conversation are lost.
    pub(super) fn transmit(&self, transmit: &Transmit<'_>) {
        let entry = Party::at(transmit.destination).and_then(|other| self.find(other));
        let Some(entry) = entry else { return };
        let packet_bytes = transmit.segment_size.unwrap_or(usize::MAX);
        let is_due = entry.conversation.lock().push(transmit.contents, packet_bytes, time::now());
        if is_due {
            entry.sends.wake();
        }
    }

    /// Returns a call of the user's `send` that has yet to be polled, unless the hub is closed.
    pub(super) fn send(&self, to: Arc<str>, message: Vec<u8>) -> Option<Sending> {
        self.table.lock().as_ref()?.send.as_ref().map(|send| send(to, message))
    }

    /// Does what the time has made due. Returns whether the hub is still open.
    pub(super) fn tick(&self) -> bool {
        let now = time::now();
        let mut guard = self.table.lock();
        let Some(Table { entries, dialled, .. }) = guard.as_mut() else { return false };

        let mut forgotten = Vec::new();
        entries.retain(|_, entry| {
            let mut conversation = entry.conversation.lock();
            conversation.release(now);
            if conversation.is_forgotten(now) {
                forgotten.push(Arc::clone(entry));
                return false;
            }
            if conversation.is_active(now) {
                entry.sends.wake();
            }
            true
        });
        dialled.retain(|_, other| entries.contains_key(other));
        drop(guard);
        drop(forgotten);
        true
    }
}
