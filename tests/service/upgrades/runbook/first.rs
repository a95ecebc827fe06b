//! The first release of a shop, as an `App` and on tables.

use std::collections::BTreeMap;

use paxos::app::Query;
use paxos::tables::{AnyTable, Table, Transaction, View};
use paxos::{App, Context, TableApp};
use serde::{Deserialize, Serialize};

use super::clients::Listing;

const ORDERS: Table<u64, Order> = Table::new("orders");

#[derive(Deserialize, Serialize)]
struct Order {
    email: String,
    stage: Stage,
}

#[derive(Deserialize, Serialize)]
enum Stage {
    Open,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Place { id: u64, email: String },
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Shop {
    orders: BTreeMap<u64, Order>,
}

impl App for Shop {
    type Command = Command;
    type Reply = Result<(), String>;

    fn apply(&mut self, _: &Context, Command::Place { id, email }: Command) -> Self::Reply {
        self.orders.insert(id, Order { email, stage: Stage::Open });
        Ok(())
    }
}

pub(super) struct TableShop;

impl TableApp for TableShop {
    type Command = Command;
    type Reply = ();
    type Error = String;
    const TABLES: &[&dyn AnyTable] = &[&ORDERS];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), String> {
        let Command::Place { id, email } = command;
        tx.insert(ORDERS, &id, &Order { email, stage: Stage::Open });
        Ok(())
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct List;

impl Query<Shop> for List {
    type Answer = Listing;

    fn answer(self, shop: &Shop) -> Listing {
        Listing::of(shop.orders.iter().map(|(id, order)| (*id, order.email.clone(), None)))
    }
}

impl Query<View> for List {
    type Answer = Listing;

    fn answer(self, view: &View) -> Listing {
        Listing::of(view.range(ORDERS, ..).map(|(id, order)| (id, order.email, None)))
    }
}
