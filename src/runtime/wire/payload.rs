//! The payload of a log command: one state machine command, or a group of them (protocol.md, S9).

use core::num::NonZeroU32;

use bytes::{BufMut, Bytes};
use paxos_core::codec::COMMAND_HEADER_LEN;

use crate::types::codec::{CodecError, CommandCodec, Encoded, short_lived};

/// The size of the length prefix of each command in a group.
const LENGTH: usize = 4;

/// The encoded command or commands for the state machine.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Payload {
    pub(crate) bytes: Bytes,
    /// Whether `bytes` holds several length-prefixed commands.
    pub(crate) is_group: bool,
    /// Whether `bytes` is in a block with other requests, which the log must not keep.
    pub(crate) is_short_lived: bool,
    /// The generation of the approvals that cover the commands (rule U6). It is never sent.
    pub(crate) approval: Option<NonZeroU32>,
}

impl Payload {
    pub(crate) fn new(bytes: Bytes, is_group: bool) -> Self {
        Self { bytes, is_group, is_short_lived: false, approval: None }
    }

    pub(crate) fn one(bytes: Bytes) -> Self {
        Self::new(bytes, false)
    }

    /// Returns the bytes from the first command on.
    pub(crate) fn start_of_first(&self) -> &[u8] {
        if self.is_group { self.bytes.get(LENGTH..).unwrap_or_default() } else { &self.bytes }
    }

    /// Returns a payload of the same kind, with each command replaced.
    pub(crate) fn with_commands(&self, mut commands: Vec<Bytes>) -> Self {
        if self.is_group { Self::join(&commands) } else { Self::one(commands.remove(0)) }
    }

    /// Encodes a command and checks that it decodes.
    pub(crate) fn encode<C: 'static>(
        codec: &dyn CommandCodec<C>,
        command: &C,
    ) -> Result<Self, CodecError> {
        let bytes = codec.encode(command)?;
        Self::one(bytes).checked(codec)
    }

    /// Like [`Payload::encode`], for a payload that a log keeps only as a copy.
    pub(crate) fn encode_short_lived<C: 'static>(
        codec: &dyn CommandCodec<C>,
        command: &C,
    ) -> Result<Self, CodecError> {
        let bytes = codec.encode_short_lived(command)?;
        Self { is_short_lived: bytes.len() <= short_lived::LEN_MAX, ..Self::one(bytes) }
            .checked(codec)
    }

    /// Returns bytes that the log may keep.
    pub(crate) fn into_lasting(self) -> Bytes {
        if self.is_short_lived { Bytes::copy_from_slice(&self.bytes) } else { self.bytes }
    }

    /// Encodes a group of commands and checks that they decode.
    pub(crate) fn group<C: 'static>(
        codec: &dyn CommandCodec<C>,
        commands: &[C],
    ) -> Result<Self, CodecError> {
        let mut bytes = Vec::new();
        for command in commands {
            let start = bytes.len();
            bytes.put_u32_le(0);
            codec.encode_to(command, &mut bytes)?;
            let length = u32::try_from(bytes.len() - start - LENGTH);
            let length =
                length.map_err(|_| CodecError("a command exceeds 4 GiB; split it".to_owned()))?;
            bytes[start..start + LENGTH].copy_from_slice(&length.to_le_bytes());
        }
        Self::new(bytes.into(), true).checked(codec)
    }

    /// Makes a group of encoded commands, each far below 4 GiB.
    pub(crate) fn join(commands: &[Bytes]) -> Self {
        let mut bytes = Vec::with_capacity(commands.iter().map(|part| LENGTH + part.len()).sum());
        for command in commands {
            bytes.extend_from_slice(&(command.len() as u32).to_le_bytes());
            bytes.extend_from_slice(command);
        }
        Self::new(bytes.into(), true)
    }

    fn checked<C: 'static>(self, codec: &dyn CommandCodec<C>) -> Result<Self, CodecError> {
        if !codec.encode_includes_check() {
            for part in parts(&self.bytes, self.is_group) {
                codec.check(part?.with_nesting_max(codec.nesting_max()))?;
            }
        }
        Ok(self)
    }
}

/// Splits a payload into its commands. Ends after the first error.
pub(crate) fn parts(
    bytes: &Bytes,
    is_group: bool,
) -> impl Iterator<Item = Result<Encoded<'_>, CodecError>> {
    let mut left = Encoded::new(bytes);
    let mut is_left = !is_group || !bytes.is_empty();
    core::iter::from_fn(move || {
        if !core::mem::take(&mut is_left) {
            return None;
        }
        if !is_group {
            return Some(Ok(left));
        }

        let Some((part, rest)) = left.split_part() else {
            return Some(Err(CodecError("a group of commands is cut short".to_owned())));
        };

        left = rest;
        is_left = !left.is_empty();
        Some(Ok(part))
    })
}

/// Returns the number of commands in a payload.
pub(crate) fn count(bytes: &Bytes, is_group: bool) -> usize {
    if is_group { parts(bytes, true).count() } else { 1 }
}

/// Returns a payload's size for the batch limit. Each command of a group is charged a header, so a
/// group is no more work than a batch.
pub(crate) fn weight(payload: &Payload) -> usize {
    let count = count(&payload.bytes, payload.is_group);
    payload.bytes.len() + count.max(1) * COMMAND_HEADER_LEN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::codec::Postcard;

    fn read(payload: &Payload) -> Result<Vec<String>, CodecError> {
        parts(&payload.bytes, payload.is_group).map(|part| Postcard.decode(part?)).collect()
    }

    #[test]
    fn log_shares_only_a_long_command_with_its_caller() {
        for len in [0, 64, 300, 510, 511, 3000] {
            let command = "a".repeat(len);
            let payload = Payload::encode_short_lived(&Postcard, &command).expect("it is text");
            let lasting = payload.clone().into_lasting();

            assert_eq!(lasting.is_unique(), lasting.len() <= short_lived::LEN_MAX, "{len}");
            assert_eq!(read(&Payload::one(lasting)), Ok(vec![command]));
        }
    }

    #[test]
    fn group_decodes_in_order_and_rejects_partial_command() {
        let commands = ["set a", "", "set b"].map(str::to_owned);
        let group = Payload::group(&Postcard, &commands).expect("text can be written");
        assert_eq!(read(&group), Ok(commands.to_vec()));

        let ends = [0, LENGTH + 6, 2 * LENGTH + 7, group.bytes.len()];
        for length in 0..group.bytes.len() {
            let cut = Payload::new(group.bytes.slice(..length), true);
            assert_eq!(read(&cut).is_ok(), ends.contains(&length), "{length}");
        }

        assert_eq!(weight(&group), group.bytes.len() + 3 * COMMAND_HEADER_LEN);
        let alone = Payload::one(Bytes::from_static(b"\x01a"));
        assert_eq!(read(&alone), Ok(vec!["a".to_owned()]));
    }
}
