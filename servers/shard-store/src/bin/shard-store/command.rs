//! Parses a request into operations on keys, or into another kind of command.
//!
//! Error texts follow Redis, because clients match on them.

use bytes::Bytes;
use resp_server::arguments::{NAME_MAX, integer, uppercase, wrong_number_unless};
use resp_server::builtin::{self, Builtin};
use resp_server::expiry::{Expiry, Requirement, Scale, StringOptions, parse_expire};
use resp_server::failure::Failure;
use resp_server::resp::parse_integer;
use shard_store::key::{Database, Key};
use shard_store::op::{Action, Condition, End, KEY_BYTES_MAX, Op, STRING_BYTES_MAX};

use crate::reply::Shape;
use crate::scan::Scan;
use crate::take::Take;

/// The longest key. A stored key also holds its database, slot and hash.
const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - 7;

/// Operations that run atomically, and the shape of their one reply.
#[derive(Debug)]
pub(crate) struct Data {
    pub(crate) ops: Vec<Op>,
    pub(crate) shape: Shape,
}

impl Data {
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.ops.iter().map(|op| op.key.clone()).collect()
    }
}

/// A parsed request.
#[derive(Debug)]
pub(crate) enum Request {
    Data(Data),
    Take(Take),
    Scan(Scan),
    Select(Database),
    Watch(Vec<Key>),
    Unwatch,
    /// `READONLY` or `READWRITE`.
    AllowStaleReads(bool),
    /// The names of the sections.
    Info(Vec<Bytes>),
    Builtin(Builtin),
}

/// Parses a request on the selected database. The error is the reply.
pub(crate) fn parse(database: Database, arguments: &mut [Bytes]) -> Result<Request, String> {
    let mut upper = [0; NAME_MAX];
    let name = uppercase(&arguments[0], &mut upper);
    let call = Call { name, database, arguments: &arguments[1..] };
    if let Some((action, shape)) = call.on_one_key()? {
        let ops = vec![Op { key: call.key(&call.arguments[0])?, action }];
        return Ok(Request::Data(Data { ops, shape }));
    }

    if let Some(take) = Take::parse(call)? {
        return Ok(Request::Take(take));
    }

    match call.other()? {
        Some(request) => Ok(request),
        None => builtin::parse("shard-store", name, arguments).map(Request::Builtin),
    }
}

/// A command's name in upper case, and the arguments after it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) database: Database,
    pub(crate) arguments: &'a [Bytes],
}

