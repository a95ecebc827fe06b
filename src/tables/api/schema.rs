//! The tables that a release declares, and the checks that it reads stored rows as they were meant.

use core::any::{Any, TypeId};
use core::fmt;
use core::hash::{Hash as _, Hasher as _};
use core::marker::PhantomData;
use core::ops::Bound;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::trace::Digest;
use serde::{Serialize, de::DeserializeOwned};

use super::app::TableApp;
use super::fingerprint;
use super::index::{AnyIndex, DeclaredIndex};
use super::key::{self, Key, PAST};
use super::migration::{DeclaredMigration, Migration};
use super::order::KeyOrder;
use super::progress::PROGRESS;
use crate::tables::storage::arena::Arena;
use crate::tables::storage::rows::{Bounds, Fingerprints, PREFIX_BYTES, ROW, Row, Summary};
use crate::types::codec::cbor::json;
use crate::types::codec::cbor::loss::Loss;
use crate::types::codec::cbor::named::Named;
use crate::types::codec::cbor::stored::{self, Defaults};
use crate::types::codec::program::program;
use crate::types::error::panic_message;

/// The most bytes of a key and its value together. redb takes three times as many.
const ROW_BYTES_MAX: usize = 1 << 30;
const SHOWN_KEY_CHARS_MAX: usize = 200;

/// The value of a [`Table`]: anything that [`crate::Cbor`] can encode.
pub trait Value: Serialize + DeserializeOwned + 'static {}

impl<V: Serialize + DeserializeOwned + 'static> Value for V {}

/// The name and the types of an ordered map on disk. Declare it as a constant, and list it in
/// [`TableApp::TABLES`](crate::tables::TableApp::TABLES). It is empty until a command inserts a row.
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
        Declared {
            name: self.name,
            prefix: prefix_of(self.name),
            position: 0,
            indexes: Vec::new(),
            is_moved: false,
            types: TypeId::of::<Self>(),
            droppable: droppable.to_vec(),
            encoder: Mutex::default(),
            fingerprint: fingerprint_of::<K, V>(droppable),
            order: KeyOrder::of::<K>(),
            bound_order: KeyOrder::of::<K>(),
            verify_key: key::verify::<K>,
            decode_row: |table, key, row, is_for_command| {
                Ok(Box::new((table.decode_key::<K>(key)?, table.decode::<V>(row, is_for_command)?)))
            },
            name_key: |table, key| {
                Named::of(&table.decode_key::<K>(key)?).map_err(|error| table.error(error))
            },
            check_key: |table, key| table.decode_key::<K>(key).map(drop),
            check_value: |table, row| table.check_kept::<V>(row, &table.decode(row, false)?),
            rewrite: Declared::rewrite::<V>,
        }
    }
}

/// Returns the start of the keys of a table's rows.
pub(crate) fn prefix_of(name: &str) -> [u8; PREFIX_BYTES] {
    let mut prefix = [ROW; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&crc32c::crc32c(name.as_bytes()).to_le_bytes());
    prefix
}

/// Identifies how a table's rows are read: by its types if they tell, or else by the executable.
fn fingerprint_of<K: Key, V: Value>(droppable: &[String]) -> Option<u64> {
    let mut digest = Digest::new();
    (fingerprint::of::<(K, V)>().or_else(program::<Table<K, V>>)?, droppable).hash(&mut digest);
    Some(digest.finish())
}

/// Encodes and decodes the rows of one table.
#[derive(Debug)]
pub struct Declared {
    pub(crate) name: &'static str,
    pub(crate) prefix: [u8; PREFIX_BYTES],
    /// Its position among the tables of the schema, and those of its indexes among theirs.
    pub(crate) position: usize,
    pub(crate) indexes: Vec<usize>,
    /// Whether a migration moves rows from or to it.
    pub(crate) is_moved: bool,
    pub(crate) types: TypeId,
    /// The fields whose data may be dropped.
    droppable: Vec<String>,
    encoder: Mutex<Encoder>,
    /// `None` if a change of the types could go unnoticed.
    pub(crate) fingerprint: Option<u64>,
    /// The order of its keys or entries, and that of a range's bounds. `None` is that of their bytes.
    pub(crate) order: Option<KeyOrder>,
    pub(crate) bound_order: Option<KeyOrder>,
    verify_key: fn(&[u8], u32) -> Result<(), serde::de::value::Error>,
    decode_row: fn(&Self, &[u8], &Row, bool) -> io::Result<AnyRow>,
    name_key: fn(&Self, &[u8]) -> io::Result<Named>,
    check_key: fn(&Self, &[u8]) -> io::Result<()>,
    check_value: fn(&Self, &Row) -> io::Result<()>,
    rewrite: fn(&Self, &Row) -> io::Result<Row>,
}

