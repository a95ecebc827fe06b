//! Parses a request's arguments into a map operation or a locally answered command.
//!
//! Error texts follow Redis, because clients match on them. Key and value limits are enforced here,
//! so an operation that this module returns can be executed.

use bytes::Bytes;
use resp_server::arguments::{NAME_MAX, key, keys, shown, uppercase, value, wrong_number_unless};
use resp_server::builtin::{self, Builtin};
use resp_server::resp::{Reply, parse_integer};
use resp_server::session::SessionCommand;

use crate::limits::VALUE_BYTES_MAX;
use crate::store::{Condition, Op, Outcome, Read, Refusal, Write};

/// A parsed request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Request {
    /// A command that a transaction can queue. It has an operation on the map exactly if its reply
    /// is [`Deferred::Outcome`].
    Command(Option<Op>, Deferred),
    Multi,
    Exec,
    Discard,
    /// Discard the transaction and reset the session.
    Reset,
    /// Send this reply and close the connection.
    Close(Reply),
}

impl Request {
    /// Returns a request that is answered with a fixed reply.
    pub fn ready(reply: Reply) -> Self {
        Self::Command(None, Deferred::Ready(reply))
    }
}

impl From<Builtin> for Request {
    fn from(builtin: Builtin) -> Self {
        match builtin {
            Builtin::Reply(reply) => Self::ready(reply),
            Builtin::Session(command) => Self::Command(None, Deferred::Session(command)),
            Builtin::Multi => Self::Multi,
            Builtin::Exec => Self::Exec,
            Builtin::Discard => Self::Discard,
            Builtin::Reset => Self::Reset,
            Builtin::Close(reply) => Self::Close(reply),
        }
    }
}

/// A reply that is produced when the replies before it have been written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Deferred {
    /// The outcome of the next operation.
    Outcome(Shape),
    Ready(Reply),
    Info(Vec<InfoSection>),
    Session(SessionCommand),
}

/// How an outcome becomes a reply. Several Redis commands share one replicated operation and differ
/// only in this, so they need no new command in the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Shape {
    Plain,
    /// 1 if the write was done, else 0.
    Flag,
    /// The type of a key, from whether it exists.
    Type,
    /// The time to live of a key, from whether it exists: no key expires.
    Expiry,
    /// Always 0: there was no expiry to remove.
    Zero,
}

impl Shape {
    pub fn reply(self, outcome: Outcome) -> Reply {
        let bulk = |value: Option<Bytes>| value.map_or(Reply::Nil, Reply::Bulk);
        match (self, outcome) {
            (_, Outcome::Refused(why)) => Reply::Error(refusal(why)),
            (Self::Flag, outcome) => Reply::Integer((outcome == Outcome::Done).into()),
            (Self::Type, Outcome::Integer(0)) => Reply::Simple("none"),
            (Self::Type, _) => Reply::Simple("string"),
            (Self::Expiry, Outcome::Integer(0)) => Reply::Integer(-2),
            (Self::Expiry, _) => Reply::Integer(-1),
            (Self::Zero, _) => Reply::Integer(0),
            (Self::Plain, Outcome::Done) => Reply::OK,
            (Self::Plain, Outcome::Integer(number)) => Reply::Integer(number),
            (Self::Plain, Outcome::Value(value)) => bulk(value),
            (Self::Plain, Outcome::Values(all)) => {
                Reply::Array(all.into_iter().map(bulk).collect())
            }
        }
    }
}

/// A section of `INFO`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum InfoSection {
    All,
    Server,
    Clients,
    Memory,
    Stats,
    Paxos,
    Snapshots,
    Keyspace,
}

/// An operation, and the shape of its reply.
type Shaped = (Op, Shape);

/// Parses a request, taking its arguments.
pub fn parse(arguments: &mut [Bytes]) -> Request {
    let mut upper = [0; NAME_MAX];
    let name = uppercase(&arguments[0], &mut upper);
    dispatch(name, arguments).unwrap_or_else(|error| Request::ready(Reply::Error(error)))
}

fn dispatch(name: &[u8], arguments: &mut [Bytes]) -> Result<Request, String> {
    let shaped = match read(name, arguments)? {
        None => write(name, arguments)?,
        found => found,
    };
    match shaped {
        Some((op, shape)) => Ok(Request::Command(Some(op), Deferred::Outcome(shape))),
        None => local(name, arguments),
    }
}

