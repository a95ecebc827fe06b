//! The code of docs/recipes.md.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos::tables::{AnyIndex, AnyTable, Duplicate, Index, Table, Tables, Transaction};
use paxos::{AppNode, Context, TableApp, TestCluster};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::support::simulation::simulate;

const SEQUENCES: Table<String, u64> = Table::new("sequences");

fn next_id(tx: &mut Transaction, sequence: &str) -> u64 {
    let id = tx.get(SEQUENCES, sequence).unwrap_or(0) + 1;
    tx.insert(SEQUENCES, sequence, &id);
    id
}

const EMAILS: Table<u64, String> = Table::new("emails");
const BY_EMAIL: Index<String, u64, String> = Index::new("by_email", EMAILS, String::clone).unique();
const OUTBOX: Table<u64, String> = Table::new("outbox");

#[derive(Deserialize, Serialize)]
enum Command {
    Join(String),
    Sent(u64),
}

struct Club;

impl TableApp for Club {
    type Command = Command;
    type Reply = ();
    type Error = Duplicate;
    const TABLES: &[&dyn AnyTable] = &[&SEQUENCES, &EMAILS, &OUTBOX];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_EMAIL];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), Duplicate> {
        match command {
            Command::Join(email) => {
                let id = next_id(tx, "members");
                tx.try_insert(EMAILS, &id, &email)?;
                tx.insert(OUTBOX, &id, &format!("Welcome, {email}"));
            }
            Command::Sent(id) => _ = tx.remove(OUTBOX, &id),
        }
        Ok(())
    }
}

fn deliver(node: &AppNode<Tables<Club>>, mailer: Mailer) {
    let handle = node.clone();
    node.while_leading(move |_| {
        let node = handle.clone();
        let mailer = mailer.clone();
        async move {
            loop {
                if deliver_next(&node, &mailer).await.is_none() {
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
    });
}

async fn deliver_next(node: &AppNode<Tables<Club>>, mailer: &Mailer) -> Option<()> {
    let (id, text) = node.wait_until(|view| view.range(OUTBOX, ..).next()).await.ok()?;
    mailer.send(id, &text).await.ok()?;
    node.execute(Command::Sent(id)).await.ok()?.ok()
}

/// Takes every message, but loses every third acknowledgement.
#[derive(Clone, Default)]
struct Mailer(Arc<Mutex<Vec<(u64, String)>>>);

impl Mailer {
    async fn send(&self, id: u64, text: &str) -> Result<(), ()> {
        sleep(Duration::from_millis(100)).await;
        let mut received = self.0.lock().unwrap();
        received.push((id, text.to_owned()));
        if received.len().is_multiple_of(3) { Err(()) } else { Ok(()) }
    }
}

#[test]
fn manual_shows_this_code() {
    let blocks: Vec<_> = include_str!("../../../docs/recipes.md").split("```rust\n").collect();
    assert_eq!(blocks.len(), 4);
    for block in blocks[1..].iter().map(|rest| rest.split("```").next().unwrap()) {
        assert!(include_str!("recipes.rs").contains(block), "the source differs from:\n{block}");
    }
}

#[test]
#[cfg_attr(short_suite, ignore = "whole suite: slow")]
fn ids_have_no_gaps_and_every_message_arrives_through_restarts() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = cluster.start_tables::<Club>().await.unwrap();
        let mailer = Mailer::default();
        for node in &nodes {
            deliver(node, mailer.clone());
        }

        for (id, index) in (1..=9).zip((0..3).cycle()) {
            let join = || Command::Join(id.to_string());
            nodes[index].execute(join()).await.unwrap().unwrap();
            nodes[index].execute(join()).await.unwrap().unwrap_err();
            nodes[index] = cluster.restart_tables(index).await.unwrap();
            deliver(&nodes[index], mailer.clone());
        }
        nodes[0].wait_until(|view| (view.len(OUTBOX) == 0).then_some(())).await.unwrap();

        let mut received = mailer.0.lock().unwrap().clone();
        received.dedup();
        assert_eq!(received, (1..=9).map(|id| (id, format!("Welcome, {id}"))).collect::<Vec<_>>());
    });
}
