//! The code of docs/recipes.md.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use paxos::sim::simulate;
use paxos::tables::{AnyIndex, AnyTable, Duplicate, Index, Table, Tables, Transaction, View};
use paxos::types::cluster::Slot;
use paxos::{AppNode, Context, TableApp, TestCluster};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const SEQUENCES: Table<String, u64> = Table::new("sequences");

fn next_id(tx: &mut Transaction, cx: &Context, sequence: &str) -> u64 {
    let id = tx.get(SEQUENCES, sequence).unwrap_or(0).max(cx.floor()) + 1;
    tx.insert(SEQUENCES, sequence, &id);
    id
}

const EMAILS: Table<u64, String> = Table::new("emails");
const BY_EMAIL: Index<String, u64, String> = Index::new("by_email", EMAILS, String::clone).unique();

const OUTBOX: Table<u64, String> = Table::new("outbox");

fn post(tx: &mut Transaction, cx: &Context, text: &String) {
    let id = next_id(tx, cx, "outbox");
    tx.insert(OUTBOX, &id, text);
}

#[derive(Deserialize, Serialize)]
enum Command {
    Join(String),
    Leave(u64),
    SentThrough(u64),
}

struct Club;

impl TableApp for Club {
    type Command = Command;
    type Reply = ();
    type Error = Duplicate;
    const TABLES: &[&dyn AnyTable] = &[&SEQUENCES, &EMAILS, &OUTBOX, &LEASES, &PLAYERS];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_EMAIL, &BY_NICKNAME];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), Duplicate> {
        match command {
            Command::Join(email) => {
                let id = next_id(tx, cx, "members");
                tx.try_insert(EMAILS, &id, &email)?;
                post(tx, cx, &format!("Welcome, {email}"));
            }
            Command::Leave(id) => {
                if let Some(email) = tx.remove(EMAILS, &id) {
                    post(tx, cx, &format!("Goodbye, {email}"));
                }
            }
            Command::SentThrough(id) => _ = tx.remove_range(OUTBOX, ..=id),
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
    let next_batch = |view: &View| {
        let batch: Vec<_> = view.range(OUTBOX, ..).take(1000).collect();
        Some((batch.last()?.0, batch))
    };
    let (last, batch) = node.wait_until(next_batch).await.ok()?;
    timeout(Duration::from_secs(10), mailer.send(&batch)).await.ok()?.ok()?;
    node.execute(Command::SentThrough(last)).await.ok()?.ok()
}

#[derive(Default)]
struct Inbox {
    calls: usize,
    messages: BTreeMap<u64, String>,
}

/// Takes 100 ms for a call, and ignores an id that it has seen. If it is faulty, it loses every third
/// acknowledgement, and its second call hangs.
#[derive(Clone, Default)]
struct Mailer {
    inbox: Arc<Mutex<Inbox>>,
    is_faulty: bool,
}

impl Mailer {
    async fn send(&self, batch: &[(u64, String)]) -> Result<(), ()> {
        let call = {
            let mut inbox = self.inbox.lock().unwrap();
            inbox.calls += 1;
            inbox.calls
        };
        let hangs = self.is_faulty && call == 2;
        sleep(if hangs { Duration::from_hours(24) } else { Duration::from_millis(100) }).await;

        let mut inbox = self.inbox.lock().unwrap();
        for (id, text) in batch {
            inbox.messages.entry(*id).or_insert_with(|| text.clone());
        }
        if self.is_faulty && call.is_multiple_of(3) { Err(()) } else { Ok(()) }
    }

    fn texts(&self) -> Vec<String> {
        self.inbox.lock().unwrap().messages.values().cloned().collect()
    }
}

async fn until_sent(node: &AppNode<Tables<Club>>) {
    let sent = node.wait_until(|view| (view.len(OUTBOX) == 0).then_some(()));
    timeout(Duration::from_secs(60), sent).await.unwrap().unwrap();
}

const LEASES: Table<String, Lease> = Table::new("leases");

#[derive(Deserialize, Serialize)]
struct Lease {
    holder: String,
    until: SystemTime,
}

fn acquire(tx: &mut Transaction, cx: &Context, name: &str, holder: String) -> Option<u64> {
    if tx.get(LEASES, name).is_some_and(|lease| lease.holder != holder && cx.now() < lease.until) {
        return None;
    }

    tx.insert(LEASES, name, &Lease { holder, until: cx.now() + Duration::from_secs(10) });
    Some(next_id(tx, cx, "leases"))
}

const BY_NICKNAME: Index<String, u64, Player> =
    Index::optional("by_nickname", PLAYERS, |player: &Player| player.nickname.clone()).unique();

fn swap_nicknames(tx: &mut Transaction, first: u64, second: u64) -> Option<()> {
    let mut one = tx.get(PLAYERS, &first)?;
    let mut other = tx.get(PLAYERS, &second)?;
    std::mem::swap(&mut one.nickname, &mut other.nickname);

    tx.remove(PLAYERS, &second);
    tx.insert(PLAYERS, &first, &one);
    tx.insert(PLAYERS, &second, &other);
    Some(())
}

const PLAYERS: Table<u64, Player> = Table::new("players");

#[derive(Deserialize, Serialize)]
struct Player {
    nickname: Option<String>,
}

#[test]
fn second_member_with_an_email_is_refused() {
    let cx = Context::new(Slot::FIRST, UNIX_EPOCH);
    let mut tx = Transaction::new::<Club>();
    let mut join =
        || tx.attempt(|tx| Club::apply(tx, &cx, Command::Join("ada@example.com".into())));

    assert!(join().is_ok());
    assert_eq!(join().unwrap_err().index, "by_email");
    assert_eq!(tx.len(OUTBOX), 1);
}

#[test]
fn lease_has_one_holder_and_its_token_rises_to_the_floor() {
    let mut tx = Transaction::new::<Club>();
    let mut ask = |slot, seconds, holder: &str| {
        let cx = Context::new(Slot::new(slot), UNIX_EPOCH + Duration::from_secs(seconds));
        acquire(&mut tx, &cx, "printer", holder.to_owned())
    };

    assert_eq!(ask(1, 0, "ada"), Some(1));
    assert_eq!(ask(2, 5, "ada"), Some(2));
    assert_eq!(ask(3, 14, "bob"), None);
    assert_eq!(ask(4, 15, "bob"), Some(3));
    assert_eq!(ask(70_000_000_000_001, 99, "ada"), Some(70_000_000_000_001));
}

#[test]
fn unique_values_are_swapped_and_absent_ones_may_repeat() {
    let mut tx = Transaction::new::<Club>();
    for (id, nickname) in (1..).zip([Some("ace"), Some("bee"), None, None]) {
        tx.insert(PLAYERS, &id, &Player { nickname: nickname.map(str::to_owned) });
    }
    for (first, second) in [(1, 2), (2, 3), (1, 1)] {
        swap_nicknames(&mut tx, first, second).unwrap();
    }

    let owners: Vec<_> = tx.index(BY_NICKNAME).range(..).map(|(key, _)| key).collect();
    assert_eq!(owners, [("ace".to_owned(), 3), ("bee".to_owned(), 1)]);
}

#[test]
#[ignore = "slow"]
fn outbox_keeps_up_with_eight_writers() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start_tables::<Club>().await.unwrap();
        let mailer = Mailer::default();
        for node in &nodes {
            deliver(node, mailer.clone());
        }

        let write = async |writer| {
            for number in 0..100 {
                nodes[0]
                    .execute(Command::Join(format!("{writer}-{number}")))
                    .await
                    .unwrap()
                    .unwrap();
                sleep(Duration::from_millis(20)).await;
            }
        };
        join_all((0..8).map(write)).await;
        let sent = mailer.texts().len();
        assert!(sent >= 700, "{sent} of 800 messages were sent when the writers ended");
    });
}