impl<'a> Call<'a> {
    pub(crate) fn exactly<const N: usize>(self) -> Result<&'a [Bytes; N], String> {
        wrong_number_unless(self.arguments.len() == N, self.name)?;
        Ok(self.at_least()?.0)
    }

    /// Returns the first `N` arguments, and the rest.
    pub(crate) fn at_least<const N: usize>(self) -> Result<(&'a [Bytes; N], &'a [Bytes]), String> {
        let split = self.arguments.split_first_chunk();
        split.ok_or_else(|| resp_server::arguments::wrong_number(self.name))
    }

    pub(crate) fn key(self, name: &[u8]) -> Result<Key, String> {
        if name.len() > NAME_BYTES_MAX {
            let why =
                format!("a key has at most {NAME_BYTES_MAX} bytes, this one has {}", name.len());
            return Err(Failure::TooLarge(why).to_string());
        }
        Ok(self.database.key(name))
    }

    pub(crate) fn keys(self) -> Result<Vec<Key>, String> {
        self.at_least::<1>()?;
        self.arguments.iter().map(|name| self.key(name)).collect()
    }

    /// Parses the commands whose first argument is their only key.
    fn on_one_key(self) -> Result<Option<(Action, Shape)>, String> {
        let bare = |action, shape| self.exactly::<1>().map(|_| (action, shape));
        let value = || self.exactly().and_then(|[_, value]| string(value));
        let end = if self.name.starts_with(b"L") { End::Front } else { End::Back };
        Ok(Some(match self.name {
            b"GET" => bare(Action::Get, Shape::Plain)?,
            b"GETDEL" => bare(Action::GetDelete, Shape::Plain)?,
            b"STRLEN" => bare(Action::StringLength, Shape::Plain)?,
            b"LLEN" => bare(Action::ListLength, Shape::Plain)?,
            b"TYPE" => bare(Action::Kind, Shape::Type)?,
            b"INCR" => bare(Action::Increment(1), Shape::Plain)?,
            b"DECR" => bare(Action::Increment(-1), Shape::Plain)?,
            b"INCRBY" => (Action::Increment(integer(&value()?)?), Shape::Plain),
            b"DECRBY" => {
                let delta = integer(&value()?)?.checked_neg();
                (Action::Increment(delta.ok_or("ERR decrement would overflow")?), Shape::Plain)
            }
            b"SET" => {
                let ([_, value], options) = self.at_least()?;
                set(string(value)?, StringOptions::parse(self.name, options)?)
            }
            b"SETNX" => (Action::Set(value()?, Condition::IfAbsent), Shape::Plain),
            b"GETSET" => (Action::GetSet(value()?, Condition::Always), Shape::Plain),
            b"APPEND" => (Action::Append(value()?), Shape::Plain),
            b"LPUSH" | b"RPUSH" => {
                self.at_least::<2>()?;
                (
                    Action::Push(
                        end,
                        self.arguments[1..].iter().map(string).collect::<Result<_, _>>()?,
                    ),
                    Shape::Plain,
                )
            }
            b"LPOP" | b"RPOP" if self.arguments.len() == 1 => (Action::Pop(end, 1), Shape::Item),
            b"LPOP" | b"RPOP" => {
                let count = parse_integer(&value()?).and_then(|count| u64::try_from(count).ok());
                let count = count.ok_or("ERR value is out of range, must be positive")?;
                (Action::Pop(end, count), Shape::Items)
            }
            b"LRANGE" => {
                let [_, first, last] = self.exactly()?;
                (Action::Range(integer(first)?, integer(last)?), Shape::Plain)
            }
            b"LINDEX" => integer(&value()?).map(|at| (Action::Range(at, at), Shape::Item))?,
            b"LREM" => {
                let [_, count, item] = self.exactly()?;
                (Action::Remove(integer(count)?, item.clone()), Shape::Plain)
            }
            b"LTRIM" => {
                let [_, first, last] = self.exactly()?;
                (Action::Trim(integer(first)?, integer(last)?), Shape::Stored)
            }
            _ => return self.on_deadline(),
        }))
    }

    /// Parses those of them that concern the key's deadline.
    fn on_deadline(self) -> Result<Option<(Action, Shape)>, String> {
        let scale = Scale::of(self.name);
        Ok(Some(match self.name {
            b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME" => {
                self.exactly::<1>().map(|_| (Action::Deadline, Shape::Expiry(scale)))?
            }
            b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" => {
                let (expiry, requirement) = parse_expire(self.name, self.arguments)?;
                (Action::Expire(expiry, requirement), Shape::Plain)
            }
            b"PERSIST" => {
                self.exactly::<1>()?;
                (Action::Expire(Expiry::Never, Requirement::HAS_DEADLINE), Shape::Plain)
            }
            b"SETEX" | b"PSETEX" => {
                let [_, time, value] = self.exactly()?;
                let expiry = scale.parse_positive(self.name, time)?;
                (Action::SetExpiring(string(value)?, Condition::Always, expiry), Shape::Stored)
            }
            b"GETEX" => {
                let options = StringOptions::parse(self.name, self.at_least::<1>()?.1)?;
                (options.expiry.map_or(Action::Get, Action::GetExpire), Shape::Plain)
            }
            _ => return Ok(None),
        }))
    }

    fn other(self) -> Result<Option<Request>, String> {
        let on_each = |action: Action, shape| {
            let ops = self.keys()?.into_iter().map(|key| Op { key, action: action.clone() });
            Ok::<_, String>(Request::Data(Data { ops: ops.collect(), shape }))
        };

        let bare = |request| self.exactly::<0>().map(|_| request);
        Ok(Some(match self.name {
            b"MGET" => on_each(Action::Get, Shape::Strings)?,
            b"EXISTS" | b"TOUCH" => on_each(Action::Kind, Shape::Count)?,
            b"DEL" | b"UNLINK" => on_each(Action::Delete, Shape::Count)?,
            b"MSET" => {
                let given = self.arguments.len();
                wrong_number_unless(given > 0 && given.is_multiple_of(2), self.name)?;
                let ops = self.arguments.as_chunks::<2>().0.iter().map(|pair| {
                    let action = Action::Set(string(&pair[1])?, Condition::Always);
                    self.key(&pair[0]).map(|key| Op { key, action })
                });
                Request::Data(Data { ops: ops.collect::<Result<_, _>>()?, shape: Shape::Stored })
            }
            b"SELECT" => Request::Select(match integer(&self.exactly::<1>()?[0])? {
                0 => Database::Hashed,
                1 => Database::Ordered,
                _ => return Err("ERR DB index is out of range".into()),
            }),
            b"WATCH" => Request::Watch(self.keys()?),
            b"UNWATCH" => bare(Request::Unwatch)?,
            b"READONLY" => bare(Request::AllowStaleReads(true))?,
            b"READWRITE" => bare(Request::AllowStaleReads(false))?,
            b"INFO" => Request::Info(self.arguments.to_vec()),
            _ => return Ok(Scan::parse(self)?.map(Request::Scan)),
        }))
    }
}

fn string(argument: &Bytes) -> Result<Bytes, String> {
    if argument.len() > STRING_BYTES_MAX {
        let why = format!("a string has at most {STRING_BYTES_MAX} bytes");
        return Err(Failure::TooLarge(why).to_string());
    }
    Ok(argument.clone())
}

fn set(value: Bytes, options: StringOptions) -> (Action, Shape) {
    let condition = match options.must_exist {
        None => Condition::Always,
        Some(false) => Condition::IfAbsent,
        Some(true) => Condition::IfPresent,
    };

    match (options.returns_old, options.expiry) {
        (false, None) => (Action::Set(value, condition), Shape::Stored),
        (false, Some(expiry)) => (Action::SetExpiring(value, condition, expiry), Shape::Stored),
        (true, None) => (Action::GetSet(value, condition), Shape::Plain),
        (true, Some(expiry)) => (Action::GetSetExpiring(value, condition, expiry), Shape::Plain),
    }
}
