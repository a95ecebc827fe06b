//! The server side of one client link, as a sans-IO state machine.
//!
//! # Invariants
//!
//! - No request is accepted before the client's greeting has named the right cluster and group.
//! - Unanswered requests are limited by count and size. At a limit, no more input is read or
//!   parsed.
//! - Each request is answered once.
//! - `Goodbye` is sent after all accepted requests are answered, and no request is accepted after
//!   it.

use core::time::Duration;
use std::collections::BTreeMap;

use bytes::{Buf as _, BytesMut};

use crate::low_level::remote::server::output::Output;
use crate::low_level::remote::wire::{
    self, Answer, Assembler, Done, Frame, GREETING_BYTES_MAX, HEAD_BYTES, Hello, Operation,
    PATIENCE_BYTES, ProtocolError, Request, WAITS_MAX, Welcome,
};
use crate::types::error::{ClientError, Rejection};

/// The number of `Working` frames within a request's patience, and the bounds on their interval.
const SIGNS_PER_PATIENCE: u32 = 10;
const SIGN_INTERVAL_MIN: Duration = Duration::from_millis(10);
const SIGN_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// A feed's page is copied while the output stays below this size, so that small ones share a write.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// Returns how often a node tells a caller with this patience that it is still working.
pub(crate) fn sign_interval(patience: Duration) -> Duration {
    (patience / SIGNS_PER_PATIENCE).clamp(SIGN_INTERVAL_MIN, SIGN_INTERVAL_MAX)
}

/// The backpressure limits of one link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkLimits {
    /// The number of unanswered requests.
    pub(crate) requests: usize,
    /// The total size of their commands and queries.
    pub(crate) request_bytes: usize,
    /// The total size of unsent answers.
    pub(crate) answer_bytes: usize,
}

/// An unanswered request.
#[derive(Clone, Copy, Debug)]
struct Open {
    bytes: usize,
    is_read: bool,
    is_wait: bool,
    has_patience: bool,
}

/// The protocol state of one link.
#[derive(Debug)]
pub(crate) struct ServerConn {
    welcome: Welcome,
    limits: LinkLimits,
    /// The largest frame that the client accepts. `None` until its greeting arrives.
    frame_max: Option<usize>,
    /// See [`Hello::removes_defaults`].
    pub(crate) removes_defaults: bool,
    assembler: Assembler,
    /// Received bytes that are not parsed yet.
    unread: BytesMut,
    open: BTreeMap<u64, Open>,
    open_bytes: usize,
    open_waits: usize,
    /// The number of unanswered requests that have a patience, and the least that any has had.
    open_patient: usize,
    patience_min: Duration,
    /// Whether no request was answered since the last [`ServerConn::tick`].
    is_quiet: bool,
    out: Output,
    /// Whether `Goodbye` has been queued.
    goodbye_queued: bool,
}

impl ServerConn {
    pub(crate) fn new(welcome: Welcome, limits: LinkLimits) -> Self {
        Self {
            welcome,
            limits,
            frame_max: None,
            removes_defaults: false,
            assembler: Assembler::new(GREETING_BYTES_MAX),
            unread: BytesMut::new(),
            open: BTreeMap::new(),
            open_bytes: 0,
            open_waits: 0,
            open_patient: 0,
            patience_min: Duration::MAX,
            is_quiet: false,
            out: Output::default(),
            goodbye_queued: false,
        }
    }

    pub(crate) fn is_greeted(&self) -> bool {
        self.frame_max.is_some()
    }

    /// Returns whether another request can be accepted.
    fn has_capacity(&self) -> bool {
        !self.goodbye_queued
            && self.open.len() - self.open_waits.min(WAITS_MAX) < self.limits.requests
            && self.open_bytes < self.limits.request_bytes
            && self.out.remaining() < self.limits.answer_bytes
    }

    /// Returns whether the caller should read from the link.
    pub(crate) fn wants_bytes(&self) -> bool {
        self.unread.is_empty() && self.has_capacity()
    }

    /// Buffers received bytes. Call it only while [`ServerConn::wants_bytes`] is true.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        assert!(self.unread.is_empty(), "earlier input must be parsed first");
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the next complete request, if the limits allow another.
    pub(crate) fn next(&mut self) -> Result<Option<Request>, ProtocolError> {
        while self.has_capacity() {
            let mut rest = &self.unread[..];
            let body = self.assembler.next(&mut rest)?;
            let parsed = self.unread.len() - rest.len();
            self.unread.advance(parsed);

            let Some(body) = body else { break };
            match wire::decode(body)? {
                Frame::Hello(hello) => self.greet(hello)?,
                Frame::Request(request) if self.is_greeted() => {
                    self.take(&request)?;
                    return Ok(Some(request));
                }
                Frame::Request(_)
                | Frame::Welcome(_)
                | Frame::Answer(_)
                | Frame::Goodbye
                | Frame::Working => {
                    return Err(ProtocolError::UnexpectedFrame);
                }
            }
        }
        Ok(None)
    }

