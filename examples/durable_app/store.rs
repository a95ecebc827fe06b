//! The ledger's tables in redb. Every function blocks on the disk.
//!
//! An image is a sequence of rows: a table's tag, then a key and a value as little-endian `u64`s. A
//! receipt's value is its length, and its bytes follow.
//!
//! # Invariants
//!
//! - The applied slot and the digest are written in the same transaction as the changes they cover.

use std::io::{self, BufRead, ErrorKind, Read as _};
use std::panic::catch_unwind;
use std::path::Path;

use bytes::{Buf as _, Bytes};
use paxos::core::snapshot::ImageHasher;
use paxos::types::cluster::Slot;
use redb::{
    Database, Durability, Error, ReadableDatabase as _, ReadableTable as _,
    ReadableTableMetadata as _, Table, TableDefinition, WriteTransaction,
};

use crate::ledger::{Deposit, Query};

/// The balance of each account.
const ACCOUNTS: TableDefinition<u64, u64> = TableDefinition::new("accounts");
/// How many times each deposit was applied.
const DEPOSITS: TableDefinition<u64, u64> = TableDefinition::new("deposits");
const RECEIPTS: TableDefinition<u64, &[u8]> = TableDefinition::new("receipts");
/// The applied slot and the digest, under key 0.
const PROGRESS: TableDefinition<u64, (u64, u128)> = TableDefinition::new("place");

const ACCOUNT: u8 = 0;
const DEPOSIT: u8 = 1;
const RECEIPT: u8 = 2;
const ROW_BYTES: usize = 17;
/// redb's default is 1 GiB.
const CACHE_BYTES: usize = 32 << 20;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Converts an error so that the library can tell damage from other failures.
pub(crate) fn io_error(error: Error) -> io::Error {
    let is_damage = matches!(error, Error::Corrupted(_));
    let kind = if is_damage { ErrorKind::InvalidData } else { ErrorKind::Other };
    if let Error::Io(error) = error { error } else { io::Error::new(kind, error) }
}

pub(crate) struct Store(Database);

impl Store {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        // redb 4.1 panics on a truncated file.
        let opened = catch_unwind(|| Database::builder().set_cache_size(CACHE_BYTES).create(path));
        let store = Self(opened.map_err(|_| Error::Corrupted("opening it panicked".into()))??);

        store.sync(Slot::ZERO)?;
        Ok(store)
    }

    /// Returns the applied slot and the digest.
    pub(crate) fn progress(&self) -> Result<(Slot, u128)> {
        let row = self.0.begin_read()?.open_table(PROGRESS)?.get_owned(0)?;
        let (applied, digest) = row.map_or_default(|row| row.value());
        Ok((Slot::new(applied), digest))
    }

    /// Returns the new balances and the digest.
    pub(crate) fn deposit(
        &self,
        slot: Slot,
        deposits: &[Deposit],
        is_durable: bool,
    ) -> Result<(Vec<u64>, u128)> {
        let mut balances = Vec::new();
        let digest = commit(self.begin(is_durable)?, slot, |tables| {
            for deposit in deposits {
                tables.add(DEPOSIT, deposit.number, 1)?;
                tables.keep_receipt(deposit.number, &deposit.receipt)?;
                balances.push(tables.add(ACCOUNT, deposit.account, deposit.amount)?);
            }
            Ok(())
        })?;
        Ok((balances, digest))
    }

    /// Makes all earlier transactions durable.
    pub(crate) fn sync(&self, slot: Slot) -> Result<()> {
        commit(self.begin(true)?, slot, |_| Ok(())).map(drop)
    }

    pub(crate) fn answer(&self, query: Query) -> Result<u64> {
        let read = self.0.begin_read()?;
        let deposits = read.open_table(DEPOSITS)?;
        match query {
            Query::Times(number) => Ok(deposits.get(number)?.map_or(0, |times| times.value())),
            Query::Count => Ok(deposits.len()?),
            Query::Total => {
                let mut rows = read.open_table(ACCOUNTS)?.range_owned(..)?;
                rows.try_fold(0, |sum: u64, row| Ok(sum.saturating_add(row?.1.value())))
            }
        }
    }

    /// Returns the rows of an image. They are read on demand, and later writes do not affect them.
    pub(crate) fn export(&self) -> Result<impl Iterator<Item = Result<Bytes>> + Send + use<>> {
        let read = self.0.begin_read()?;
        let numbers = |tag, table: TableDefinition<u64, u64>| {
            let rows = read.open_table(table)?.range_owned(..)?;
            Result::Ok(rows.map(move |row| {
                row.map(|(key, value)| encode(tag, key.value(), value.value(), &[]))
            }))
        };
        let receipts = read.open_table(RECEIPTS)?.range_owned(..)?;
        let receipts =
            receipts.map(|row| row.map(|(key, bytes)| encode_receipt(key.value(), bytes.value())));

        let rows = numbers(ACCOUNT, ACCOUNTS)?.chain(numbers(DEPOSIT, DEPOSITS)?).chain(receipts);
        Ok(rows.map(|row| Ok(row?)))
    }

    /// Replaces everything with an image, atomically, and returns the digest.
    pub(crate) fn import(&self, slot: Slot, mut image: impl BufRead) -> Result<u128> {
        let write = self.begin(true)?;
        for table in write.list_tables()? {
            write.delete_table(table)?;
        }

        commit(write, slot, |tables| {
            while !image.fill_buf()?.is_empty() {
                tables.import_row(&mut image)?;
            }
            Ok(())
        })
    }

    fn begin(&self, is_durable: bool) -> Result<WriteTransaction> {
        let mut write = self.0.begin_write()?;
        write.set_durability(if is_durable { Durability::Immediate } else { Durability::None })?;
        // Without this, redb reads the whole file after a crash.
        write.set_quick_repair(is_durable);
        Ok(write)
    }
}