#[test]
fn manual_shows_this_code() {
    let page = include_str!("../../../docs/recipes.md");
    let (recipes, _) = page.split_once("\n## A complete service\n").unwrap();
    let blocks: Vec<_> = recipes.split("```rust\n").collect();
    assert_eq!(blocks.len(), 8);
    for block in blocks[1..].iter().map(|rest| rest.split("```").next().unwrap()) {
        assert!(include_str!("recipes.rs").contains(block), "the source differs from:\n{block}");
    }
}

#[test]
#[ignore = "slow"]
fn ids_have_no_gaps_and_every_message_arrives_through_restarts() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = cluster.start_tables::<Club>().await.unwrap();
        let mailer = Mailer { is_faulty: true, ..Mailer::default() };
        for node in &nodes {
            deliver(node, mailer.clone());
        }

        // The second of these meets the call that hangs.
        for command in [Command::Join("0".to_owned()), Command::Leave(1)] {
            nodes[0].execute(command).await.unwrap().unwrap();
            until_sent(&nodes[0]).await;
        }
        for (id, index) in (1..=9).zip((0..3).cycle()) {
            let join = || Command::Join(id.to_string());
            nodes[index].execute(join()).await.unwrap().unwrap();
            nodes[index].execute(join()).await.unwrap().unwrap_err();
            nodes[index].execute(Command::Leave(id + 1)).await.unwrap().unwrap();
            nodes[index] = cluster.restart_tables(index).await.unwrap();
            deliver(&nodes[index], mailer.clone());
        }
        until_sent(&nodes[0]).await;

        let expected = (0..=9).flat_map(|id| [format!("Welcome, {id}"), format!("Goodbye, {id}")]);
        assert_eq!(mailer.texts(), expected.collect::<Vec<_>>());
    });
}
