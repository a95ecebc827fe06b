//! The state of one conversation: its packets that wait, and when to call the other side.
//!
//! This file calls neither the carrier nor a clock.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use super::format::{self, Party, Sizes};
use crate::limits::Limits;

/// How often the times below are checked. It is also the pause after a call that has failed.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// How long a call is held for an answer. Longer would meet the timeouts of RPC layers, and shorter
/// would cost an idle client more calls.
pub(super) const HOLD: Duration = Duration::from_secs(1);
/// A held call has returned by then. It is shorter than the default time limit of a dial, so that
/// the dial's error can name the cause.
const OVERDUE: Duration = Duration::from_millis(1500);
/// How long a conversation outlasts its connections. The next dial reuses it, and health asks for
/// its fault.
const MEMORY: Duration = Duration::from_secs(30);
/// The most calls that are held. Each may occupy a connection of the RPC layer.
const HELD_MAX: usize = 8;
/// The fewest calls that the dialling side keeps open. With one, an answer that closely follows
/// another would wait for a round trip.
const OPEN_CALLS_MIN: usize = 2;
/// The most calls of `send` at once. It exceeds [`HELD_MAX`], so that no packet waits for a held one.
const CALLS_MAX: usize = 32;

pub(super) struct Conversation {
    other: Party,
    sizes: Sizes,
    queued_bytes_max: usize,
    idle_timeout: Duration,
    /// Where `send` reaches the other side, or `None` if only the responses to its calls do.
    to: Option<Arc<str>>,
    /// Complete messages. Packets join the last one while it waits.
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// The other side's calls, the oldest first.
    held: VecDeque<(Instant, oneshot::Sender<Vec<u8>>)>,
    /// When it was last dialled, or given a packet. Keep-alives renew this while a connection lasts.
    used: Instant,
    /// Since when a `send` has been due or running without any returning.
    waiting_since: Option<Instant>,
    /// Why the last `send` that returned has failed.
    failure: Option<String>,
    responses: Responses,
    last_call: Instant,
    /// The calls to make even without a packet, because the other side has much to say.
    extra_calls: usize,
}

/// What the results of `send` have shown about the layer.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Responses {
    /// It may be one-way, where a message without packets would be of no use.
    NeverSeen,
    Arriving,
    Interrupted,
}

impl Conversation {
    pub(super) fn new(other: Party, sizes: Sizes, limits: &Limits, now: Instant) -> Self {
        Self {
            other,
            sizes,
            queued_bytes_max: limits.socket_buffer_bytes,
            idle_timeout: limits.idle_timeout,
            to: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            held: VecDeque::new(),
            used: now,
            waiting_since: None,
            failure: None,
            responses: Responses::NeverSeen,
            last_call: now,
            extra_calls: 0,
        }
    }

    /// Sends to `address` from now on.
    pub(super) fn direct_to(&mut self, address: &str) {
        if self.to.as_deref() != Some(address) {
            self.to = Some(address.into());
        }
    }

    pub(super) fn note_dial(&mut self, now: Instant) {
        self.used = now;
    }

    pub(super) fn used(&self) -> Instant {
        self.used
    }

    pub(super) fn is_forgotten(&self, now: Instant) -> bool {
        now > self.used + self.idle_timeout + MEMORY
    }

    /// Queues packets of `packet_bytes` each. Returns whether they wait for a `send`.
    pub(super) fn push(&mut self, packets: &[u8], packet_bytes: usize, now: Instant) -> bool {
        self.used = now;
        for packet in packets.chunks(packet_bytes) {
            if self.queued_bytes > self.queued_bytes_max {
                break;
            }
            let last = self.queue.pop_back_if(|last| self.sizes.has_room(last, packet));
            self.queued_bytes -= last.as_ref().map_or(0, Vec::len);
            // The margin is for the packets' lengths.
            let capacity = self.sizes.message.min(packets.len() + 32);
            let mut message = last.unwrap_or_else(|| self.other.empty_message(capacity));

            format::append(&mut message, packet);
            self.queued_bytes += message.len();
            self.queue.push_back(message);
        }

        self.respond();
        if self.to.is_some() {
            self.waiting_since.get_or_insert(now);
        }
        self.to.is_some()
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        self.queue.pop_front().inspect(|message| self.queued_bytes -= message.len())
    }