/// Parses the commands that read the map.
fn read(name: &[u8], arguments: &mut [Bytes]) -> Result<Option<Shaped>, String> {
    let given = arguments.len();
    let exactly = |count: usize| wrong_number_unless(given == count, name);
    let at_least = |count: usize| wrong_number_unless(given >= count, name);
    let mut exists = || exactly(2).and_then(|()| keys(arguments)).map(Read::Exists);

    let (read, shape) = match name {
        b"TYPE" => (exists()?, Shape::Type),
        b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME" => (exists()?, Shape::Expiry),
        b"PERSIST" => (exists()?, Shape::Zero),
        b"GET" => {
            exactly(2)?;
            (Read::Get(key(arguments, 1)?), Shape::Plain)
        }
        b"GETEX" => {
            at_least(2)?;
            only_option(name, &arguments[2..], Some(b"PERSIST"))?;
            (Read::Get(key(arguments, 1)?), Shape::Plain)
        }
        b"EXISTS" | b"TOUCH" => {
            at_least(2)?;
            (Read::Exists(keys(arguments)?), Shape::Plain)
        }
        b"STRLEN" => {
            exactly(2)?;
            (Read::StrLen(key(arguments, 1)?), Shape::Plain)
        }
        b"MGET" => {
            at_least(2)?;
            (Read::MGet(keys(arguments)?), Shape::Plain)
        }
        b"DBSIZE" => {
            exactly(1)?;
            (Read::DbSize, Shape::Plain)
        }
        _ => return Ok(None),
    };
    Ok(Some((Op::Read(read), shape)))
}

/// Parses the commands that may change the map.
fn write(name: &[u8], arguments: &mut [Bytes]) -> Result<Option<Shaped>, String> {
    let given = arguments.len();
    let exactly = |count: usize| wrong_number_unless(given == count, name);
    let at_least = |count: usize| wrong_number_unless(given >= count, name);

    let write = match name {
        b"SET" => {
            at_least(3)?;
            let (condition, old) = set_options(&arguments[3..])?;
            set(arguments, condition, old)?
        }
        b"SETNX" => exactly(3).and_then(|()| set(arguments, Condition::Absent, false))?,
        b"GETSET" => exactly(3).and_then(|()| set(arguments, Condition::Always, true))?,
        b"GETDEL" => Write::GetDel(exactly(2).and_then(|()| key(arguments, 1))?),
        b"DEL" | b"UNLINK" => Write::Del(at_least(2).and_then(|()| keys(arguments))?),
        b"DELEX" => {
            at_least(2)?;
            only_option(name, &arguments[2..], None)?;
            Write::Del(keys(arguments)?)
        }
        b"INCR" => exactly(2).and_then(|()| add(arguments, 1))?,
        b"DECR" => exactly(2).and_then(|()| add(arguments, -1))?,
        b"INCRBY" | b"DECRBY" => {
            exactly(3)?;
            let amount = parse_integer(&arguments[2]).ok_or(NOT_AN_INTEGER)?;
            let delta = if name == b"INCRBY" { Some(amount) } else { amount.checked_neg() };
            add(arguments, delta.ok_or("ERR decrement would overflow")?)?
        }
        b"APPEND" => {
            exactly(3)?;
            Write::Append { key: key(arguments, 1)?, value: value(arguments, 2)? }
        }
        b"MSET" => {
            wrong_number_unless(given >= 3 && given % 2 == 1, name)?;
            mset(&mut arguments[1..])?
        }
        b"MSETEX" => at_least(4).and_then(|()| msetex(arguments))?,
        _ => return Ok(None),
    };
    let shape = if matches!(name, b"SETNX" | b"MSETEX") { Shape::Flag } else { Shape::Plain };
    Ok(Some((Op::Write(write), shape)))
}

/// Parses the commands that do not use the map.
fn local(name: &[u8], arguments: &mut [Bytes]) -> Result<Request, String> {
    let given = arguments.len();
    let reply = match name {
        b"INFO" => {
            return Ok(Request::Command(None, Deferred::Info(info_sections(&arguments[1..]))));
        }
        b"UNWATCH" => wrong_number_unless(given == 1, name).map(|()| Reply::OK)?,
        b"WATCH" => return Err("ERR WATCH is not supported: no key is watched".into()),
        b"SELECT" => {
            wrong_number_unless(given == 2, name)?;
            match parse_integer(&arguments[1]) {
                Some(0) => Reply::OK,
                Some(_) => return Err("ERR DB index is out of range".into()),
                None => return Err("ERR invalid DB index".into()),
            }
        }
        _ => return Ok(builtin::parse("kv", name, arguments)?.into()),
    };
    Ok(Request::ready(reply))
}

