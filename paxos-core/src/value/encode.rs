//! Encodes batches of commands.
//!
//! A batch caches its own encoding, so the encoder is here and not in `codec`, which imports
//! `value`. `codec` has the decoder and re-exports the public items.

use bytes::{BufMut, Bytes};

use super::{Command, CommandKind};
use crate::ids::LogClock;

/// Length of a batch header.
#[doc(hidden)]
pub const BATCH_HEADER_LEN: usize = 12;
/// Length of a command header.
#[doc(hidden)]
pub const COMMAND_HEADER_LEN: usize = 32;
/// Length of the fields after the header of an open-session command: session id and time to live.
#[doc(hidden)]
pub const OPEN_SESSION_LEN: usize = 24;
/// Length of the fields before the payload of an in-session command: session id and request number.
#[doc(hidden)]
pub const IN_SESSION_LEN: usize = 24;
/// Length of the field after the header of a close-session command: the session id.
#[doc(hidden)]
pub const CLOSE_SESSION_LEN: usize = 16;
/// Length of the fields after the header of a raise-level command: library level, two zero bytes
/// and state machine level.
#[doc(hidden)]
pub const RAISE_LEN: usize = 8;
pub(crate) const COMMAND_VERSION: u8 = 3;

/// Returns the tag byte of a command.
#[doc(hidden)]
pub const fn command_kind(kind: CommandKind) -> u8 {
    match kind {
        CommandKind::Apply => 0,
        CommandKind::OpenSession { .. } => 1,
        CommandKind::InSession { .. } => 2,
        CommandKind::CloseSession { .. } => 3,
        CommandKind::Raise { .. } => 4,
    }
}

pub(super) fn encode_batch(clock: LogClock, commands: &[Command]) -> Bytes {
    let len = BATCH_HEADER_LEN + commands.iter().map(Command::encoded_len).sum::<usize>();
    let mut out = Vec::with_capacity(len);
    out.put_u64_le(clock.millis());
    out.put_u32_le(len_u32(commands.len()));

    for command in commands {
        out.put_u8(command_kind(command.kind));
        out.put_u8(COMMAND_VERSION);
        out.put_u16_le(u16::from(command.is_group));
        out.put_u32_le(len_u32(command.kind.encoded_len() + command.payload.len()));
        out.put_u64_le(command.client.number());
        out.put_u64_le(command.request.number());
        out.put_u64_le(command.acknowledged_below.number());

        match command.kind {
            CommandKind::Apply => {}
            CommandKind::OpenSession { session, ttl } => {
                out.put_u128_le(session.bits());
                out.put_u64_le(ttl.millis());
            }
            CommandKind::InSession { session, request } => {
                out.put_u128_le(session.bits());
                out.put_u64_le(request.number());
            }
            CommandKind::CloseSession { session } => out.put_u128_le(session.bits()),
            CommandKind::Raise { level } => {
                out.put_u16_le(level.library);
                out.put_u16_le(0);
                out.put_u32_le(level.machine);
            }
        }
        out.put_slice(&command.payload);
    }

    assert_eq!(out.len(), len, "a batch's length is known without encoding it");
    out.into()
}

pub(crate) fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("lengths are bounded far below 4 GiB")
}