    /// Keeps a call of the other side, and returns where its response will arrive.
    pub(super) fn hold(&mut self, now: Instant) -> oneshot::Receiver<Vec<u8>> {
        let (call, response) = oneshot::channel();
        self.held.retain(|(_, call)| !call.is_closed());
        self.held.push_back((now, call));
        self.respond();
        self.release(now);
        response
    }

    /// Gives the queued messages to the newest calls, whose callers are the likeliest to be there.
    fn respond(&mut self) {
        while !self.queue.is_empty()
            && let Some((_, call)) = self.held.pop_back()
        {
            if !call.is_closed() {
                drop(call.send(self.pop().expect("the queue is not empty")));
            }
        }
    }

    /// Ends the calls that have been held for too long, or are too many.
    pub(super) fn release(&mut self, now: Instant) {
        while let Some((since, _)) = self.held.front()
            && (self.held.len() > HELD_MAX || now >= *since + HOLD)
            && let Some((_, call)) = self.held.pop_front()
        {
            drop(call.send(self.other.empty_message(0)));
        }
    }

    /// Returns whether the passing of time can end a `send`, or make one due.
    pub(super) fn is_active(&self, now: Instant) -> bool {
        self.waiting_since.is_some() || self.expects_responses(now)
    }

    fn expects_responses(&self, now: Instant) -> bool {
        self.responses != Responses::NeverSeen && now < self.used + self.idle_timeout
    }

    /// Returns whether to call without a packet, so that the other side can answer.
    fn needs_call(&self, running: usize, now: Instant) -> bool {
        let is_short = running < OPEN_CALLS_MIN || self.extra_calls > 0;
        let pause = match self.responses {
            Responses::Arriving if is_short => Duration::ZERO,
            Responses::Interrupted if is_short => TICK,
            // The running calls may have been lost without an error.
            Responses::NeverSeen | Responses::Arriving | Responses::Interrupted => OVERDUE,
        };
        self.expects_responses(now) && now >= self.last_call + pause
    }

    /// Returns the arguments of the next `send`, if one is due beside those that are `running`.
    pub(super) fn next_send(
        &mut self,
        running: usize,
        now: Instant,
    ) -> Option<(Arc<str>, Vec<u8>)> {
        let to = self.to.clone().filter(|_| running < CALLS_MAX)?;
        let message = match self.pop() {
            Some(message) => message,
            None if self.needs_call(running, now) => self.other.empty_message(0),
            None => {
                self.waiting_since = self.waiting_since.filter(|_| running > 0);
                return None;
            }
        };

        self.last_call = now;
        self.extra_calls = self.extra_calls.saturating_sub(1);
        self.waiting_since.get_or_insert(now);
        Some((to, message))
    }

    /// Records the end of a `send`: the length of its response, or why it has failed.
    pub(super) fn note_outcome(&mut self, outcome: Result<usize, String>, now: Instant) {
        self.waiting_since = Some(now);
        match outcome {
            Ok(length @ 1..) => {
                self.responses = Responses::Arriving;
                // A call fetches one message per round trip. As in TCP's slow start, the calls
                // double for as long as they return full.
                if length > self.sizes.message / 2 {
                    self.extra_calls = CALLS_MAX.min(self.extra_calls + 2);
                }
            }
            _ if self.responses == Responses::Arriving => self.responses = Responses::Interrupted,
            _ => {}
        }
        self.failure = outcome.err();
    }

    /// Returns what is wrong with `send`, unless the last one has succeeded and none is overdue.
    pub(super) fn fault(&self, now: Instant) -> Option<String> {
        let waited = self.waiting_since.map(|since| now.saturating_duration_since(since));
        match waited.filter(|waited| *waited > OVERDUE) {
            Some(waited) => Some(blocked_for(waited)),
            None => self.failure.clone(),
        }
    }
}

pub(super) fn blocked_for(waited: Duration) -> String {
    format!("the carrier's `send` has not returned for {:.0} s", waited.as_secs_f64())
}