    fn greet(&mut self, hello: Hello) -> Result<(), ProtocolError> {
        if self.is_greeted() {
            return Err(ProtocolError::UnexpectedFrame);
        }
        if (hello.cluster, hello.group) != (self.welcome.cluster, self.welcome.group) {
            return Err(ProtocolError::WrongCluster);
        }

        // A smaller limit could not hold an error message.
        let frame_max = hello.frame_max as usize;
        self.frame_max = Some(frame_max.max(2 * GREETING_BYTES_MAX));
        self.removes_defaults = hello.removes_defaults;
        self.assembler
            .set_frame_max((self.welcome.frame_max as usize).saturating_add(PATIENCE_BYTES));
        wire::encode(self.out.tail(), &Frame::Welcome(self.welcome));
        Ok(())
    }

    fn take(&mut self, request: &Request) -> Result<(), ProtocolError> {
        if request.group.is_some() && !self.welcome.can_route {
            return Err(ProtocolError::Malformed);
        }

        let bytes = request.operation.payload_len();
        let is_read = request.operation.is_read();
        let is_wait = matches!(request.operation, Operation::Wait(_) | Operation::Feed(_));
        let has_patience = request.patience.is_some();
        if self
            .open
            .insert(request.number, Open { bytes, is_read, is_wait, has_patience })
            .is_some()
        {
            return Err(ProtocolError::Number(request.number));
        }
        self.open_bytes += bytes;
        self.open_waits += usize::from(is_wait);

        if let Some(patience) = request.patience {
            self.open_patient += 1;
            self.patience_min = self.patience_min.min(patience);
        }
        Ok(())
    }

    pub(crate) fn owes_answers(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether the client relies on [`ServerConn::tick`].
    pub(crate) fn needs_ticks(&self) -> bool {
        self.open_patient > 0
    }

    /// Queues `Working` if the node `is_alive` and has said nothing since the last call. Returns the
    /// time until the next call.
    pub(crate) fn tick(&mut self, is_alive: bool) -> Duration {
        if core::mem::replace(&mut self.is_quiet, true) && is_alive && !self.out.has_remaining() {
            wire::encode(self.out.tail(), &Frame::Working);
        }
        sign_interval(self.patience_min)
    }

    /// Queues the answer to an accepted request.
    pub(crate) fn answer(&mut self, number: u64, outcome: Result<Done, ClientError>) {
        let open = self.open.remove(&number).expect("only accepted requests are answered");
        self.open_bytes -= open.bytes;
        self.open_waits -= usize::from(open.is_wait);
        self.open_patient -= usize::from(open.has_patience);
        self.is_quiet = false;

        let frame_max = self.frame_max.expect("the greeting precedes all requests");
        let outcome = outcome.and_then(|done| {
            let bytes = done.payload.len() + HEAD_BYTES;
            if bytes <= frame_max {
                return Ok(done);
            }
            Err(if open.is_read {
                let what = format!("{bytes} bytes exceed the client's limit of {frame_max}");
                ClientError::Rejected(Rejection::Answer(what))
            } else {
                ClientError::ReplyNotKept { slot: done.slot }
            })
        });
        match outcome {
            // The page holds room in the feeds' budget, until the link has taken it.
            Ok(done)
                if open.is_wait && self.out.remaining() + done.payload.len() > COPIED_BYTES_MAX =>
            {
                wire::encode_without_payload(self.out.tail(), number, &done);
                self.out.share(done.payload);
            }
            outcome => wire::encode(self.out.tail(), &Frame::Answer(Answer { number, outcome })),
        }
    }

    /// Returns the output buffer. The caller removes the bytes that it sends.
    pub(crate) fn out(&mut self) -> &mut Output {
        &mut self.out
    }

    /// Queues `Goodbye` once all accepted requests are answered. Returns true when all output is
    /// sent.
    pub(crate) fn leave(&mut self) -> bool {
        if self.owes_answers() {
            return false;
        }

        if !self.goodbye_queued {
            self.goodbye_queued = true;
            wire::encode(self.out.tail(), &Frame::Goodbye);
        }
        !self.out.has_remaining()
    }
}
