//! The second release adds a field, a command, and a variant that the command stores.

use std::collections::BTreeMap;

use paxos::app::Query;
use paxos::tables::{AnyTable, Table, Transaction, View};
use paxos::{App, Context, TableApp};
use serde::{Deserialize, Serialize};

use super::clients::Listing;

const ORDERS: Table<u64, Order> = Table::new("orders");

#[derive(Deserialize, Serialize)]
pub(super) struct Order {
    pub(super) email: String,
    pub(super) stage: Stage,
    #[serde(default)]
    pub(super) note: Option<String>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) enum Stage {
    Open,
    Held,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Command {
    Place {
        id: u64,
        email: String,
        #[serde(default)]
        note: Option<String>,
    },
    SetStage {
        id: u64,
        stage: Stage,
    },
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Shop {
    orders: BTreeMap<u64, Order>,
}

impl App for Shop {
    type Command = Command;
    type Reply = Result<(), String>;

    fn apply(&mut self, _: &Context, command: Command) -> Self::Reply {
        match command {
            Command::Place { id, email, note } => {
                self.orders.insert(id, Order { email, stage: Stage::Open, note });
            }
            Command::SetStage { id, stage } => {
                self.orders.get_mut(&id).ok_or("no such order")?.stage = stage;
            }
        }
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
        match command {
            Command::Place { id, email, note } => {
                tx.insert(ORDERS, &id, &Order { email, stage: Stage::Open, note });
            }
            Command::SetStage { id, stage } => {
                let order = tx.get(ORDERS, &id).ok_or("no such order")?;
                tx.insert(ORDERS, &id, &Order { stage, ..order });
            }
        }
        Ok(())
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct List;

impl Query<Shop> for List {
    type Answer = Listing;

    fn answer(self, shop: &Shop) -> Listing {
        let orders = shop.orders.iter();
        Listing::of(orders.map(|(id, order)| (*id, order.email.clone(), order.note.clone())))
    }
}

impl Query<View> for List {
    type Answer = Listing;

    fn answer(self, view: &View) -> Listing {
        Listing::of(view.range(ORDERS, ..).map(|(id, order)| (id, order.email, order.note)))
    }
}
