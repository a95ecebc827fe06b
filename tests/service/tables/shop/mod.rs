//! The shop of docs/recipes.md: its timers, its upgrade, and what an operator sees of it.

mod first;
mod second;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use paxos::app::Read;
use paxos::dump::Dump;
use paxos::sim::simulate;
use paxos::sim::{Question, Rng, Simulation};
use paxos::tables::{Tables, View};
use paxos::{AppNode, TestCluster};
use serde_json::{Value, json};
use testkit::eventually;
use tokio::time::sleep;

use self::first::{Command, Error, Shop, orders_of, stock};

/// More than one step of a migration takes.
const ITEMS: u32 = 1100;

fn restock(item: &str, count: u32) -> Command {
    Command::Restock { item: item.to_owned(), count }
}

fn reserve(id: u64, seconds: u16) -> Command {
    Command::Reserve { id, customer: "ada".to_owned(), item: "tea".to_owned(), seconds }
}

async fn execute_all(node: &AppNode<Tables<Shop>>, commands: impl IntoIterator<Item = Command>) {
    let replies = node.execute_all(commands.into_iter().collect()).await.unwrap();
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

#[test]
fn manual_shows_this_code() {
    let sources = [include_str!("first.rs"), include_str!("second.rs")].concat();
    let sources = sources.replace("pub(crate) ", "");
    let page = include_str!("../../../../docs/recipes.md");
    let (_, shop) = page.split_once("\n## A complete service\n").unwrap();
    let blocks = shop.split("```rust\n").skip(1);
    let blocks: Vec<_> = blocks.map(|rest| rest.split("```").next().unwrap()).collect();

    assert!(blocks.len() >= 4);
    for block in blocks {
        assert!(sources.contains(block), "the sources differ from:\n{block}");
    }
}

#[test]
#[ignore = "slow"]
fn reservations_expire_once_through_restarts_and_orders_are_listed_in_pages() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = cluster.start_tables::<Shop>().await.unwrap();
        let mut commands = nodes[0].commands().await.unwrap();
        first::sell(&nodes[0]).await.unwrap();
        for expected in [false, false, true, false] {
            assert_eq!(commands.next().await.unwrap().is_error, Some(expected));
        }

        execute_all(&nodes[0], [restock("tea", 49)]).await;
        execute_all(&nodes[0], (1..=50).map(|id| reserve(id, if id <= 45 { 600 } else { 3 })))
            .await;
        execute_all(&nodes[0], [Command::Pay { id: 50 }]).await;
        for (index, node) in nodes.iter_mut().enumerate() {
            sleep(Duration::from_secs(1)).await;
            *node = cluster.restart_tables(index).await.unwrap();
        }
        nodes[0].wait_until(|view| (stock(view, "tea") == 4).then_some(())).await.unwrap();
        assert_eq!(nodes[1].execute(Command::Pay { id: 49 }).await, Ok(Err(Error::NotReserved)));

        let mut ids: Vec<u64> = Vec::new();
        for page_len in [20, 20, 6, 0] {
            let last = ids.last().copied();
            let page = nodes[2].read(move |view| orders_of(view, "ada", last)).await.unwrap();
            assert_eq!(page.len(), page_len);
            ids.extend(page.iter().map(|(id, _)| id));
        }
        assert!(ids.into_iter().eq([50].into_iter().chain((1..=45).rev())));
    });
}

#[test]
fn release_that_fails_is_postponed_and_holds_up_no_other() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Shop>().await.unwrap().remove(0);
        let mug =
            Command::Reserve { id: 2, customer: "bob".into(), item: "mug".into(), seconds: 2 };
        execute_all(&node, [restock("tea", 1), reserve(1, 1), restock("tea", u32::MAX)]).await;
        execute_all(&node, [restock("mug", 1), mug]).await;

        sleep(Duration::from_secs(3)).await;
        let found = node.read(|view| (stock(view, "mug"), orders_of(view, "ada", None).len()));
        assert_eq!(found.await, Ok((1, 1)));
    });
}

#[test]
fn waiter_runs_again_only_for_the_tables_that_it_read() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Shop>().await.unwrap().remove(0);
        let runs = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&runs);
        let waiting = node.wait_until(move |view| {
            counted.fetch_add(1, Ordering::Relaxed);
            orders_of(view, "ada", None).pop()
        });

        let commands = async {
            for _ in 0..10 {
                sleep(Duration::from_millis(100)).await;
                execute_all(&node, [restock("tea", 1)]).await;
            }
            execute_all(&node, [reserve(7, 600)]).await;
        };
        assert_eq!(tokio::join!(waiting, commands).0.unwrap().0, 7);
        assert_eq!(runs.load(Ordering::Relaxed), 2);
    });
}

