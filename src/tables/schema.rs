//! The tables that a release declares, and the checks that it reads stored rows as they were meant.

use core::any::TypeId;
use core::fmt;
use core::marker::PhantomData;
use core::ops::Bound;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};

use serde::{Serialize, de::DeserializeOwned};

use super::database::End;
use super::key::{self, Key, PAST};
use super::rows::{Bounds, PREFIX_BYTES, ROW, Row};
use super::state::State;
use crate::codec::cbor::loss::Loss;
use crate::codec::cbor::stored::{self, Defaults};

/// The number of rows at the ends of a table that a release must be able to read before it starts.
pub(super) const SAMPLE_ROWS: usize = 16;

/// The value of a [`Table`]: anything that [`crate::Cbor`] can encode.
pub trait Value: Serialize + DeserializeOwned + 'static {}

impl<V: Serialize + DeserializeOwned + 'static> Value for V {}

/// The name and the types of an ordered map on disk. Declare it as a constant, and list it in
/// [`TableApp::TABLES`](super::TableApp::TABLES). It is empty until a command inserts a row.
pub struct Table<K, V> {
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Table<K, V> {
    /// Declares a table. Its rows are stored under `name`, which must therefore stay the same.
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Table<K, V> {}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.name).finish()
    }
}

/// A [`Table`] of any types.
pub trait AnyTable: Sync {
    /// Returns the table's name.
    fn name(&self) -> &'static str;

    #[doc(hidden)]
    fn declare(&self, droppable: &[String]) -> Declared;
}

impl<K: Key, V: Value> AnyTable for Table<K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn declare(&self, droppable: &[String]) -> Declared {
        let mut prefix = [ROW; PREFIX_BYTES];
        prefix[1..].copy_from_slice(&crc32c::crc32c(self.name.as_bytes()).to_le_bytes());
        Declared {
            name: self.name,
            prefix,
            types: TypeId::of::<Self>(),
            droppable: droppable.to_vec(),
            defaults: Mutex::default(),
            check: Declared::check::<K, V>,
        }
    }
}

/// Encodes and decodes the rows of one table.
#[derive(Debug)]
pub struct Declared {
    pub(super) name: &'static str,
    prefix: [u8; PREFIX_BYTES],
    types: TypeId,
    /// The fields whose data may be dropped.
    droppable: Vec<String>,
    defaults: Mutex<Defaults>,
    check: fn(&Self, &State, usize) -> io::Result<()>,
}

/// An error of the program. It is not damage, because a copy from a peer would not help.
pub(super) fn unsupported(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::Unsupported, why.into())
}

/// Returns the bounds of the keys that start with `prefix`.
pub(super) fn starting_with(prefix: Vec<u8>) -> Bounds {
    let end = [&prefix[..], &[PAST]].concat();
    (Bound::Included(prefix.into()), Bound::Excluded(end.into()))
}

impl Declared {
    fn error(&self, why: impl fmt::Display) -> io::Error {
        unsupported(format!("in the table {:?}: {why}", self.name))
    }

    fn key_error(&self, why: impl fmt::Display) -> io::Error {
        self.error(format_args!(
            "cannot read a key: {why}; keep the key's type, add variants only at its end, and use a \
             new table for another key"
        ))
    }

    pub(super) fn bounds(&self) -> Bounds {
        starting_with(self.prefix.to_vec())
    }

    /// Returns the key's bytes, and the hash of its names.
    pub(super) fn encode_key(&self, key: &(impl Serialize + ?Sized)) -> io::Result<(Vec<u8>, u32)> {
        let mut bytes = Vec::with_capacity(32);
        bytes.extend(self.prefix);
        let names = key::append(key, &mut bytes).map_err(|error| self.error(error))?;
        Ok((bytes, names))
    }

    pub(super) fn decode_key<K: Key>(&self, bytes: &[u8]) -> io::Result<K> {
        key::decode(&bytes[PREFIX_BYTES..]).map_err(|error| self.key_error(error))
    }

    /// Checks a key that has no prefix.
    pub(super) fn verify_key<K: Key>(&self, sample: &[u8], names: u32) -> io::Result<()> {
        key::verify::<K>(sample, names).map_err(|error| self.key_error(error))
    }

    pub(super) fn encode<V: Value>(&self, value: &V) -> io::Result<Row> {
        let mut defaults = self.defaults.lock().unwrap_or_else(PoisonError::into_inner);
        let (bytes, hash) =
            stored::encode(value, &mut defaults).map_err(|error| self.error(error))?;
        Ok(Row { value: bytes.into(), hash })
    }

