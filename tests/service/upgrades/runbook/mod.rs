//! Types the commands of docs/runbook.md, as the page has them, for three processes under writes.
//!
//! After each procedure, the cluster must have every acknowledged order, and no replica may have
//! differed from the others.

mod clients;
mod first;
mod machines;
mod page;
mod second;
mod third;

use std::env;
use std::process::ExitCode;

use paxos::app::Query;
use paxos::tables::View;
use paxos::{App, TableApp, process};

use self::clients::{Client, Listing, Orders, domain_of};
use self::machines::Machines;
use self::page::Block;
use self::second::Stage;

/// The variable that tells [`node_process`] its kind and its release.
const RELEASE: &str = "RUNBOOK_TEST_RELEASE";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    App,
    Tables,
}

/// A build is identified by its executable and its type, so the releases count as different builds.
#[test]
#[ignore = "the entry point of the processes that the other tests start"]
fn node_process() -> ExitCode {
    match env::var(RELEASE).expect("this is not a test: skip it").as_str() {
        "App 1" => serve_app::<first::Shop, first::List>(),
        "App 2" => serve_app::<second::Shop, second::List>(),
        "App 3" => serve_app::<third::Shop, third::List>(),
        "Tables 1" => serve_tables::<first::TableShop, first::List>(),
        "Tables 2" => serve_tables::<second::TableShop, second::List>(),
        "Tables 3" => serve_tables::<third::TableShop, third::List>(),
        other => panic!("there is no release {other}"),
    }
}

fn serve_app<A: App + Default, Q: Query<A>>() -> ExitCode {
    process::run(async |process| {
        let node = paxos::open(process.settings(), A::default()).await?;
        node.serve_queries::<Q>();
        Ok(node.host())
    })
}

fn serve_tables<A: TableApp, Q: Query<View>>() -> ExitCode {
    process::run(async |process| {
        let node = paxos::open_tables::<A>(process.settings()).await?;
        node.serve_queries::<Q>();
        Ok(node.host())
    })
}

struct Operator {
    kind: Kind,
    client: Client,
    machines: Machines,
    /// The orders up to this id must have lost their notes.
    last_without_note: u64,
}

impl Operator {
    fn start(kind: Kind, old: u32, new: u32) -> Self {
        let machines = Machines::start(kind, old, new);
        let client = Client::start(kind, &machines.client_settings(), 1);
        client.await_orders();
        Self { kind, client, machines, last_without_note: 0 }
    }

    /// Types a block during which the cluster serves. Orders arrive between any two machines.
    fn type_text(&mut self, text: &str) -> Listing {
        for part in page::parts(text) {
            for &machine in part.machines {
                self.machines.type_lines(machine, &part.lines);
                self.client.await_orders();
            }
        }
        self.expect_orders(&self.client.acknowledged())
    }

    fn type_block(&mut self, block: Block) -> Listing {
        self.type_text(&block.text())
    }

    fn roll_out_old_release(&mut self) {
        self.type_text(&Block::RollOut.text().replace("shop-v2", "shop-v1"));
    }

    /// Raises the level, and returns the orders that the backup must have.
    fn raise(&mut self) -> Orders {
        assert!(self.client.list().by_domain.is_empty());
        let backed_up = self.client.acknowledged();

        let listing = self.type_block(Block::Raise);
        let expected = listing.orders.iter().map(|(id, (email, _))| (domain_of(email), *id));
        assert_eq!(listing.by_domain, expected.collect());
        backed_up
    }

    /// The client writes until the nodes stop, and then connects again.
    fn restore(&mut self, backed_up: &Orders) {
        let after_raise = self.client.acknowledged().into_keys().next_back().unwrap();
        for part in page::parts(&Block::Restore.text()) {
            for &machine in part.machines {
                self.machines.type_lines(machine, &part.lines);
            }
        }

        self.client = Client::start(self.kind, &self.machines.client_settings(), 1 << 32);
        self.client.await_orders();
        let listing = self.expect_orders(backed_up);
        assert!(!listing.orders.contains_key(&after_raise), "this is not the backup's state");
    }

