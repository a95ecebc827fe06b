//! Parses a request's arguments into a map operation or a locally answered command.
//!
//! Error texts follow Redis, because clients match on them. Key and value limits are enforced here,
//! so an operation that this module returns can be executed.

use bytes::Bytes;
use resp_server::arguments::{
    NAME_MAX, NOT_AN_INTEGER, integer, key, keys, shown, uppercase, value, wrong_number_unless,
};
use resp_server::builtin::{self, Builtin};
use resp_server::expiry::{Expiry, Requirement, Scale, StringOptions, parse_expire};
use resp_server::resp::{Reply, parse_integer};
use resp_server::scan::{Filter, check_flush, parse_keys, parse_scan};
use resp_server::script::ScriptCommand;
use resp_server::session::SessionCommand;

use crate::limits::{TRANSACTION_SCAN_KEYS_MAX, VALUE_BYTES_MAX};
use crate::store::{Condition, Op, Outcome, Read, Refusal, Write};

/// A parsed request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Request {
    /// A command that a transaction can queue. It has an operation on the map exactly if its reply
    /// is [`Deferred::Outcome`].
    Command(Option<Op>, Deferred),
    Script(ScriptCommand),
    /// The keys, or the reason why they cannot be watched.
    Watch(Result<Vec<Bytes>, String>),
    Unwatch,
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
            Builtin::Script(command) => Self::Script(command),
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
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Shape {
    Plain,
    /// 1 if the write was done, else 0.
    Flag,
    /// The type of a key, from whether it exists.
    Type,
    /// The deadline or the time to live of a key.
    Expiry(Scale),
    /// The next cursor, and the keys that pass.
    Page(Box<Filter>),
    /// The keys that pass, if the page is the last.
    Keys(Box<Filter>),
}