/// Commits a change together with its slot, and returns the digest.
fn commit(
    write: WriteTransaction,
    slot: Slot,
    change: impl FnOnce(&mut Tables<'_>) -> Result<()>,
) -> Result<u128> {
    let mut progress = write.open_table(PROGRESS)?;
    let (applied, digest) = progress.get(0)?.map_or_default(|row| row.value());
    let numbers = [write.open_table(ACCOUNTS)?, write.open_table(DEPOSITS)?];
    let mut tables = Tables { numbers, receipts: write.open_table(RECEIPTS)?, digest };
    change(&mut tables)?;

    // A sync may run after later batches.
    let digest = tables.digest;
    progress.insert(0, (applied.max(slot.number()), digest))?;
    drop((progress, tables));
    write.commit()?;
    Ok(digest)
}

/// The tables of a write transaction.
struct Tables<'a> {
    /// The accounts and the deposits, by tag.
    numbers: [Table<'a, u64, u64>; 2],
    receipts: Table<'a, u64, &'static [u8]>,
    /// The sum of the hashes of all rows.
    digest: u128,
}

impl Tables<'_> {
    /// Adds to a key's value, and returns the new value.
    fn add(&mut self, tag: u8, key: u64, amount: u64) -> Result<u64> {
        let table = &mut self.numbers[usize::from(tag)];
        let old = table.get(key)?.map(|old| old.value());
        let new = old.unwrap_or(0).saturating_add(amount);
        table.insert(key, new)?;

        let hash_of = |value| hash(&encode(tag, key, value, &[]));
        self.digest = self.digest.wrapping_sub(old.map_or(0, hash_of)).wrapping_add(hash_of(new));
        Ok(new)
    }

    fn keep_receipt(&mut self, number: u64, receipt: &[u8]) -> Result<()> {
        if !receipt.is_empty() && self.receipts.get(number)?.is_none() {
            self.receipts.insert(number, receipt)?;
            self.digest = self.digest.wrapping_add(hash(&encode_receipt(number, receipt)));
        }
        Ok(())
    }

    fn import_row(&mut self, image: &mut impl BufRead) -> Result<()> {
        let mut row = [0; ROW_BYTES];
        image.read_exact(&mut row)?;
        let key = (&row[1..]).get_u64_le();
        let value = (&row[9..]).get_u64_le();

        let mut receipt = Vec::new();
        match row[0] {
            tag @ (ACCOUNT | DEPOSIT) => self.add(tag, key, value).map(drop),
            RECEIPT if image.take(value).read_to_end(&mut receipt)? as u64 == value => {
                self.keep_receipt(key, &receipt)
            }
            _ => Err(io::Error::other("the image is not one of a ledger").into()),
        }
    }
}

fn encode(tag: u8, key: u64, value: u64, rest: &[u8]) -> Bytes {
    [&[tag][..], &key.to_le_bytes(), &value.to_le_bytes(), rest].concat().into()
}

fn encode_receipt(number: u64, receipt: &[u8]) -> Bytes {
    encode(RECEIPT, number, receipt.len() as u64, receipt)
}

fn hash(row: &[u8]) -> u128 {
    let mut hasher = ImageHasher::new();
    hasher.update(row);
    hasher.finish().0
}