    /// Decodes a value. For a command, which may write it back, it must keep all its data.
    pub(super) fn decode<V: Value>(&self, row: &Row, is_for_command: bool) -> io::Result<V> {
        let (value, may_lack_data) = stored::decode(&row.value).map_err(|error| {
            self.error(format_args!(
                "{error}; if the type has changed, give new fields `#[serde(default)]` and renamed \
                 ones `#[serde(rename)]`"
            ))
        })?;

        if is_for_command && may_lack_data {
            self.check_kept(row, &value)?;
        }
        Ok(value)
    }

    /// Checks that writing `value` back would change `row` only in fields that may be dropped.
    fn check_kept<V: Value>(&self, row: &Row, value: &V) -> io::Result<()> {
        // With the same hash, any unknown fields held their defaults.
        if self.encode(value)?.hash == row.hash {
            return Ok(());
        }

        let losses = stored::dropped(&row.value, value, &self.droppable);
        self.explain_change(row, &losses.map_err(|error| self.error(error))?)
    }

    fn explain_change(&self, row: &Row, losses: &[Loss]) -> io::Result<()> {
        if !losses.is_empty() {
            let names: Vec<_> = losses.iter().map(|loss| &loss.name).collect();
            return Err(self.error(format_args!(
                "a row holds data in {names:?} that this release would drop; run the release that \
                 wrote it, or, to delete the data, list those fields in `TableApp::REMOVED_FIELDS` \
                 or in the setting `drop_fields` (PAXOS_DROP_FIELDS) until every such row has been \
                 rewritten"
            )));
        }

        let is_in_row =
            |name: &str| row.value.windows(name.len().max(1)).any(|text| text == name.as_bytes());
        if self.droppable.iter().any(|name| name == self.name || is_in_row(name)) {
            return Ok(());
        }
        Err(self.error(
            "this release would change a stored row, and diverge from the one that wrote it; keep \
             every field, its default, and its name with `#[serde(rename)]`, or stop all nodes and \
             list the field in `TableApp::REMOVED_FIELDS` or in the setting `drop_fields`",
        ))
    }

    fn check<K: Key, V: Value>(&self, state: &State, rows: usize) -> io::Result<()> {
        for (names, sample) in &state.summary.tables[self.name].sample_keys {
            self.verify_key::<K>(sample, *names)?;
        }

        let mut scan = state.scan(self.bounds());
        for end in [End::Front, End::Back].into_iter().cycle().take(rows) {
            let Some((key, row)) = scan.next(end)? else { break };
            self.decode_key::<K>(&key)?;
            self.check_kept::<V>(&row, &self.decode(&row, false)?)?;
        }
        Ok(())
    }
}

/// All that a release declares.
#[derive(Debug)]
pub(super) struct Schema {
    tables: Vec<Declared>,
    /// The fields whose data may be dropped, and the tables that are not checked.
    pub(super) droppable: Vec<String>,
}

impl Schema {
    pub(super) fn new(
        tables: &[&dyn AnyTable],
        removed: &[&str],
        drop_fields: &[String],
    ) -> io::Result<Self> {
        let mut droppable = drop_fields.to_vec();
        droppable.extend(removed.iter().map(|name| (*name).to_owned()));

        let tables: Vec<_> = tables.iter().map(|table| table.declare(&droppable)).collect();
        for (index, table) in tables.iter().enumerate() {
            if let Some(other) = tables[..index].iter().find(|other| other.prefix == table.prefix) {
                return Err(unsupported(format!(
                    "the tables {:?} and {:?} would share their rows; rename the newer one",
                    other.name, table.name
                )));
            }
        }
        Ok(Self { tables, droppable })
    }

    pub(super) fn find<K: Key, V: Value>(&self, table: Table<K, V>) -> io::Result<&Declared> {
        let declared = self.named(table.name);
        declared.filter(|declared| declared.types == TypeId::of::<Table<K, V>>()).ok_or_else(|| {
            unsupported(format!(
                "`TableApp::TABLES` lists no table {:?} of these types; add it",
                table.name
            ))
        })
    }

    pub(super) fn table_names(&self) -> Vec<&'static str> {
        self.tables.iter().map(|table| table.name).collect()
    }

    fn named(&self, name: &str) -> Option<&Declared> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// Checks that this release knows every stored table, and reads up to `rows` of each correctly.
    pub(super) fn check(&self, state: &State, rows: usize) -> io::Result<()> {
        for name in state.summary.tables.keys().filter(|name| !self.droppable.contains(name)) {
            let table = self.named(name).ok_or_else(|| {
                unsupported(format!(
                    "the table {name:?} has rows, but `TableApp::TABLES` does not list it; if it \
                     was renamed, restore its name, because a new name is an empty table; only if \
                     no node uses its rows any more, list it in `TableApp::REMOVED_FIELDS` or in \
                     the setting `drop_fields` (PAXOS_DROP_FIELDS)"
                ))
            })?;
            (table.check)(table, state, rows)?;
        }
        Ok(())
    }
}
