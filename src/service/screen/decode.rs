//! Decodes a remote client's commands and queries for the program's function, also on a host that has
//! no replica of their group.
//!
//! # Invariants
//!
//! - The function sees all of a request. The replica may run a later release, so a request of which
//!   this one would ignore a part goes no further.
//! - A command that the function leaves alone keeps its bytes. Members of an earlier release may know
//!   only the client's names for its fields.

use core::any::Any;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{Command, Request};
use crate::app::{QueryHandler, Read};
use crate::runtime::compat;
use crate::runtime::wire::payload::{self, Payload};
use crate::settings::Codec;
use crate::types::codec::inspector::Schema;
use crate::types::codec::{
    Cbor, CodecError, CommandCodec, DEFAULT_NESTING_MAX, Encoded, Limits, Postcard, checked,
};
use crate::types::error::Rejection;
use crate::types::machine::StateMachine;

/// The reason why a request goes no further.
#[derive(Debug)]
pub(crate) enum Stop {
    Rejected(Rejection),
    /// This release would not read all of a command. Holds the objection.
    Unsupported(String),
    /// This release cannot read an app's query. Holds the answer that a replica would give, after
    /// which the client may revise the query.
    Unread(Bytes),
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<CodecError> for Stop {
    fn from(error: CodecError) -> Self {
        Self::Rejected(Rejection::Codec(error.0))
    }
}

type Ask<'a> = &'a dyn Fn(Request<'_>) -> Result<(), Rejection>;

/// [`screen_commands`] for one type of state machine.
pub(crate) type CommandScreen = fn(Codec, &mut Payload, Ask<'_>) -> Result<Rewritten, Stop>;

/// The schema with which this release has encoded a command again, if it has and the codec has one.
pub(crate) type Rewritten = Option<Schema>;

/// Shows each command to `ask`, and replaces those that it changes.
pub(crate) fn screen_commands<M: StateMachine>(
    codec: Codec,
    payload: &mut Payload,
    ask: Ask<'_>,
) -> Result<Rewritten, Stop> {
    let codec: &dyn CommandCodec<M::Command> = match codec {
        Codec::Cbor => &Cbor,
        Codec::Postcard => &Postcard,
    };

    let mut commands = Vec::new();
    let mut has_changes = false;
    for part in payload::parts(&payload.bytes, payload.is_group) {
        let part = part?.with_nesting_max(codec.nesting_max());
        let mut value = decode_command::<M>(codec, part)?;
        let mut is_changed = false;
        ask(Request::Command(Command { value: &mut value, is_changed: &mut is_changed }))?;

        commands.push(if is_changed {
            Payload::encode(codec, &value)?.bytes
        } else {
            part.share()
        });
        has_changes |= is_changed;
    }

    if commands.is_empty() {
        // An empty group is written to the log too, and moves its session on.
        ask(Request::Session)?;
    } else if has_changes {
        *payload = payload.with_commands(commands);
    }
    Ok(codec.inspector().filter(|_| has_changes).map(|inspector| inspector.schema))
}

fn decode_command<M: StateMachine>(
    codec: &dyn CommandCodec<M::Command>,
    bytes: Encoded<'_>,
) -> Result<M::Command, Stop> {
    let Some(inspector) = codec.inspector() else { return Ok(codec.decode(bytes)?) };
    match (inspector.decode)(bytes) {
        Ok((command, false)) => Ok(command),
        // A replica also knows what earlier releases have sent. Without one, the rule of queries holds.
        Ok((command, true)) => compat::check_query(inspector.schema, &bytes, M::removed_fields())
            .map(|()| command)
            .map_err(Stop::Unsupported),
        Err(error) if compat::is_well_formed(&Payload::one(bytes.share())) => {
            Err(Stop::Unsupported(error.0))
        }
        Err(error) => Err(error.into()),
    }
}

type DecodeQuery = dyn Fn(&[u8]) -> Result<Box<dyn Any>, Stop> + Send + Sync;

/// Decodes the queries of one type of state machine.
pub(crate) struct QueryDecoder(Box<DecodeQuery>);

impl QueryDecoder {
    pub(crate) fn of_machine<M: StateMachine<Query: DeserializeOwned>>() -> Self {
        Self(Box::new(|bytes| Ok(Box::new(decode_query::<M::Query>(bytes)?))))
    }

    /// The handler chooses the type, so a client cannot pass one type of query off as another.
    pub(crate) fn of_app<S: 'static>(handler: QueryHandler<S>) -> Self {
        Self(Box::new(move |bytes| match handler.decode(&decode_query::<Read<S>>(bytes)?) {
            Ok(query) => Ok(query),
            Err(answer) => {
                let limits = Limits::response(DEFAULT_NESTING_MAX);
                Err(Stop::Unread(checked::encode_one_way(&answer, limits)?))
            }
        }))
    }

    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Box<dyn Any>, Stop> {
        self.0(bytes)
    }
}

fn decode_query<Q: DeserializeOwned>(bytes: &[u8]) -> Result<Q, CodecError> {
    checked::decode(bytes, Some(Limits::request(DEFAULT_NESTING_MAX)))
}
