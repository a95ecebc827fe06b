//! Converts between Lua values and requests or replies, by Redis's rules for RESP2.
#![expect(clippy::wildcard_enum_match_arm, reason = "most types of Lua have no counterpart")]

use bytes::Bytes;
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::failure::Failure;
use crate::limits::{LONG_REPLY_BYTES_MAX, REQUEST_BYTES_MAX, SCRIPT_DEPTH_MAX};
use crate::resp::Reply;

pub(super) fn strings(lua: &Lua, strings: &[Bytes]) -> mlua::Result<Value> {
    to_lua(lua, Reply::Array(strings.iter().cloned().map(Reply::Bulk).collect()))
}

/// Returns a table's field if it is a string.
pub(super) fn field(table: &Table, name: &str) -> Option<String> {
    table.raw_get::<Value>(name).ok()?.as_string().map(LuaString::to_string_lossy)
}

/// Converts the arguments of `redis.call`. `format` is `string.format`. The error is the reply.
pub(super) fn request(arguments: MultiValue, format: &Function) -> Result<Vec<Bytes>, String> {
    if arguments.is_empty() {
        return Err("ERR Please specify at least one argument for this redis lib call".into());
    }

    let mut bytes = 0;
    let convert = |argument| {
        let text = match argument {
            Value::String(text) => Some(text),
            Value::Integer(_) | Value::Number(_) => format.call(("%.17g", argument)).ok(),
            _ => None,
        };
        let text = text.ok_or("ERR Lua redis lib command arguments must be strings or integers")?;

        bytes += text.as_bytes().len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(format!("ERR a command has at most {REQUEST_BYTES_MAX} bytes"));
        }
        Ok(Bytes::copy_from_slice(&text.as_bytes()))
    };
    arguments.into_iter().map(convert).collect()
}

pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let tagged = |tag: &str, text: &str| lua.create_table_from([(tag, text)]).map(Value::Table);
    match reply {
        Reply::Simple(text) => tagged("ok", text),
        Reply::Status(text) => tagged("ok", &text),
        Reply::Error(text) => tagged("err", &text),
        Reply::Integer(number) => Ok(Value::Integer(number)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Verbatim(text) => lua.create_string(text).map(Value::String),
        Reply::Nil | Reply::NilArray => Ok(Value::Boolean(false)),
        Reply::Map(entries) => {
            let items = entries.into_iter().flat_map(|(name, value)| [Reply::text(name), value]);
            to_lua(lua, Reply::Array(items.collect()))
        }
        Reply::Array(items) => {
            let table = lua.create_table()?;
            items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
            Ok(Value::Table(table))
        }
    }
}

/// Converts a script's result, which may contain itself.
pub(super) fn to_reply(value: &Value) -> Result<Reply, Failure> {
    let mut room = LONG_REPLY_BYTES_MAX;
    bounded_reply(value, SCRIPT_DEPTH_MAX, &mut room).ok_or_else(|| {
        Failure::TooLarge(format!(
            "a script's result has at most {LONG_REPLY_BYTES_MAX} bytes and {SCRIPT_DEPTH_MAX} levels"
        ))
    })
}

fn bounded_reply(value: &Value, depth: usize, room: &mut usize) -> Option<Reply> {
    let mut reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        // Redis on x86 returns this for a number that does not fit.
        Value::Integer(i64::MAX) => Reply::Integer(i64::MIN),
        Value::Number(number) if number.is_nan() || *number as i64 == i64::MAX => {
            Reply::Integer(i64::MIN)
        }
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Table(table) => (field(table, "err").map(Reply::Error))
            .or_else(|| field(table, "ok").map(Reply::Status))
            .unwrap_or(Reply::Array(Vec::new())),
        _ => Reply::Nil,
    };
    *room = room.checked_sub(reply.bytes())?;

    if let (Value::Table(table), Reply::Array(items)) = (value, &mut reply) {
        for item in table.sequence_values::<Value>() {
            items.push(bounded_reply(&item.ok()?, depth.checked_sub(1)?, room)?);
        }
    }
    Some(reply)
}