#[test]
#[ignore = "slow"]
fn second_release_builds_its_index_and_moves_the_stock_through_a_restart() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let old = cluster.start_tables::<Shop>().await.unwrap();
        execute_all(&old[0], (0..ITEMS).map(|count| restock(&format!("item {count}"), count)))
            .await;
        execute_all(&old[0], [restock("tea", 5), reserve(1, 6000), reserve(2, 6000)]).await;

        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push(cluster.restart_tables::<second::Shop>(index).await.unwrap());
            assert_eq!(nodes[index].read(|view| second::orders_for(view, "tea")).await, Ok(2));
        }
        eventually("the raise", async || nodes[0].node()?.raise_level(1).await.ok()).await;
        eventually("the start", async || nodes.iter().any(is_migrating).then_some(())).await;

        nodes[1] = cluster.restart_tables(1).await.unwrap();
        nodes[1].execute(second::Command::Release { id: 1 }).await.unwrap().unwrap();
        let has_moved = |view: &View| (!format!("{view:?}").contains("\"stock\"")).then_some(());
        for node in &nodes {
            node.wait_until(has_moved).await.unwrap();
            let is_whole =
                |view: &View| (0..ITEMS).all(|n| second::stock(view, &format!("item {n}")) == n);
            let found =
                node.read(move |view| (view.level(), second::stock(view, "tea"), is_whole(view)));
            assert_eq!(found.await, Ok((1, 4, true)));
        }
        eventually("the end", async || (!is_migrating(&nodes[0])).then_some(())).await;
    });
}

fn is_migrating(node: &AppNode<Tables<second::Shop>>) -> bool {
    node.node().unwrap().problems().list().iter().any(|problem| problem.name == "migrating")
}

#[test]
fn stopped_node_is_printed_as_json() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start_tables::<Shop>().await.unwrap().remove(0);
        execute_all(
            &node,
            [restock("tea", 2), restock("\"\n", 1), reserve(7, 600), Command::Pay { id: 7 }],
        )
        .await;
        assert!(Dump::new().write(cluster.dir(0), Vec::new()).is_err(), "the node runs");
        cluster.stop(0).await;

        for dump in [Dump::new(), Dump::of_tables::<Shop>().unwrap()] {
            let mut text = Vec::new();
            assert_eq!(dump.write(cluster.dir(0), &mut text).unwrap(), 0);
            let expected = json!({
                "stock": [{"key": "\"\n", "value": 1}, {"key": "tea", "value": 1}],
                "orders": [{"key": 7, "value": {"customer": "ada", "item": "tea", "pay_by": null}}],
            });
            assert_eq!(serde_json::from_slice::<Value>(&text).unwrap()["tables"], expected);
        }
    });
}

fn draw(rng: &mut Rng) -> Command {
    match rng.below(4) {
        0 => restock(rng.pick::<&str>(&["tea", "tea", "mugs", "pots", "cups"]), 2),
        1 => Command::Pay { id: rng.below(20) },
        _ => reserve(rng.below(20), *rng.pick(&[0, 1])),
    }
}

/// The workload has no `Release`, so only timers can put one in a history.
#[test]
#[ignore = "slow"]
fn simulation_runs_the_timers_and_the_migration() {
    let workload = |rng: &mut Rng| {
        if rng.chance(200) {
            return Question::Query(Read::new(|view: &View| stock(view, "tea")));
        }
        Question::Command(draw(rng))
    };
    let releases = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&releases);
    let simulation =
        Simulation::for_tables(Shop, workload).linearizable_as_app().check(move |history| {
            let calls = history.operations().iter().map(|operation| &operation.call);
            let count = calls
                .filter(|call| matches!(call, Question::Command(Command::Release { .. })))
                .count();
            counted.fetch_add(count as u64, Ordering::Relaxed);
            Ok(())
        });

    let seeds = std::env::var("SEEDS").map_or(3, |text| text.parse().unwrap());
    let next = |_: &mut Rng| second::Command::Restock { item: "tea".to_owned(), count: 1 };
    simulation.upgrade_and_roll_back(second::Shop, next).seeds(0..seeds).run().unwrap();
    assert!(releases.load(Ordering::Relaxed) > 0);
}
