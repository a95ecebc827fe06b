//! The second release of the shop in docs/recipes.md.

use std::time::{Duration, SystemTime};

use paxos::tables::{
    AnyIndex, AnyTable, Borrowed, Index, Migration, MoveRows, Table, Transaction, View,
};
use paxos::{Context, TableApp};
use serde::{Deserialize, Serialize};

const STOCK: Table<String, u32> = Table::new("stock");
const ORDERS: Table<u64, Order> = Table::new("orders");

const BY_CUSTOMER: Index<String, u64, Order> =
    Index::new("by_customer", ORDERS, |order| order.customer.clone());
const BY_DEADLINE: Index<SystemTime, u64, Order> =
    Index::optional("by_deadline", ORDERS, |order| order.pay_by);

const BY_ITEM: Index<String, u64, Order> =
    Index::new("by_item", ORDERS, |order| order.item.clone());

const MAIN_STORE: u16 = 1;
const STORE_STOCK: Table<(u16, String), u32> = Table::new("store_stock");
const BY_STORE: &dyn Migration =
    &MoveRows::new("stock_by_store", 1, STOCK, STORE_STOCK, |item, count| {
        ((MAIN_STORE, item), count)
    });

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Order {
    pub(crate) customer: String,
    pub(crate) item: String,
    /// `None` once it is paid.
    pub(crate) pay_by: Option<SystemTime>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Command {
    Restock { item: String, count: u32 },
    Reserve { id: u64, customer: String, item: String, seconds: u16 },
    Pay { id: u64 },
    Release { id: u64 },
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Error {
    SoldOut,
    NoRoom,
    IdIsTaken,
    NotReserved,
}

pub(crate) struct Shop;

impl TableApp for Shop {
    type Command = Command;
    type Reply = ();
    type Error = Error;
    const TABLES: &[&dyn AnyTable] = &[&STOCK, &STORE_STOCK, &ORDERS];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_CUSTOMER, &BY_DEADLINE, &BY_ITEM];
    const MIGRATIONS: &[&dyn Migration] = &[BY_STORE];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), Error> {
        match command {
            Command::Restock { item, count } => restock(tx, &item, count)?,
            Command::Reserve { id, .. } if tx.contains(ORDERS, &id) => {
                return Err(Error::IdIsTaken);
            }
            Command::Reserve { id, customer, item, seconds } => {
                set_stock(tx, &item, stock(tx, &item).checked_sub(1).ok_or(Error::SoldOut)?);
                let pay_by = Some(cx.now() + Duration::from_secs(seconds.into()));
                tx.insert(ORDERS, &id, &Order { customer, item, pay_by });
            }
            Command::Pay { id } => {
                let order = reservation(tx, id)?;
                tx.insert(ORDERS, &id, &Order { pay_by: None, ..order });
            }
            Command::Release { id } => {
                let order = reservation(tx, id)?;
                if tx.attempt(|tx| restock(tx, &order.item, 1)).is_ok() {
                    tx.remove(ORDERS, &id);
                } else {
                    let pay_by = Some(cx.now() + Duration::from_secs(60));
                    tx.insert(ORDERS, &id, &Order { pay_by, ..order });
                }
            }
        }
        Ok(())
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        let ((deadline, id), _) = view.index(BY_DEADLINE).range(..).next()?;
        Some((deadline, Command::Release { id }))
    }
}

fn reservation(view: &View, id: u64) -> Result<Order, Error> {
    view.get(ORDERS, &id).filter(|order| order.pay_by.is_some()).ok_or(Error::NotReserved)
}

fn restock(tx: &mut Transaction, item: &str, count: u32) -> Result<(), Error> {
    set_stock(tx, item, stock(tx, item).checked_add(count).ok_or(Error::NoRoom)?);
    Ok(())
}

pub(crate) fn stock(view: &View, item: &str) -> u32 {
    let count = if view.has_migrated(BY_STORE) {
        view.get(STORE_STOCK, &Borrowed((MAIN_STORE, item)))
    } else {
        view.get(STOCK, item)
    };
    count.unwrap_or(0)
}

fn set_stock(tx: &mut Transaction, item: &str, count: u32) {
    if tx.has_migrated(BY_STORE) {
        tx.insert(STORE_STOCK, &Borrowed((MAIN_STORE, item)), &count);
    } else {
        tx.insert(STOCK, item, &count);
    }
}

pub(crate) fn orders_for(view: &View, item: &str) -> usize {
    view.index(BY_ITEM).get(item).count()
}