    fn allow_loss_of_notes(&mut self) {
        self.type_block(Block::AllowLoss);
        self.last_without_note = self.client.acknowledged().into_keys().next_back().unwrap();
    }

    /// Takes the last two steps of "Giving up new data".
    fn end_loss_of_notes(&mut self) {
        self.type_block(Block::Trim);
        self.type_block(Block::RemoveSetting);
        self.roll_out_old_release();
    }

    fn expect_orders(&mut self, expected: &Orders) -> Listing {
        let listing = self.client.list();
        for (id, (email, note)) in expected {
            let note = note.clone().filter(|_| *id > self.last_without_note);
            assert_eq!(listing.orders.get(id), Some(&(email.clone(), note)), "order {id}");
        }
        self.machines.await_health();
        listing
    }
}

/// Goes back past a new command and the variant that it stores, and then past a field with data.
fn go_back_before_a_raise(kind: Kind) {
    let mut operator = Operator::start(kind, 1, 2);
    operator.type_block(Block::RollOut);
    operator.client.set_stage_of_first_order(Stage::Held);
    // A snapshot now holds the variant, as a routine one might.
    operator.type_block(Block::Trim);
    operator.client.set_stage_of_first_order(Stage::Open);
    operator.type_block(Block::Trim);
    operator.roll_out_old_release();

    operator.type_block(Block::RollOut);
    operator.client.send_notes(true);
    operator.client.send_notes(false);
    operator.type_block(Block::Trim);
    operator.allow_loss_of_notes();
    operator.roll_out_old_release();
    operator.end_loss_of_notes();
}

/// Ships the index, and restores the release before it, which must keep the notes.
fn raise_and_restore(kind: Kind) {
    let mut operator = Operator::start(kind, 2, 3);
    operator.client.send_notes(true);
    operator.type_block(Block::RollOut);

    let backed_up = operator.raise();
    operator.restore(&backed_up);
}

/// Goes back before anything new is used, and again after the field and the level are.
fn restore_past_a_field(kind: Kind) {
    let mut operator = Operator::start(kind, 1, 3);
    operator.type_block(Block::RollOut);
    operator.roll_out_old_release();

    operator.type_block(Block::RollOut);
    operator.client.send_notes(true);
    let backed_up = operator.raise();

    operator.allow_loss_of_notes();
    operator.restore(&backed_up);
    operator.end_loss_of_notes();
}

#[test]
fn runbook_shows_this_code() {
    let shop = include_str!("../../tables/shop/second.rs");
    let sources = [include_str!("second.rs"), include_str!("third.rs"), shop].concat();
    let lines: Vec<_> = sources.lines().map(str::trim).collect();
    let sources = lines.join("\n");

    let blocks = page::blocks("rust");
    assert!(!blocks.is_empty());
    for (heading, block) in blocks {
        assert!(sources.contains(&block), "the sources differ from \"{heading}\":\n{block}");
    }
}

#[test]
#[ignore = "slow"]
fn app_goes_back_before_a_raise() {
    go_back_before_a_raise(Kind::App);
}

#[test]
#[ignore = "slow"]
fn tables_go_back_before_a_raise() {
    go_back_before_a_raise(Kind::Tables);
}

#[test]
#[ignore = "slow"]
fn app_gets_an_index_and_a_restore_undoes_the_raise() {
    raise_and_restore(Kind::App);
}

#[test]
#[ignore = "slow"]
fn tables_are_migrated_and_a_restore_undoes_the_raise() {
    raise_and_restore(Kind::Tables);
}

#[test]
#[ignore = "slow"]
fn app_is_restored_past_a_field_that_holds_data() {
    restore_past_a_field(Kind::App);
}

#[test]
#[ignore = "slow"]
fn tables_are_restored_past_a_field_that_holds_data() {
    restore_past_a_field(Kind::Tables);
}
