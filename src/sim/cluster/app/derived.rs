//! Keeps rows beside an app's tables that the new release indexes and migrates, and checks them.
//!
//! The old release has neither the indexes nor the migration, so a rollback leaves an index stale.

use std::collections::BTreeMap;

use paxos_core::sim::Rng;

use super::tracked;
use crate::tables::{AnyIndex, AnyTable, Index, Migration, MoveRows, Table, Transaction};

const OLD: Table<u8, u8> = Table::new("paxos-simulator-old");
const NEW: Table<i16, u8> = Table::new("paxos-simulator-new");
/// One row, with what the current one of those two must hold.
const MODEL: Table<u8, BTreeMap<u8, u8>> = Table::new("paxos-simulator-model");
pub(super) const TABLES: [&dyn AnyTable; 3] = [&OLD, &NEW, &MODEL];

const OLD_BY_VALUE: Index<u8, u8, u8> = Index::new("paxos-simulator-old", OLD, |value| *value);
const NEW_BY_VALUE: Index<u8, i16, u8> = Index::new("paxos-simulator-new", NEW, |value| *value);

const KEYS: u64 = 24;
/// The chances per thousand that a command changes a row, and that it then removes it.
const WRITE_CHANCE: u32 = 300;
const REMOVE_CHANCE: u32 = 200;

pub(super) fn indexes() -> Vec<&'static dyn AnyIndex> {
    if tracked::release() > 0 { vec![&OLD_BY_VALUE, &NEW_BY_VALUE] } else { Vec::new() }
}

pub(super) const fn migration(level: u32) -> MoveRows<u8, u8, i16, u8> {
    MoveRows::new("paxos-simulator", level, OLD, NEW, |key, value| (new_key(key), value))
}

fn new_key(key: u8) -> i16 {
    -i16::from(key)
}

fn old_key(key: i16) -> u8 {
    key.unsigned_abs() as u8
}

/// May change a row.
///
/// # Panics
///
/// Panics if the current table or its index differs from the model.
pub(super) fn write(tx: &mut Transaction, migration: &dyn Migration, seed: u64) {
    let mut rng = Rng::new(!seed);
    if !rng.chance(WRITE_CHANCE) {
        return;
    }

    let mut model = tx.get(MODEL, &0_u8).unwrap_or_default();
    let has_migrated = tx.has_migrated(migration);
    check(tx, has_migrated, &model);

    let key = rng.below(KEYS) as u8;
    if rng.chance(REMOVE_CHANCE) {
        model.remove(&key);
        let _removed =
            if has_migrated { tx.remove(NEW, &new_key(key)) } else { tx.remove(OLD, &key) };
    } else {
        let value = rng.below(4) as u8;
        model.insert(key, value);
        if has_migrated {
            tx.insert(NEW, &new_key(key), &value);
        } else {
            tx.insert(OLD, &key, &value);
        }
    }
    tx.insert(MODEL, &0_u8, &model);
}

fn check(tx: &Transaction, has_migrated: bool, model: &BTreeMap<u8, u8>) {
    let rows: BTreeMap<_, _> = if has_migrated {
        tx.range(NEW, ..).map(|(key, value)| (old_key(key), value)).collect()
    } else {
        tx.range(OLD, ..).collect()
    };
    assert_eq!(rows, *model, "a migration has changed rows");
    if tracked::release() == 0 {
        return;
    }

    let mut indexed: Vec<_> = if has_migrated {
        tx.index(NEW_BY_VALUE).range(..).map(|((value, key), _)| (old_key(key), value)).collect()
    } else {
        tx.index(OLD_BY_VALUE).range(..).map(|((value, key), _)| (key, value)).collect()
    };
    indexed.sort_unstable();
    assert!(indexed.into_iter().eq(rows), "an index differs from its table");
}
