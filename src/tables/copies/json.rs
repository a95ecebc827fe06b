//! Writes the rows of a stopped node or of an image as JSON, with or without their types.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use paxos_core::ids::Slot;
use serde_json::Value as Json;

use super::image::{FORMAT, Importer, invalid, take_record};
use crate::tables::api::app::TableApp;
use crate::tables::api::key;
use crate::tables::api::schema::{Schema, prefix_of};
use crate::tables::storage::database::{Database, End};
use crate::tables::storage::rows::{PREFIX_BYTES, Row, Summary, after};
use crate::tables::storage::state::State;
use crate::types::codec::cbor::json;

const CACHE_BYTES: usize = 16 << 20;

/// Writes an object with a list of rows for each table that has any.
#[derive(Default)]
pub(crate) struct RowWriter {
    /// Decodes the keys.
    schema: Option<Schema>,
    /// The tables by their prefixes. `None` until the summary is known.
    names: Option<BTreeMap<[u8; PREFIX_BYTES], String>>,
    /// The table of the last row.
    current: Option<[u8; PREFIX_BYTES]>,
    /// The start of a record of an image, whose end has not arrived.
    rest: BytesMut,
    has_format: bool,
}

impl RowWriter {
    pub(crate) fn with_types<A: TableApp>() -> io::Result<Self> {
        Ok(Self { schema: Some(Schema::of::<A>(&[])?), ..Self::default() })
    }

    /// Writes the rows in a state directory, and returns their slot.
    pub(crate) fn write_stored(
        &mut self,
        state_dir: &Path,
        out: &mut dyn Write,
    ) -> io::Result<Slot> {
        let database = Database::open_read_only(state_dir, CACHE_BYTES)?;
        let state = State::of(&database)?;
        self.begin(&state.summary, out)?;

        let mut scan = state.scan(after(None));
        while let Some((key, row)) = scan.next(End::Front)? {
            self.write_row(&key, &row, out)?;
        }
        self.finish(out)?;
        Ok(state.slot)
    }

    /// Writes the rows that are complete after the next bytes of an image.
    pub(crate) fn write_image(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.rest.extend_from_slice(bytes);
        if !self.has_format && self.rest.len() >= FORMAT.len() {
            Importer::strip_format(&mut Bytes::from(self.rest.split_to(FORMAT.len())))?;
            self.has_format = true;
        }

        while let Some((key, row)) = take_record(&mut self.rest) {
            if self.names.is_some() {
                self.write_row(&key, &row, out)?;
            } else {
                self.begin(&postcard::from_bytes(&row.value).map_err(|_| invalid())?, out)?;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.names.is_none() || !self.rest.is_empty() {
            return Err(invalid());
        }
        out.write_all(if self.current.is_some() { b"\n]}" } else { b"}" })
    }

    fn begin(&mut self, summary: &Summary, out: &mut dyn Write) -> io::Result<()> {
        let names = summary.tables.keys().map(|name| (prefix_of(name), name.clone()));
        self.names = Some(names.collect());
        out.write_all(b"\"tables\": {")
    }

    fn write_row(&mut self, key: &[u8], row: &Row, out: &mut dyn Write) -> io::Result<()> {
        let (prefix, encoded) = key.split_first_chunk().ok_or_else(invalid)?;
        let name = self.names.as_ref().and_then(|names| names.get(prefix)).ok_or_else(invalid)?;
        match self.current.replace(*prefix) {
            Some(previous) if previous == *prefix => write!(out, ",")?,
            Some(_) => write!(out, "\n],\n{}: [", Json::from(name.as_str()))?,
            None => write!(out, "\n{}: [", Json::from(name.as_str()))?,
        }

        write!(out, "\n{{\"key\": ")?;
        if let Some(table) = self.schema.as_ref().and_then(|schema| schema.named(name)) {
            write!(out, "{}", table.key_as_json(key)?)?;
        } else {
            write!(out, "{}", key::describe(encoded))?;
            // A key of another type can have the same bytes, so this does not replace it.
            if let Some(amounts) = key::describe_as_amounts(encoded) {
                write!(out, ", \"as_amounts\": {amounts}")?;
            }
        }
        write!(out, ", \"value\": {}}}", json::render(&row.value, true))
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde_json::json;

    use super::*;

    /// Returns the row with this key, as a dump without types shows it.
    fn dumped(typed: &impl Serialize) -> Json {
        let prefix = prefix_of("offers");
        let mut bytes = prefix.to_vec();
        key::append(typed, &mut bytes).expect("the key is valid");

        let names = Some(BTreeMap::from([(prefix, "offers".to_owned())]));
        let mut writer = RowWriter { names, ..RowWriter::default() };
        let row = Row { value: Bytes::from_static(b"\x01"), hash: 0 };
        let mut out = b"{".to_vec();
        writer.write_row(&bytes, &row, &mut out).expect("the table is known");
        writer.finish(&mut out).expect("the row is complete");
        serde_json::from_slice::<Json>(&out).expect("it is JSON")["offers"][0].take()
    }

    #[test]
    fn dump_without_types_shows_amounts_as_decimals_beside_the_key() {
        let amount = |text: &str| text.parse::<key::Amount>().expect("it is a number");
        for text in ["9.5", "-9.25", "-0.01", "0.000000000000000001"] {
            assert_eq!(dumped(&amount(text))["as_amounts"], text);
        }

        let nested = (7, amount("1.5"), Some(amount("2.5")), vec![amount("-3.5")]);
        assert_eq!(dumped(&nested)["as_amounts"], json!([7, "1.5", "2.5", ["-3.5"]]));
    }

    #[test]
    fn dump_without_types_keeps_other_keys() {
        let half = 5 * 10_u128.pow(37);
        assert_eq!(dumped(&(9, half))["key"], json!([9, half.to_string()]));
        assert_eq!(dumped(&(9, 0)), json!({"key": [9, 0], "value": 1}));

        for second in [10_u128.pow(19), half + 1, 2 * half] {
            assert_eq!(dumped(&(9, second)).get("as_amounts"), None, "{second}");
        }
        assert_eq!(dumped(&("9", half)).get("as_amounts"), None);
        assert_eq!(dumped(&(9, half.to_string())).get("as_amounts"), None);
    }
}
