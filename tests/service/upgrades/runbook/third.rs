//! The third release indexes the orders by domain, from level 1 on. On tables that takes a migration.

use std::collections::{BTreeMap, BTreeSet};

use paxos::app::Query;
use paxos::tables::{AnyIndex, AnyTable, ForEachRow, Index, Migration, Table, Transaction, View};
use paxos::{App, Context, TableApp};
use serde::{Deserialize, Serialize};

use super::clients::{Listing, domain_of};
use super::second::{self, Command, Stage};

const ORDERS: Table<u64, Order> = Table::new("orders");
const BY_DOMAIN: Index<String, u64, Order> =
    Index::optional("by_domain", ORDERS, |order| order.domain.clone());
const FILL_DOMAINS: &dyn Migration =
    &ForEachRow::new("fill_domains", 1, ORDERS, |tx, id, order| {
        let domain = Some(domain_of(&order.email));
        tx.insert(ORDERS, &id, &Order { domain, ..order });
    });

#[derive(Deserialize, Serialize)]
struct Order {
    email: String,
    stage: Stage,
    #[serde(default)]
    note: Option<String>,
    #[serde(default)]
    domain: Option<String>,
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Shop {
    orders: BTreeMap<u64, second::Order>,
    #[serde(default)]
    by_domain: Option<BTreeSet<(String, u64)>>,
}

fn index_of(orders: &BTreeMap<u64, second::Order>) -> BTreeSet<(String, u64)> {
    orders.iter().map(|(id, order)| (domain_of(&order.email), *id)).collect()
}

impl App for Shop {
    type Command = Command;
    type Reply = Result<(), String>;

    fn level(&self) -> u32 {
        1
    }

    fn apply(&mut self, cx: &Context, command: Command) -> Self::Reply {
        match command {
            Command::Place { id, email, note } => {
                if cx.level() >= 1 {
                    let by_domain = self.by_domain.get_or_insert_with(|| index_of(&self.orders));
                    by_domain.insert((domain_of(&email), id));
                }
                self.orders.insert(id, second::Order { email, stage: Stage::Open, note });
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
    const INDEXES: &[&dyn AnyIndex] = &[&BY_DOMAIN];
    const MIGRATIONS: &[&dyn Migration] = &[FILL_DOMAINS];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), String> {
        match command {
            Command::Place { id, email, note } => {
                let domain = (cx.level() >= 1).then(|| domain_of(&email));
                tx.insert(ORDERS, &id, &Order { email, stage: Stage::Open, note, domain });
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
        let orders = orders.map(|(id, order)| (*id, order.email.clone(), order.note.clone()));
        Listing { by_domain: shop.by_domain.clone().unwrap_or_default(), ..Listing::of(orders) }
    }
}

impl Query<View> for List {
    type Answer = Listing;

    fn answer(self, view: &View) -> Listing {
        let orders = view.range(ORDERS, ..).map(|(id, order)| (id, order.email, order.note));
        let by_domain = view.index(BY_DOMAIN).range(..).map(|(keys, _)| keys).collect();
        Listing { by_domain, ..Listing::of(orders) }
    }
}
