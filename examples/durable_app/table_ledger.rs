//! The same ledger on `TableApp`. `paxos::open_tables::<Ledger>(settings)` runs it.

use paxos::tables::{AnyTable, Table, TableApp, Transaction, View};
use serde::{Deserialize, Serialize};

const BALANCES: Table<u64, u64> = Table::new("balances");
const RECEIPTS: Table<u64, bytes::Bytes> = Table::new("receipts");

#[derive(Deserialize, Serialize)]
pub(crate) struct Deposit {
    pub(crate) number: u64,
    pub(crate) account: u64,
    pub(crate) amount: u64,
    pub(crate) receipt: bytes::Bytes,
}

pub(crate) struct Ledger;

impl TableApp for Ledger {
    type Command = Deposit;
    type Reply = u64;
    type Error = String;
    const TABLES: &[&dyn AnyTable] = &[&BALANCES, &RECEIPTS];

    fn apply(tx: &mut Transaction, _: &paxos::Context, deposit: Deposit) -> Result<u64, String> {
        tx.insert(RECEIPTS, &deposit.number, &deposit.receipt);

        // An error also takes the receipt back.
        let balance = tx.get(BALANCES, &deposit.account).unwrap_or(0);
        let balance = balance.checked_add(deposit.amount).ok_or("the balance would overflow")?;
        tx.insert(BALANCES, &deposit.account, &balance);
        Ok(balance)
    }
}

/// Asks for the number of deposits and their sum.
#[derive(Deserialize, Serialize)]
pub(crate) struct Totals;

impl paxos::app::Query<View> for Totals {
    type Answer = (u64, u64);

    fn answer(self, view: &View) -> (u64, u64) {
        let balances = view.range(BALANCES, ..).map(|(_, balance)| balance);
        (view.len(RECEIPTS), balances.fold(0, u64::saturating_add))
    }
}
