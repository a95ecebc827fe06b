//! `cjson.encode` and `cjson.decode`.

use mlua::{Error, Lua, LuaString, Table, Value};
use serde_json::Value as Json;

use super::sandbox::Limits;
use crate::limits::{SCRIPT_DEPTH_MAX, VALUE_BYTES_MAX};

fn too_large() -> Error {
    Error::runtime(format!(
        "ERR JSON has at most {VALUE_BYTES_MAX} bytes and {SCRIPT_DEPTH_MAX} levels"
    ))
}

pub(super) fn decode(lua: &Lua, text: &LuaString) -> mlua::Result<Value> {
    if text.as_bytes().len() > VALUE_BYTES_MAX {
        return Err(too_large());
    }
    let json = serde_json::from_slice(&text.as_bytes());
    to_lua(lua, json.map_err(|error| Error::runtime(format!("ERR invalid JSON: {error}")))?)
}

fn to_lua(lua: &Lua, json: Json) -> mlua::Result<Value> {
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(flag) => Value::Boolean(flag),
        Json::Number(number) => number.as_f64().map_or(Value::NULL, Value::Number),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(items) => {
            let table = lua.create_table()?;
            items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
            Value::Table(table)
        }
        Json::Object(fields) => {
            let table = lua.create_table()?;
            fields.into_iter().try_for_each(|(name, it)| table.raw_set(name, to_lua(lua, it)?))?;
            Value::Table(table)
        }
    })
}

pub(super) fn encode(lua: &Lua, limits: &Limits, value: &Value) -> mlua::Result<String> {
    let mut encoder = Encoder { lua, limits, out: String::new() };
    encoder.value(value, 0)?;
    Ok(encoder.out)
}

/// Writes fields in the table's order and numbers in Lua's format, as Redis does.
struct Encoder<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    out: String,
}

impl Encoder<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "JSON has no other types")]
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        if depth > SCRIPT_DEPTH_MAX || self.out.len() > VALUE_BYTES_MAX {
            return Err(too_large());
        }

        let text = match value {
            Value::Nil | Value::LightUserData(_) => "null".to_owned(),
            Value::Boolean(flag) => flag.to_string(),
            Value::Integer(_) => self.lua.unpack(value.clone())?,
            Value::Number(number) if number.is_finite() => self.lua.unpack(value.clone())?,
            Value::String(text) if text.as_bytes().len() > VALUE_BYTES_MAX => {
                return Err(too_large());
            }
            Value::String(text) => Json::from(&*text.to_str()?).to_string().replace('/', "\\/"),
            Value::Table(table) => return self.table(table, depth + 1),
            other => {
                return Err(Error::runtime(format!("ERR Cannot serialise {}", other.type_name())));
            }
        };
        self.out += &text;
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.limits.check()?;
        let mut indexes = table.pairs::<Value, Value>().map(|pair| pair.ok()?.0.as_integer());
        let last = indexes.try_fold(0, |last, index| Some(last.max(index.filter(|it| *it > 0)?)));

        if let Some(last @ 1..) = last {
            for index in 1..=last {
                self.out.push(if index == 1 { '[' } else { ',' });
                self.value(&table.raw_get(index)?, depth)?;
            }
            self.out.push(']');
            return Ok(());
        }

        self.out.push('{');
        for (position, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            self.out.extend((position > 0).then_some(','));
            self.value(&Value::String(self.lua.unpack(name)?), depth)?;
            self.out.push(':');
            self.value(&value, depth)?;
        }
        self.out.push('}');
        Ok(())
    }
}
