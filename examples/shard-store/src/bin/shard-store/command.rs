//! Parses a request into operations on keys, or into another kind of command.
//!
//! Error texts follow Redis, because clients match on them.

use bytes::Bytes;
use resp_server::arguments::{NAME_MAX, shown, uppercase, wrong_number_unless};
use resp_server::builtin::{self, Builtin};
use resp_server::failure::Failure;
use resp_server::resp::parse_integer;
use shard_store::key::{Database, Key};
use shard_store::op::{Action, Condition, End, KEY_BYTES_MAX, Op};

use crate::reply::{NOT_AN_INTEGER, Shape};
use crate::scan::Scan;

pub(crate) const SYNTAX_ERROR: &str = "ERR syntax error";

/// The longest key. A stored key also holds its database, slot and hash.
const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - 7;

/// Operations that run atomically, and the shape of their one reply.
#[derive(Debug)]
pub(crate) struct Data {
    pub(crate) ops: Vec<Op>,
    pub(crate) shape: Shape,
}

/// A parsed request.
#[derive(Debug)]
pub(crate) enum Request {
    Data(Data),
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

    fn keys(self) -> Result<Vec<Key>, String> {
        self.at_least::<1>()?;
        self.arguments.iter().map(|name| self.key(name)).collect()
    }

    /// Parses the commands whose first argument is their only key.
    fn on_one_key(self) -> Result<Option<(Action, Shape)>, String> {
        let bare = |action, shape| self.exactly::<1>().map(|_| (action, shape));
        let value = || self.exactly().map(|[_, value]| value.clone());
        let end = if self.name.starts_with(b"L") { End::Front } else { End::Back };
        Ok(Some(match self.name {
            b"GET" => bare(Action::Get, Shape::Plain)?,
            b"GETDEL" => bare(Action::GetDelete, Shape::Plain)?,
            b"STRLEN" => bare(Action::StringLength, Shape::Plain)?,
            b"LLEN" => bare(Action::ListLength, Shape::Plain)?,
            b"TYPE" => bare(Action::Kind, Shape::Type)?,
            b"TTL" | b"PTTL" => bare(Action::Kind, Shape::Expiry)?,
            b"INCR" => bare(Action::Increment(1), Shape::Plain)?,
            b"DECR" => bare(Action::Increment(-1), Shape::Plain)?,
            b"INCRBY" => (Action::Increment(integer(&value()?)?), Shape::Plain),
            b"DECRBY" => {
                let delta = integer(&value()?)?.checked_neg();
                (Action::Increment(delta.ok_or("ERR decrement would overflow")?), Shape::Plain)
            }
            b"SET" => self.at_least().and_then(|([_, value], options)| set(value, options))?,
            b"SETNX" => (Action::Set(value()?, Condition::IfAbsent), Shape::Plain),
            b"GETSET" => (Action::GetSet(value()?, Condition::Always), Shape::Plain),
            b"APPEND" => (Action::Append(value()?), Shape::Plain),
            b"LPUSH" | b"RPUSH" => {
                self.at_least::<2>()?;
                (Action::Push(end, self.arguments[1..].to_vec()), Shape::Plain)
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
            b"EXISTS" => on_each(Action::Kind, Shape::Count)?,
            b"DEL" | b"UNLINK" => on_each(Action::Delete, Shape::Count)?,
            b"MSET" => {
                let given = self.arguments.len();
                wrong_number_unless(given > 0 && given.is_multiple_of(2), self.name)?;
                let ops = self.arguments.chunks_exact(2).map(|pair| {
                    let action = Action::Set(pair[1].clone(), Condition::Always);
                    self.key(&pair[0]).map(|key| Op { key, action })
                });
                Request::Data(Data { ops: ops.collect::<Result<_, _>>()?, shape: Shape::Stored })
            }
            b"SELECT" => Request::Select(match parse_integer(&self.exactly::<1>()?[0]) {
                Some(0) => Database::Hashed,
                Some(1) => Database::Ordered,
                Some(_) => return Err("ERR DB index is out of range".into()),
                None => return Err("ERR invalid DB index".into()),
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

pub(crate) fn integer(argument: &[u8]) -> Result<i64, String> {
    parse_integer(argument).ok_or_else(|| NOT_AN_INTEGER.into())
}

fn set(value: &Bytes, options: &[Bytes]) -> Result<(Action, Shape), String> {
    let mut condition = Condition::Always;
    let mut returns_old = false;
    for option in options {
        match (uppercase(option, &mut [0; NAME_MAX]), condition) {
            (b"NX", Condition::Always | Condition::IfAbsent) => condition = Condition::IfAbsent,
            (b"XX", Condition::Always | Condition::IfPresent) => condition = Condition::IfPresent,
            (b"GET", _) => returns_old = true,
            // No key has an expiry to keep.
            (b"KEEPTTL", _) => {}
            (b"EX" | b"PX" | b"EXAT" | b"PXAT" | b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE", _) => {
                return Err(format!(
                    "ERR the option {} of SET is not supported here: NX, XX and GET are",
                    shown(option)
                ));
            }
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }

    Ok(if returns_old {
        (Action::GetSet(value.clone(), condition), Shape::Plain)
    } else {
        (Action::Set(value.clone(), condition), Shape::Stored)
    })
}