/// What the writes to one table reuse.
#[derive(Debug, Default)]
struct Encoder {
    defaults: Defaults,
    key: Vec<u8>,
    value: Vec<u8>,
    arena: Arena,
}

/// A pair of a table's key and value.
type AnyRow = Box<dyn Any>;

/// A row that has been encoded, and read back.
#[derive(Debug)]
pub struct NewRow {
    pub(crate) key: Bytes,
    /// The hash of the names in its key.
    pub(crate) names: u32,
    pub(crate) row: Row,
}

/// An error of the program. It is not damage, because a copy from a peer would not help.
pub(crate) fn unsupported(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::Unsupported, why.into())
}

/// Returns the bounds of the keys that start with `prefix`.
pub(crate) fn starting_with(prefix: Vec<u8>) -> Bounds {
    let end = [&prefix[..], &[PAST]].concat();
    (Bound::Included(prefix.into()), Bound::Excluded(end.into()))
}

fn may_have_field(row: &Row, name: &str) -> bool {
    row.value.windows(name.len().max(1)).any(|text| text == name.as_bytes())
}

impl Declared {
    pub(crate) fn error(&self, why: impl fmt::Display) -> io::Error {
        let kind = if self.prefix[0] == ROW { "table" } else { "index" };
        unsupported(format!("in the {kind} {:?}: {why}", self.name))
    }

    fn key_error(&self, why: impl fmt::Display) -> io::Error {
        self.error(format_args!(
            "cannot read a key: {why}; keep the key's type, add variants only at its end, and use a \
             new table for another key"
        ))
    }

    pub(crate) fn bounds(&self) -> Bounds {
        starting_with(self.prefix.to_vec())
    }

    /// Returns the key's bytes, and the hash of its names.
    pub(crate) fn encode_key(&self, key: &(impl Serialize + ?Sized)) -> io::Result<(Vec<u8>, u32)> {
        let mut bytes = Vec::with_capacity(32);
        bytes.extend(self.prefix);
        let names = key::append(key, &mut bytes).map_err(|error| self.error(error))?;
        Ok((bytes, names))
    }

    pub(crate) fn decode_key<K: Key>(&self, bytes: &[u8]) -> io::Result<K> {
        key::decode(&bytes[PREFIX_BYTES..]).map_err(|error| self.key_error(error))
    }

    pub(crate) fn key_as_json(&self, key: &[u8]) -> io::Result<serde_json::Value> {
        Ok(json::render(&key::with_amounts_as_text(&(self.name_key)(self, key)?)?, true))
    }

    /// Shows a key in a message, or the start of a long one.
    pub(crate) fn show_key(&self, key: &[u8]) -> String {
        let json = self.key_as_json(key).unwrap_or_else(|_| key::describe(&key[PREFIX_BYTES..]));
        json.to_string().chars().take(SHOWN_KEY_CHARS_MAX).collect()
    }

    pub(crate) fn decode_row(&self, key: &[u8], row: &Row) -> io::Result<AnyRow> {
        (self.decode_row)(self, key, row, false)
    }

    pub(crate) fn decode_for_command(&self, key: &[u8], row: &Row) -> io::Result<AnyRow> {
        (self.decode_row)(self, key, row, true)
    }

    /// Encodes a row, unless it could not be read again.
    pub(crate) fn encode_row<V: Value>(
        &self,
        key: &(impl Serialize + ?Sized),
        value: &V,
    ) -> io::Result<NewRow> {
        let encode = || {
            let mut guard = self.encoder.lock();
            let encoder = &mut *guard;
            let mut key_bytes = core::mem::take(&mut encoder.key);
            key_bytes.extend(self.prefix);
            let names = key::append(key, &mut key_bytes).map_err(|error| self.error(error))?;
            let outcome =
                stored::encode(value, &mut encoder.defaults, core::mem::take(&mut encoder.value));
            let (mut value_bytes, hash) = outcome.map_err(|error| self.error(error))?;
            self.verify_new_row(&key_bytes, names, &value_bytes)?;

            let key = encoder.arena.take(&mut key_bytes);
            let value = encoder.arena.take(&mut value_bytes);
            encoder.key = key_bytes;
            encoder.value = value_bytes;
            Ok(NewRow { key, names, row: Row { value, hash } })
        };
        self.catching("cannot store a row", encode)
    }