impl Shape {
    pub fn reply(&self, outcome: Outcome) -> Reply {
        let bulk = |value: Option<Bytes>| value.map_or(Reply::Nil, Reply::Bulk);
        let names = |keys: Vec<Bytes>, filter: &Filter| {
            let passing = keys.into_iter().filter(|key| filter.accepts(key, "string"));
            Reply::Array(passing.map(Reply::Bulk).collect())
        };

        match (self, outcome) {
            (_, Outcome::Refused(why)) => Reply::Error(refusal(why)),
            (Self::Flag, outcome) => Reply::Integer((outcome == Outcome::Done).into()),
            (Self::Type, Outcome::Integer(0)) => Reply::Simple("none"),
            (Self::Type, _) => Reply::Simple("string"),
            (Self::Expiry(scale), Outcome::Deadline { deadline, now }) => {
                scale.report(deadline, now)
            }
            (Self::Expiry(_), Outcome::Integer(0)) => Reply::Integer(-2),
            (Self::Expiry(_), _) => Reply::Integer(-1),
            (Self::Page(filter), Outcome::Page(keys, next)) => {
                Reply::Array(vec![Reply::Bulk(next.to_string().into()), names(keys, filter)])
            }
            (Self::Keys(filter), Outcome::Page(keys, 0)) => names(keys, filter),
            (Self::Keys(_), _) => {
                Reply::Error("TOOLARGE too many keys for KEYS in a transaction".into())
            }
            (Self::Plain, Outcome::Done) => Reply::OK,
            (Self::Plain, Outcome::Integer(number)) => Reply::Integer(number),
            (Self::Plain, Outcome::Value(value)) => bulk(value),
            (Self::Plain, Outcome::Values(all)) => {
                Reply::Array(all.into_iter().map(bulk).collect())
            }
            (Self::Plain | Self::Page(_), _) => unreachable!("the shape fits the operation"),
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

    let (read, shape) = match name {
        b"TYPE" => (Read::Exists(exactly(2).and_then(|()| keys(arguments))?), Shape::Type),
        b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME" => {
            exactly(2)?;
            (Read::Deadline(key(arguments, 1)?), Shape::Expiry(Scale::of(name)))
        }
        b"SCAN" => {
            let (cursor, count, filter) = parse_scan(&arguments[1..])?;
            (Read::Scan { cursor, count }, Shape::Page(Box::new(filter)))
        }
        b"KEYS" => {
            let shape = Shape::Keys(Box::new(parse_keys(&arguments[1..])?));
            (Read::Scan { cursor: 0, count: TRANSACTION_SCAN_KEYS_MAX }, shape)
        }
        b"GET" => {
            exactly(2)?;
            (Read::Get(key(arguments, 1)?), Shape::Plain)
        }
        b"GETEX" if given == 2 => (Read::Get(key(arguments, 1)?), Shape::Plain),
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
    let plain = StringOptions::default();

    let write = match name {
        b"SET" => {
            at_least(3)?;
            set(StringOptions::parse(name, &arguments[3..])?, arguments)?
        }
        b"SETNX" => exactly(3)
            .and_then(|()| set(StringOptions { must_exist: Some(false), ..plain }, arguments))?,
        b"GETSET" => exactly(3)
            .and_then(|()| set(StringOptions { returns_old: true, ..plain }, arguments))?,
        b"SETEX" | b"PSETEX" => {
            exactly(4)?;
            let expiry = Some(Scale::of(name).parse_positive(name, &arguments[2])?);
            arguments.swap(2, 3);
            set(StringOptions { expiry, ..plain }, arguments)?
        }
        b"GETEX" => {
            at_least(2)?;
            let expiry = StringOptions::parse(name, &arguments[2..])?.expiry;
            Write::GetExpire(key(arguments, 1)?, expiry.unwrap_or(Expiry::Keep))
        }
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" => {
            let (expiry, requirement) = parse_expire(name, &arguments[1..])?;
            Write::Expire(key(arguments, 1)?, expiry, requirement)
        }
        b"PERSIST" => {
            exactly(2)?;
            Write::Expire(key(arguments, 1)?, Expiry::Never, Requirement::HAS_DEADLINE)
        }
        b"FLUSHDB" | b"FLUSHALL" => check_flush(&arguments[1..]).map(|()| Write::Flush)?,
        b"GETDEL" => Write::GetDel(exactly(2).and_then(|()| key(arguments, 1))?),
        b"DEL" | b"UNLINK" => Write::Del(at_least(2).and_then(|()| keys(arguments))?),
        b"DELEX" => {
            at_least(2)?;
            if let Some(option) = arguments.get(2) {
                return Err(unsupported(name, option));
            }
            Write::Del(keys(arguments)?)
        }
        b"INCR" => exactly(2).and_then(|()| add(arguments, 1))?,
        b"DECR" => exactly(2).and_then(|()| add(arguments, -1))?,
        b"INCRBY" | b"DECRBY" => {
            exactly(3)?;
            let amount = integer(&arguments[2])?;
            let delta = if name == b"INCRBY" { Some(amount) } else { amount.checked_neg() };
            add(arguments, delta.ok_or("ERR decrement would overflow")?)?
        }
        b"APPEND" => {
            exactly(3)?;
            Write::Append { key: key(arguments, 1)?, value: value(arguments, 2)? }
        }
        b"MSET" => {
            wrong_number_unless(given >= 3 && given % 2 == 1, name)?;
            Write::MSet(pairs(&mut arguments[1..])?)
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
        b"UNWATCH" => return wrong_number_unless(given == 1, name).map(|()| Request::Unwatch),
        b"WATCH" => {
            return wrong_number_unless(given > 1, name).map(|()| Request::Watch(keys(arguments)));
        }
        b"SELECT" => {
            wrong_number_unless(given == 2, name)?;
            match parse_integer(&arguments[1]) {
                Some(0) => Reply::OK,
                Some(_) => return Err("ERR DB index is out of range".into()),
                None => return Err(NOT_AN_INTEGER.into()),
            }
        }
        _ => return Ok(builtin::parse("kv", name, arguments)?.into()),
    };
    Ok(Request::ready(reply))
}

fn unsupported(name: &[u8], option: &[u8]) -> String {
    format!("ERR the option {} of {} is not supported here", shown(option), shown(name))
}

fn set(options: StringOptions, arguments: &mut [Bytes]) -> Result<Write, String> {
    let key = key(arguments, 1)?;
    let value = value(arguments, 2)?;
    let old = options.returns_old;
    let condition = match options.must_exist {
        None => Condition::Always,
        Some(false) => Condition::Absent,
        Some(true) => Condition::Present,
    };

    Ok(match options.expiry {
        None => Write::Set { key, value, condition, old },
        Some(expiry) => Write::SetExpiring { key, value, condition, old, expiry },
    })
}

fn add(arguments: &mut [Bytes], delta: i64) -> Result<Write, String> {
    Ok(Write::Add { key: key(arguments, 1)?, delta })
}

fn pairs(arguments: &mut [Bytes]) -> Result<Vec<(Bytes, Bytes)>, String> {
    arguments
        .as_chunks_mut::<2>()
        .0
        .iter_mut()
        .map(|pair| Ok((key(pair, 0)?, value(pair, 1)?)))
        .collect()
}

/// `MSETEX count key value... [options]`, which without options is `MSET`.
fn msetex(arguments: &mut [Bytes]) -> Result<Write, String> {
    let count = parse_integer(&arguments[1]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or("ERR invalid numkeys value")?;
    let split = arguments[2..].split_at_mut_checked(count.saturating_mul(2));
    let (arguments, options) = split.ok_or("ERR wrong number of key-value pairs")?;

    let is_unsupported =
        |it: &&Bytes| matches!(uppercase(it, &mut [0; NAME_MAX]), b"NX" | b"XX" | b"GET");
    if let Some(option) = options.iter().find(is_unsupported) {
        return Err(unsupported(b"MSETEX", option));
    }

    Ok(match StringOptions::parse(b"MSETEX", options)?.expiry {
        None => Write::MSet(pairs(arguments)?),
        Some(expiry) => Write::MSetExpiring(pairs(arguments)?, expiry),
    })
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

/// Returns the error reply for a refused operation.
fn refusal(refusal: Refusal) -> String {
    match refusal {
        Refusal::NotAnInteger => NOT_AN_INTEGER.into(),
        Refusal::Changed => unreachable!("it is the outcome of a whole command"),
        Refusal::Overflow => "ERR increment or decrement would overflow".into(),
        Refusal::ValueTooLarge => format!(
            "TOOLARGE a value has at most {VALUE_BYTES_MAX} bytes, this one would have more; \
             nothing was done"
        ),
        Refusal::ReplyTooLarge => {
            "TOOLARGE the values exceed the reply limit: request fewer keys".into()
        }
    }
}
