//! Lets a transaction notice the write that unblocks a move.

use core::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::migration::DeclaredMigration;
use super::schema::Schema;
use crate::tables::storage::rows::Row;

/// Returns the key that a move gives to a row, unless its function fails.
pub(crate) fn new_key(
    schema: &Schema,
    declared: DeclaredMigration,
    key: &[u8],
    row: &Row,
) -> Option<Bytes> {
    let row = schema.tables[declared.source].decode_row(key, row).ok()?;
    Some(declared.migration.convert(&schema.tables[declared.target?], row).ok()?.key)
}

/// A key that a move would give to two rows.
pub(crate) struct Collision {
    pub(crate) key: Bytes,
    pub(crate) is_resolved: AtomicBool,
}

impl Collision {
    /// Takes a row's old and new content.
    pub(crate) fn on_write(
        &self,
        schema: &Schema,
        declared: DeclaredMigration,
        key: &[u8],
        rows: [Option<&Row>; 2],
    ) {
        let collides = |row: Option<&Row>| {
            row.and_then(|row| new_key(schema, declared, key, row))
                .is_some_and(|new| new == self.key)
        };
        if collides(rows[0]) && !collides(rows[1]) {
            self.is_resolved.store(true, Ordering::Relaxed);
        }
    }
}
