//! Turns the store's outcomes and errors into Redis replies.

use resp_server::arguments::NOT_AN_INTEGER;
use resp_server::expiry::Scale;
use resp_server::failure::Failure;
use resp_server::resp::Reply;
use shard_store::StoreError;
use shard_store::op::{Kind, Outcome, STRING_BYTES_MAX};

/// The way in which the outcomes of a command become its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// The one outcome as it is.
    Plain,
    /// `OK`, or nil if the condition did not hold.
    Stored,
    /// The number of keys that existed.
    Count,
    /// An array with each string, and nil for any other outcome.
    Strings,
    /// The first item of the list, or nil.
    Item,
    /// The list, or a nil array.
    Items,
    /// The name of the type.
    Type,
    /// The deadline or the time to live.
    Expiry(Scale),
}

impl Shape {
    /// Consumes the outcomes of one command, and returns its reply. `date` reads the clock.
    pub(crate) fn reply(
        self,
        mut outcomes: impl Iterator<Item = Outcome>,
        date: impl FnOnce() -> u64,
    ) -> Reply {
        let exists = |outcome: &Outcome| matches!(outcome, Outcome::Kind(_) | Outcome::Integer(1));
        match self {
            Self::Count => return Reply::Integer(outcomes.map(|it| i64::from(exists(&it))).sum()),
            Self::Strings => return Reply::Array(outcomes.map(string_or_nil).collect()),
            Self::Plain
            | Self::Stored
            | Self::Item
            | Self::Items
            | Self::Type
            | Self::Expiry(_) => {}
        }

        // Only `MSET` has more than one outcome, and they are all the same.
        let outcome = outcomes.next().expect("a command has an operation");
        outcomes.for_each(drop);

        match (self, outcome) {
            (Self::Stored, Outcome::Integer(0)) => Reply::Nil,
            (Self::Stored, Outcome::Integer(_)) => Reply::OK,
            (Self::Item, Outcome::List(mut items)) => items.pop().map_or(Reply::Nil, Reply::Bulk),
            (Self::Items, Outcome::Nil) => Reply::NilArray,
            (Self::Type, Outcome::Nil) => Reply::Simple("none"),
            (Self::Expiry(scale), Outcome::Integer(deadline @ 0..)) => {
                scale.report(deadline.unsigned_abs(), date())
            }
            (_, outcome) => plain(outcome),
        }
    }
}

pub(crate) fn string_or_nil(outcome: Outcome) -> Reply {
    if let Outcome::String(value) = outcome { Reply::Bulk(value) } else { Reply::Nil }
}

pub(crate) fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::String => "string",
        Kind::List => "list",
    }
}

pub(crate) fn plain(outcome: Outcome) -> Reply {
    match outcome {
        Outcome::Nil => Reply::Nil,
        Outcome::Integer(number) => Reply::Integer(number),
        Outcome::String(value) => Reply::Bulk(value),
        Outcome::List(items) => Reply::Array(items.into_iter().map(Reply::Bulk).collect()),
        Outcome::Kind(kind) => Reply::Simple(type_name(kind)),
        Outcome::WrongType => {
            Reply::Error("WRONGTYPE Operation against a key holding the wrong kind of value".into())
        }
        Outcome::NotAnInteger => Reply::Error(NOT_AN_INTEGER.into()),
        Outcome::Overflow => Reply::Error("ERR increment or decrement would overflow".into()),
        Outcome::Unexpected | Outcome::Expiring(..) => unreachable!("the store keeps these"),
        Outcome::TooLong => {
            let why = format!("a string has at most {STRING_BYTES_MAX} bytes");
            Reply::Error(Failure::TooLarge(why).to_string())
        }
    }
}

/// Returns the text of the error reply.
pub(crate) fn failure(error: StoreError) -> String {
    classify(error).to_string()
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn classify(error: StoreError) -> Failure {
    let failure = match error {
        StoreError::Conflict => Failure::Fault,
        StoreError::TooLarge => Failure::TooLarge,
        StoreError::Unavailable(_) => Failure::Busy,
        StoreError::Unknown(_) => Failure::Unknown,
    };
    failure(error.to_string())
}

#[cfg(test)]
mod tests {
    use shard_store::StoreError;

    use super::failure;

    #[test]
    fn only_an_unknown_outcome_is_reported_as_unknown() {
        let unknown = failure(StoreError::Unknown("no reply".into()));
        assert_eq!(unknown, "UNKNOWN no reply; it may be applied, now or later");
        let refused = failure(StoreError::Unavailable("no leader".into()));
        assert_eq!(refused, "BUSY no leader; nothing was done");
    }
}