    fn verify_new_row(&self, key: &[u8], names: u32, value: &[u8]) -> io::Result<()> {
        let bytes = key.len() + value.len();
        if bytes > ROW_BYTES_MAX {
            return Err(self.error(format_args!(
                "a row takes {bytes} bytes, more than {ROW_BYTES_MAX}; split it into several"
            )));
        }

        (self.verify_key)(&key[PREFIX_BYTES..], names).map_err(|why| {
            self.error(format_args!(
                "a key could not be decoded again: {why}; make its `Deserialize` read what its \
                 `Serialize` writes"
            ))
        })
    }

    /// Turns a panic in the user's code into an error.
    pub(crate) fn catching<T>(
        &self,
        what: &str,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let message = panic_message(panic.as_ref());
            Err(self.error(format_args!("{what}, because its code panicked: {message}")))
        })
    }

    /// Decodes a value. For a command, which may write it back, it must keep all its data.
    pub(crate) fn decode<V: Value>(&self, row: &Row, is_for_command: bool) -> io::Result<V> {
        self.decode_bytes(&row.value, row.hash, is_for_command)
    }

    /// Like [`Declared::decode`], for a row's value and hash.
    pub(crate) fn decode_bytes<V: Value>(
        &self,
        bytes: &[u8],
        hash: u64,
        is_for_command: bool,
    ) -> io::Result<V> {
        let (value, may_lack_data) = stored::decode(bytes).map_err(|error| {
            self.error(format_args!(
                "{error}; if the type has changed, give new fields `#[serde(default)]` and renamed \
                 ones `#[serde(rename)]`"
            ))
        })?;

        if is_for_command && may_lack_data {
            self.check_kept(&Row { value: Bytes::copy_from_slice(bytes), hash }, &value)?;
        }
        Ok(value)
    }

    /// Checks that writing `value` back would change `row` only in fields that may be dropped.
    fn check_kept<V: Value>(&self, row: &Row, value: &V) -> io::Result<()> {
        // With the same hash, any unknown fields held their defaults.
        let outcome = stored::encode(value, &mut self.encoder.lock().defaults, Vec::new());
        let (_, hash) = outcome.map_err(|error| self.error(error))?;
        if hash == row.hash {
            return Ok(());
        }

        let losses = stored::dropped(&row.value, value, &self.droppable);
        self.explain_change(row, &losses.map_err(|error| self.error(error))?)
    }

    fn explain_change(&self, row: &Row, losses: &[Loss]) -> io::Result<()> {
        if !losses.is_empty() {
            let names: Vec<_> = losses.iter().map(|loss| &loss.name).collect();
            return Err(self.error(format_args!(
                "a row holds data in {names:?} that this release would drop; keep a renamed \
                 field's old name with `#[serde(rename)]`, or run the release that wrote the row; \
                 to delete the data, list those fields in `TableApp::REMOVED_FIELDS` until every \
                 such row has been rewritten, or for a rollback in the setting `drop_fields` \
                 (PAXOS_DROP_FIELDS)"
            )));
        }

        if self.droppable.iter().any(|name| name == self.name || may_have_field(row, name)) {
            return Ok(());
        }
        Err(self.error(
            "this release would change a stored row, and diverge from the one that wrote it; keep \
             every field, its default, and its name with `#[serde(rename)]`, or stop all nodes and \
             list the field in `TableApp::REMOVED_FIELDS` or in the setting `drop_fields`",
        ))
    }

    /// Returns the row as a command would write it back.
    fn rewrite<V: Value>(&self, row: &Row) -> io::Result<Row> {
        let value: V = self.decode(row, true)?;
        let outcome = stored::encode(&value, &mut self.encoder.lock().defaults, Vec::new());
        let (value, hash) = outcome.map_err(|error| self.error(error))?;
        Ok(Row { value: value.into(), hash })
    }

    /// Returns the row without those of the fields that its type lacks, if it has data in any.
    pub(crate) fn without_fields(&self, row: &Row, names: &[String]) -> io::Result<Option<Row>> {
        if !names.iter().any(|name| may_have_field(row, name)) {
            return Ok(None);
        }

        let new = self.catching("cannot rewrite a row", || (self.rewrite)(self, row))?;
        Ok((new.hash != row.hash).then_some(new))
    }

    /// Checks that this release reads a stored key.
    pub(crate) fn check_key(&self, key: &[u8]) -> io::Result<()> {
        self.catching("cannot read a key", || (self.check_key)(self, key))
    }

    /// Checks that this release reads a stored value, and would write it back unchanged.
    pub(crate) fn check_value(&self, row: &Row) -> io::Result<()> {
        self.catching("cannot read a row", || (self.check_value)(self, row))
    }
}

