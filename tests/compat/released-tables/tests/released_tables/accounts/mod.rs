//! A service written against release 0.1.6, with a unique index, a retired migration and a panic.

mod file_store;
mod released_data;

use paxos::tables::{
    AnyIndex, AnyTable, Duplicate, ForEachRow, Index, Migration, Retired, Table, Transaction,
};
use paxos::{Context, TableApp};
use serde::{Deserialize, Serialize};

const USERS: Table<u64, User> = Table::new("users");
const BY_EMAIL: Index<String, u64, User> =
    Index::new("by_email", USERS, |user| user.email.clone()).unique();

const GRANT: &dyn Migration = &ForEachRow::new("grant", 1, USERS, |tx, id, user| {
    tx.insert(USERS, &id, &User { credit: user.credit + 1, ..user });
});
const RETIRED_GRANT: &dyn Migration = &Retired::new("grant", 1);

// The service's releases. The first three wrote the stored data, in this order.
const FIRST: u8 = 0;
const MIGRATING: u8 = 1;
const RETIRING: u8 = 2;
/// Accepts the addresses at which the others panic.
const CORRECTED: u8 = 3;
const WITHOUT_INDEX: u8 = 4;
/// Gives the migration's name to one of another level.
const REUSING_NAME: u8 = 5;

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct User {
    email: String,
    credit: u64,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Command {
    Register(String),
}

struct Accounts<const RELEASE: u8>;

impl<const RELEASE: u8> TableApp for Accounts<RELEASE> {
    type Command = Command;
    /// The new user's id.
    type Reply = u64;
    type Error = Duplicate;
    const LEVEL: u32 = match RELEASE {
        FIRST => 0,
        REUSING_NAME => 2,
        _ => 1,
    };
    const TABLES: &[&dyn AnyTable] = &[&USERS];
    const INDEXES: &[&dyn AnyIndex] = if RELEASE == WITHOUT_INDEX { &[] } else { &[&BY_EMAIL] };
    const MIGRATIONS: &[&dyn Migration] = match RELEASE {
        FIRST => &[],
        MIGRATING => &[GRANT],
        REUSING_NAME => &[&Retired::new("grant", 2)],
        _ => &[RETIRED_GRANT],
    };

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<u64, Duplicate> {
        let Command::Register(email) = command;
        let id = tx.len(USERS);
        let user = User { email, credit: 0 };
        tx.try_insert(USERS, &id, &user)?;

        // Checked last, so that the library has writes to undo.
        assert!(RELEASE == CORRECTED || user.email.contains('@'), "an address has an @");
        Ok(id)
    }
}