/// Returns the condition of a `SET`, and whether it asks for the old value.
fn set_options(options: &[Bytes]) -> Result<(Condition, bool), String> {
    let mut condition = Condition::Always;
    let mut old = false;
    for option in options {
        let mut upper = [0; NAME_MAX];
        match (uppercase(option, &mut upper), condition) {
            (b"NX", Condition::Always | Condition::Absent) => condition = Condition::Absent,
            (b"XX", Condition::Always | Condition::Present) => condition = Condition::Present,
            (b"GET", _) => old = true,
            // No key has an expiry to keep.
            (b"KEEPTTL", _) => {}
            (b"EX" | b"PX" | b"EXAT" | b"PXAT" | b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE", _) => {
                return Err(format!(
                    "ERR the option {} of SET is not supported here: NX, XX and GET are",
                    shown(option)
                ));
            }
            _ => return Err("ERR syntax error".into()),
        }
    }
    Ok((condition, old))
}

/// Refuses all options of a command but one that has no effect here.
fn only_option(name: &[u8], options: &[Bytes], allowed: Option<&[u8]>) -> Result<(), String> {
    let is_allowed = |option: &&Bytes| allowed.is_some_and(|it| option.eq_ignore_ascii_case(it));
    options.iter().find(|option| !is_allowed(option)).map_or(Ok(()), |option| {
        Err(format!("ERR the option {} of {} is not supported here", shown(option), shown(name)))
    })
}

fn set(arguments: &mut [Bytes], condition: Condition, old: bool) -> Result<Write, String> {
    Ok(Write::Set { key: key(arguments, 1)?, value: value(arguments, 2)?, condition, old })
}

fn add(arguments: &mut [Bytes], delta: i64) -> Result<Write, String> {
    Ok(Write::Add { key: key(arguments, 1)?, delta })
}

fn mset(pairs: &mut [Bytes]) -> Result<Write, String> {
    let pairs = pairs.chunks_exact_mut(2).map(|pair| Ok((key(pair, 0)?, value(pair, 1)?)));
    pairs.collect::<Result<_, _>>().map(Write::MSet)
}

/// `MSETEX count key value... [options]`, which without options is `MSET`.
fn msetex(arguments: &mut [Bytes]) -> Result<Write, String> {
    let count = parse_integer(&arguments[1]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or("ERR invalid numkeys value")?;
    let split = arguments[2..].split_at_mut_checked(count.saturating_mul(2));
    let (pairs, options) = split.ok_or("ERR wrong number of key-value pairs")?;
    only_option(b"MSETEX", options, Some(b"KEEPTTL"))?;
    mset(pairs)
}

/// Returns the sections that `INFO` names, each once. Unknown ones are left out, as in Redis.
fn info_sections(names: &[Bytes]) -> Vec<InfoSection> {
    if names.is_empty() {
        return vec![InfoSection::All];
    }

    let mut sections = Vec::new();
    for name in names {
        let section = match uppercase(name, &mut [0; NAME_MAX]) {
            b"ALL" | b"DEFAULT" | b"EVERYTHING" => return vec![InfoSection::All],
            b"SERVER" => InfoSection::Server,
            b"CLIENTS" => InfoSection::Clients,
            b"MEMORY" => InfoSection::Memory,
            b"STATS" => InfoSection::Stats,
            b"PAXOS" => InfoSection::Paxos,
            b"SNAPSHOTS" => InfoSection::Snapshots,
            b"KEYSPACE" => InfoSection::Keyspace,
            _ => continue,
        };

        if !sections.contains(&section) {
            sections.push(section);
        }
    }
    sections
}

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// Returns the error reply for a refused operation.
fn refusal(refusal: Refusal) -> String {
    match refusal {
        Refusal::NotAnInteger => NOT_AN_INTEGER.into(),
        Refusal::Overflow => "ERR increment or decrement would overflow".into(),
        Refusal::ValueTooLarge => format!(
            "TOOLARGE a value has at most {VALUE_BYTES_MAX} bytes, this one would have more; \
             nothing was done"
        ),
        Refusal::ReplyTooLarge => format!(
            "TOOLARGE the values exceed the reply limit of {} bytes: request fewer keys",
            crate::limits::REPLY_BYTES_MAX
        ),
    }
}