/// All that a release declares.
#[derive(Debug)]
pub(crate) struct Schema {
    /// The last is the library's own, for the progress of migrations.
    pub(crate) tables: Vec<Declared>,
    pub(crate) indexes: Vec<DeclaredIndex>,
    /// The positions of the tables that may be watched.
    pub(crate) watched: BTreeSet<usize>,
    /// In the order in which they run.
    pub(crate) migrations: Vec<DeclaredMigration>,
    pub(crate) retired: Vec<DeclaredMigration>,
    /// The highest level that the release supports.
    pub(crate) level: u32,
    /// Identifies the executable. The first call reads all of it.
    pub(crate) program: fn() -> Option<u64>,
    /// The fields whose data may be dropped, and the tables that are not checked.
    pub(crate) droppable: Vec<String>,
    /// Those of them that only the setting `drop_fields` names. Their data is deleted at once.
    pub(crate) given_up: Vec<String>,
    /// Whether a prefix that misses an equal key fails the test.
    pub(crate) is_under_test: bool,
}

impl Schema {
    pub(crate) fn of<A: TableApp>(drop_fields: &[String]) -> io::Result<Self> {
        let mut schema = Self::new(&A::tables(), A::REMOVED_FIELDS, drop_fields)?;
        schema.is_under_test = A::is_under_test();
        schema.level = A::level();
        schema.program = program::<A>;
        for table in A::WATCHED {
            schema.watched.insert(schema.position_of(*table)?);
        }

        A::indexes().into_iter().try_for_each(|index| schema.add_index(index))?;
        A::migrations().into_iter().try_for_each(|migration| schema.add_migration(migration))?;
        Ok(schema)
    }

    fn new(tables: &[&dyn AnyTable], removed: &[&str], drop_fields: &[String]) -> io::Result<Self> {
        let mut given_up = drop_fields.to_vec();
        given_up.retain(|name| !removed.contains(&name.as_str()));
        let mut droppable = drop_fields.to_vec();
        droppable.extend(removed.iter().map(|name| (*name).to_owned()));

        let all = tables.iter().copied().chain([&PROGRESS as &dyn AnyTable]).enumerate();
        let tables: Vec<_> = all
            .map(|(position, table)| Declared { position, ..table.declare(&droppable) })
            .collect();
        for (index, table) in tables.iter().enumerate() {
            if let Some(other) = tables[..index].iter().find(|other| other.prefix == table.prefix) {
                return Err(unsupported(format!(
                    "the tables {:?} and {:?} would share their rows; rename the newer one",
                    other.name, table.name
                )));
            }
        }
        Ok(Self {
            tables,
            indexes: Vec::new(),
            watched: BTreeSet::new(),
            migrations: Vec::new(),
            retired: Vec::new(),
            level: 0,
            program: || None,
            droppable,
            given_up,
            is_under_test: false,
        })
    }

    fn add_index(&mut self, index: &'static dyn AnyIndex) -> io::Result<()> {
        let (keys, table) = index.declare();
        if let Some(other) = self.indexes.iter().find(|other| other.keys.prefix == keys.prefix) {
            return Err(unsupported(format!(
                "the indexes {:?} and {:?} would share their entries; rename one",
                other.keys.name, keys.name
            )));
        }

        let levels = index.unique_levels();
        if !levels.is_empty() && levels.start > self.level {
            return Err(
                keys.error("it is unique only from a level above `TableApp::LEVEL`; increase that")
            );
        }

        let table = self.position_of(table)?;
        self.tables[table].indexes.push(self.indexes.len());
        self.indexes.push(DeclaredIndex { keys, table, index });
        Ok(())
    }

