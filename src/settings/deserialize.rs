//! `Deserialize` for settings that are a table in an application's own config file.
//!
//! The table is read whole before it is validated. An error raised at a key would make some parsers
//! quote its line, and serde's own errors quote values; either may be a secret.

use core::fmt;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::apply::Entry;
use super::error::Origin;
use super::value::Value;
use super::{Settings, SettingsError, keys};

/// Takes the keys of docs/settings.md from any self-describing format. Relative paths are relative
/// to the working directory, and a null counts as unset.
impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Tree::Table(table) = Tree::deserialize(deserializer)? else {
            return Err(D::Error::custom("expected a table of settings"));
        };
        let mut entries = Vec::new();
        flatten("", table, &mut entries).map_err(D::Error::custom)?;
        Self::default().apply(entries).map_err(D::Error::custom)
    }
}

fn flatten(
    prefix: &str,
    table: Vec<(String, Tree)>,
    entries: &mut Vec<Entry>,
) -> Result<(), SettingsError> {
    for (key, tree) in table {
        let name = format!("{prefix}{key}");
        let is_key = keys::find(&name).is_some();
        match tree {
            Tree::Null if is_key || keys::is_table(&name) => {}
            Tree::Table(inner) if keys::is_table(&name) || !(is_key || inner.is_empty()) => {
                flatten(&format!("{name}."), inner, entries)?;
            }
            Tree::Null | Tree::Table(_) | Tree::Leaf(_) => {
                if entries.iter().any(|entry| entry.key.name == name) {
                    return Err(SettingsError::new(format!("{name} is set twice")));
                }
                entries.push(Entry::named(&name, tree.into_value(), Origin::Table)?);
            }
        }
    }
    Ok(())
}

/// Any value of a self-describing format.
enum Tree {
    Null,
    Leaf(Value),
    Table(Vec<(String, Tree)>),
}

impl Tree {
    fn into_value(self) -> Value {
        match self {
            Self::Null => Value::Other("null"),
            Self::Leaf(value) => value,
            Self::Table(_) => Value::Other("a table"),
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a setting")
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<Tree, E> {
        Ok(Tree::Leaf(Value::Boolean(flag)))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Tree, E> {
        self.visit_i128(number.into())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Tree, E> {
        self.visit_i128(number.into())
    }

    fn visit_i128<E: Error>(self, number: i128) -> Result<Tree, E> {
        Ok(Tree::Leaf(Value::Integer(number)))
    }

    fn visit_u128<E: Error>(self, number: u128) -> Result<Tree, E> {
        self.visit_i128(number.try_into().unwrap_or(i128::MAX))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Tree, E> {
        Ok(Tree::Leaf(Value::Other("a decimal number")))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Leaf(Value::Text(text.to_owned())))
    }

    fn visit_unit<E: Error>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        Tree::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element::<Tree>()? {
            items.push(item.into_value());
        }
        Ok(Tree::Leaf(Value::List(items)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut table = Vec::new();
        while let Some(pair) = access.next_entry()? {
            table.push(pair);
        }
        Ok(Tree::Table(table))
    }
}
