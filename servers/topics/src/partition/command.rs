//! The commands of a partition, and their encoding in the replicated log.

use bytes::Bytes;
use paxos::types::codec::{CodecError, CommandCodec, Encoded};
use serde::{Deserialize, Serialize};

use super::BATCH_BYTES_MAX;
use super::expiry::Expiry;
use crate::kafka::ErrorCode;
use crate::records::Header;
use crate::timeline::Timeline;

const VERSION: u8 = 1;

/// A change to a partition.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Command {
    /// Appends record batches.
    Append(Append),
    /// Deletes the segments and producers that are beyond their limits.
    Expire(Timeline, Expiry),
    /// Deletes the records below an offset.
    DeleteBelow(i64),
}

/// Batches to append, in order.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Append {
    /// The command has no effect unless the partition ends here. One whose outcome was unknown can
    /// therefore not take effect after its successor.
    pub end_offset: i64,
    /// The leader's timeline.
    pub timeline: Timeline,
    /// When to start a new segment.
    pub rolling: Rolling,
    /// See [`super::LogConfig::inherited_producers_below`].
    pub inherited_producers_below: i64,
    /// Batches that passed [`crate::records::validate`]. [`Codec`] writes them after the fields.
    #[serde(skip)]
    pub batches: Vec<Bytes>,
}

/// The limits of a segment. Commands carry them, so that all replicas cut at the same batch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Rolling {
    /// Its size, unless it holds a single batch.
    pub bytes: u64,
    /// The time from its first append to its last.
    pub ms: u64,
}

/// The result of a [`Command`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Reply {
    /// The base offset of each batch, or why it was refused.
    Appended(Vec<Result<i64, ErrorCode>>),
    /// The start offset after a deletion.
    StartsAt(i64),
    /// The command's offset does not fit the partition's end. Nothing has changed.
    WrongOffset,
}

/// Copies records once to encode them and never to decode them, which serde cannot do.
#[derive(Clone, Copy, Debug)]
pub struct Codec;

impl CommandCodec<Command> for Codec {
    fn encode(&self, command: &Command) -> Result<Bytes, CodecError> {
        let mut fields = vec![VERSION];
        postcard::to_extend(command, &mut fields).map_err(invalid)?;
        let mut parts = vec![&fields[..]];
        if let Command::Append(append) = command {
            parts.extend(append.batches.iter().map(|batch| &batch[..]));
        }
        Ok(parts.concat().into())
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Command, CodecError> {
        let fields = bytes.strip_prefix(&[VERSION]).ok_or_else(|| invalid("unknown version"))?;
        let (mut command, rest) = postcard::take_from_bytes(fields).map_err(invalid)?;

        let mut rest = bytes.slice(bytes.len() - rest.len()..).share();
        while !rest.is_empty() {
            let Command::Append(append) = &mut command else { return Err(invalid("extra bytes")) };
            let size = Header::parse(&rest).map_err(invalid)?.size;
            if size > rest.len().min(BATCH_BYTES_MAX) {
                return Err(invalid("a batch is truncated or too large"));
            }
            append.batches.push(rest.split_to(size));
        }
        Ok(command)
    }
}

fn invalid(cause: impl std::fmt::Display) -> CodecError {
    CodecError(format!("invalid partition command: {cause}"))
}
