//! The first release of the shop in docs/recipes.md.

use std::time::{Duration, SystemTime};

use paxos::tables::{AnyIndex, AnyTable, Index, Table, Tables, Transaction, View};
use paxos::{AppNode, Context, TableApp};
use serde::{Deserialize, Serialize};

const STOCK: Table<String, u32> = Table::new("stock");
const ORDERS: Table<u64, Order> = Table::new("orders");

const BY_CUSTOMER: Index<String, u64, Order> =
    Index::new("by_customer", ORDERS, |order| order.customer.clone());
const BY_DEADLINE: Index<SystemTime, u64, Order> =
    Index::optional("by_deadline", ORDERS, |order| order.pay_by);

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
    const TABLES: &[&dyn AnyTable] = &[&STOCK, &ORDERS];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_CUSTOMER, &BY_DEADLINE];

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
    view.get(STOCK, item).unwrap_or(0)
}

fn set_stock(tx: &mut Transaction, item: &str, count: u32) {
    tx.insert(STOCK, item, &count);
}

/// Returns a page of a customer's orders, the newest first. `last` is the last id of the page before.
pub(crate) fn orders_of(view: &View, customer: &str, last: Option<u64>) -> Vec<(u64, Order)> {
    view.index(BY_CUSTOMER).get(customer).before(last.as_ref()).rev().take(20).collect()
}

pub(crate) async fn sell(node: &AppNode<Tables<Shop>>) -> Result<(), paxos::ClientError> {
    let item = || "tea".to_owned();
    node.execute(Command::Restock { item: item(), count: 1 }).await?.expect("it has room");

    let reserve = |id| Command::Reserve { id, customer: "ada".into(), item: item(), seconds: 2 };
    assert_eq!(node.execute(reserve(1)).await?, Ok(()));
    assert_eq!(node.execute(reserve(2)).await?, Err(Error::SoldOut));
    assert_eq!(node.read(|view| orders_of(view, "ada", None)).await?.len(), 1);

    // Nobody pays, so the tea is back after two seconds.
    node.wait_until(|view| (stock(view, "tea") == 1).then_some(())).await
}
