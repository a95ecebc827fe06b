//! Hashes what the current migration's function gives for all rows, so that members with different
//! builds can compare their functions. Rule W5.
//!
//! # Invariants
//!
//! - The replica's tables are only read, and a failure here is not reported to its health.

use core::hash::{Hash as _, Hasher as _};
use core::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use paxos_core::trace::Digest;

use crate::tables::api::migration::DeclaredMigration;
use crate::tables::api::progress::{Progress, Step};
use crate::tables::api::transaction::Transaction;
use crate::tables::api::view::View;
use crate::tables::storage::rows::PREFIX_BYTES;

/// The writes of a `ForEachRow` stay in memory for this many rows.
const CHUNK_ROWS: u16 = 16;

/// Returns `None` once the result is no longer wanted. Blocks on the disk, and unwinds if that fails.
pub(crate) fn hash(view: &View, is_wanted: impl Fn() -> bool) -> Option<u64> {
    let mut digest = Digest::new();
    let Some((declared, progress)) = scratch(view).next_migration() else {
        return Some(digest.finish());
    };
    digest.write(declared.migration.name().as_bytes());
    if progress.has_migrated() {
        return Some(digest.finish());
    }

    // A move may begin again.
    let cursor = progress.cursor.filter(|_| declared.target.is_none());
    let mut progress = Progress { cursor, ..Progress::default() };
    while is_wanted() {
        let mut tx = scratch(view);
        let rows = tx.next_rows(&view.schema.tables[declared.source], &progress, CHUNK_ROWS);
        let keys: Vec<_> = rows.into_iter().map(|(key, _)| key).collect();
        let Some(last) = keys.last() else { return Some(digest.finish()) };
        progress.cursor = Some(last[PREFIX_BYTES..].to_vec());

        hash_chunk(&mut tx, declared, &keys, &mut digest);
        tx.finish().ok()?.summary.totals().digest.hash(&mut digest);
    }
    None
}

fn scratch(view: &View) -> Transaction {
    let mut copy = View::new(view.state.clone(), Arc::clone(&view.schema), None);
    copy.level = view.level;
    copy.refusal = Some(OnceLock::new());
    copy.is_panic = cfg!(panic = "unwind").then(AtomicBool::default);
    Transaction::on(copy)
}

/// Hashes the rows that a move gives, and which rows fail. Other results are in the tables of `tx`.
fn hash_chunk(
    tx: &mut Transaction,
    declared: DeclaredMigration,
    keys: &[Bytes],
    digest: &mut Digest,
) {
    let migration = declared.migration.name();
    for (current, key) in keys.iter().enumerate() {
        let step = Step { migration, keys: keys.to_vec(), current, is_last: false };
        tx.view.step = Some(Box::new(step));

        let outcome = tx.run_command(|tx| {
            if declared.target.is_none() {
                tx.visit(declared, key);
            } else if let Some(row) = tx.or_unwind(tx.state.row(key))
                && let Some(new) = tx.convert(declared, key, &row)
            {
                digest.write(&new.key);
                digest.write_u64(new.row.hash);
            }
            Ok::<_, ()>(())
        });
        outcome.is_ok().hash(digest);
    }
}