    fn add_migration(&mut self, migration: &'static dyn Migration) -> io::Result<()> {
        let name = migration.name();
        let (level, source, target) = migration.declare();
        let source = self.position_of(source)?;
        let target = target.map(|target| self.position_of(target)).transpose()?;

        let earlier = || self.listed_migrations();
        let is_moved_away =
            |table| earlier().any(|other| other.source == table && other.target.is_some());
        let mistake = if level == 0 || level > self.level {
            Some("needs a level from 1 to `TableApp::LEVEL`")
        } else if earlier().any(|other| other.migration.name() == name) {
            Some("is listed twice")
        } else if earlier().any(|other| other.level > level) {
            Some("is listed after one of a higher level")
        } else if is_moved_away(source) {
            Some("uses a table whose rows an earlier one moves away")
        } else if target.is_some_and(|target| target == source || self.tables[target].is_moved) {
            Some("must move the rows to a new table")
        } else {
            None
        };
        if let Some(mistake) = mistake {
            return Err(unsupported(format!("the migration {name:?} {mistake}")));
        }

        for table in target.into_iter().flat_map(|target| [source, target]) {
            self.tables[table].is_moved = true;
        }
        let list = if migration.is_retired() { &mut self.retired } else { &mut self.migrations };
        list.push(DeclaredMigration { migration, level, source, target });
        Ok(())
    }

    pub(crate) fn listed_migrations(&self) -> impl Iterator<Item = &DeclaredMigration> {
        self.retired.iter().chain(&self.migrations)
    }

    fn position_of(&self, table: &dyn AnyTable) -> io::Result<usize> {
        Ok(self.find_typed(table.name(), table.declare(&[]).types)?.position)
    }

    /// Returns the tables that the release lists.
    pub(crate) fn own_tables(&self) -> &[Declared] {
        &self.tables[..self.tables.len() - 1]
    }

    pub(crate) fn find<K: Key, V: Value>(&self, table: Table<K, V>) -> io::Result<&Declared> {
        self.find_typed(table.name, TypeId::of::<Table<K, V>>())
    }

    fn find_typed(&self, name: &str, types: TypeId) -> io::Result<&Declared> {
        self.named(name).filter(|declared| declared.types == types).ok_or_else(|| {
            unsupported(format!(
                "`TableApp::TABLES` lists no table {name:?} of these types; add it"
            ))
        })
    }

    pub(crate) fn table_names(&self) -> Vec<&'static str> {
        self.own_tables().iter().map(|table| table.name).collect()
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Declared> {
        self.tables.iter().find(|table| table.name == name)
    }

    pub(crate) fn fingerprints(&self) -> Fingerprints {
        let tables = self.own_tables().iter();
        tables.filter_map(|table| Some((table.name.to_owned(), table.fingerprint?))).collect()
    }

    /// Checks a stored row's value, unless its table is exempt or unknown.
    pub(crate) fn check_value(&self, key: &[u8], row: &Row) -> io::Result<()> {
        let table = self.tables.iter().find(|table| key.starts_with(&table.prefix));
        let table = table.filter(|table| !self.droppable.iter().any(|name| name == table.name));
        table.map_or(Ok(()), |table| table.check_value(row))
    }

    /// Checks that this release knows every stored table and its kinds of keys. Returns those whose
    /// rows it must be able to read.
    pub(crate) fn check_summary(&self, summary: &Summary) -> io::Result<Vec<&Declared>> {
        let mut tables = Vec::new();
        let listed = summary.tables.iter().filter(|(name, _)| !self.droppable.contains(name));
        for (name, stored) in listed {
            let table = self.named(name).ok_or_else(|| {
                unsupported(format!(
                    "the table {name:?} has rows, but `TableApp::TABLES` does not list it; if it \
                     was renamed, restore its name, because a new name is an empty table; only if \
                     no node uses its rows any more, list it in `TableApp::REMOVED_FIELDS` or in \
                     the setting `drop_fields` (PAXOS_DROP_FIELDS)"
                ))
            })?;

            for (names, sample) in &stored.sample_keys {
                (table.verify_key)(sample, *names).map_err(|error| table.key_error(error))?;
            }
            tables.push(table);
        }
        Ok(tables)
    }
}
