//! Reassembles frames from a stream's bytes.
//!
//! # Invariants
//!
//! - An oversized length is refused before any allocation, and buffers grow with the bytes
//!   received, not the bytes announced.
//! - Frames are copied, so none keeps a network buffer alive. Small frames that arrive together
//!   share one buffer of limited size, and a large frame has its own.

use bytes::Bytes;
use paxos_core::port::Channel;
use smallvec::SmallVec;

use crate::wire::{self, HEADER_LEN, Header, WireError};

/// Frames up to this size share a buffer.
const SMALL: usize = 1024;
/// The size limit of a shared buffer, and so the most memory that one small frame keeps alive.
const GROUP_MAX: usize = 16 * 1024;
/// The initial buffer size for a large frame.
const LARGE_FIRST: usize = 64 * 1024;

/// The frames that have arrived together.
pub(crate) type Received = SmallVec<(Channel, Bytes), 1>;

#[derive(Debug)]
pub(crate) struct Assembler {
    frame_max: u32,
    state: State,
    /// The bodies of small frames. The last may be incomplete.
    group: Vec<u8>,
    /// The channel and end offset of each complete frame in `group`.
    ends: Vec<(Channel, usize)>,
    frames: Received,
    /// The number of bytes that the stream has carried.
    received: usize,
}

#[derive(Debug)]
enum State {
    Header([u8; HEADER_LEN], usize),
    Small(Channel, usize),
    Large(Channel, Vec<u8>, usize),
    Skip(usize),
}

impl State {
    const START: Self = Self::Header([0; HEADER_LEN], 0);
}

impl Assembler {
    pub(crate) fn new(frame_max: u32) -> Self {
        Self {
            frame_max,
            state: State::START,
            group: Vec::new(),
            ends: Vec::new(),
            frames: Received::new(),
            received: 0,
        }
    }

    /// Consumes the next bytes of the stream.
    pub(crate) fn feed(&mut self, mut rest: &[u8]) -> Result<(), WireError> {
        self.received = self.received.saturating_add(rest.len());
        while !rest.is_empty() {
            match &mut self.state {
                State::Header(header, filled) => {
                    let count = rest.len().min(HEADER_LEN - *filled);
                    let (now, after) = rest.split_at(count);
                    header[*filled..*filled + count].copy_from_slice(now);
                    *filled += count;
                    rest = after;
                    if *filled == HEADER_LEN {
                        let header = wire::parse_header(*header, self.frame_max)?;
                        self.begin(header);
                    }
                }
                State::Small(channel, missing) => {
                    let count = rest.len().min(*missing);
                    let (now, after) = rest.split_at(count);
                    self.group.extend_from_slice(now);
                    *missing -= count;
                    rest = after;

                    if *missing == 0 {
                        self.ends.push((*channel, self.group.len()));
                        self.state = State::START;
                        if self.group.len() > GROUP_MAX - SMALL {
                            self.flush_group();
                        }
                    }
                }
                State::Large(channel, buffer, missing) => {
                    let count = rest.len().min(*missing);
                    let (now, after) = rest.split_at(count);
                    grow(buffer, count, *missing, self.received);
                    buffer.extend_from_slice(now);
                    *missing -= count;
                    rest = after;

                    if *missing == 0 {
                        let whole = (*channel, core::mem::take(buffer).into());
                        self.frames.push(whole);
                        self.state = State::START;
                    }
                }
                State::Skip(missing) => {
                    let count = rest.len().min(*missing);
                    *missing -= count;
                    rest = &rest[count..];
                    if *missing == 0 {
                        self.state = State::START;
                    }
                }
            }
        }
        Ok(())
    }

    /// Takes the complete frames, in order.
    pub(crate) fn take(&mut self) -> Received {
        self.flush_group();
        core::mem::take(&mut self.frames)
    }

    fn begin(&mut self, header: Header) {
        let len = header.len as usize;
        self.state = match header.channel {
            None if len == 0 => State::START,
            None => State::Skip(len),
            Some(channel) if len == 0 => {
                self.ends.push((channel, self.group.len()));
                State::START
            }
            Some(channel) if len <= SMALL => State::Small(channel, len),
            Some(channel) => {
                self.flush_group();
                State::Large(channel, Vec::new(), len)
            }
        };
    }

    /// Moves the complete frames in `group` to `frames`, backed by one buffer.
    fn flush_group(&mut self) {
        let Some(&(_, end)) = self.ends.last() else {
            return;
        };

        let mut rest = Bytes::copy_from_slice(&self.group[..end]);
        let mut start = 0;
        self.frames.reserve(self.ends.len());
        for (channel, end) in self.ends.drain(..) {
            // Unlike a slice, this allocates nothing for a frame that is alone.
            self.frames.push((channel, rest.split_to(end - start)));
            start = end;
        }
        self.group.drain(..end);
    }
}

/// Reserves `count` more bytes for a frame that still lacks `missing`, and no more than the stream
/// has `received`. A busy stream's frames are thus allocated once, at exactly their length.
fn grow(buffer: &mut Vec<u8>, count: usize, missing: usize, received: usize) {
    if buffer.capacity() - buffer.len() < count {
        let more = received.max(LARGE_FIRST).min(missing);
        buffer.reserve_exact(more);
    }
}
