//! A cache in a program without a replica, kept equal to the state by the change feed.
//!
//! Without arguments, it runs three nodes and a cache in one process. As separate processes, each
//! takes its settings from `PAXOS_PEERS` and `PAXOS_SECRET`, and a node also from `PAXOS_DIR` and
//! `PAXOS_LISTEN`:
//!
//!     cache node              # on each of the peers
//!     cache follow            # prints the cache's size and total after each change
//!     cache set ITEM PRICE
//!     cache remove ITEM

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use paxos::app::Query;
use paxos::{App, AppNode, Context, Settings, TestCluster};
use serde::{Deserialize, Serialize};

type Prices = BTreeMap<String, u64>;

#[derive(Default, Deserialize, Serialize)]
struct Shop {
    prices: Prices,
    /// What the shop pays. No consumer sees it.
    costs: Prices,
}

#[derive(Deserialize, Serialize)]
enum Command {
    Price(Change),
    Cost(Change),
}

/// An item's new amount, or its removal. It cannot fail, so a cache can repeat it.
#[derive(Deserialize, Serialize)]
struct Change(String, Option<u64>);

impl Change {
    fn apply(self, amounts: &mut Prices) {
        match self.1 {
            Some(amount) => amounts.insert(self.0, amount),
            None => amounts.remove(&self.0),
        };
    }
}

impl App for Shop {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: &Context, command: Command) {
        match command {
            Command::Price(change) => change.apply(&mut self.prices),
            Command::Cost(change) => change.apply(&mut self.costs),
        }
    }
}

#[derive(Deserialize, Serialize)]
struct AllPrices;

impl Query<Shop> for AllPrices {
    type Answer = Prices;

    fn answer(self, shop: &Shop) -> Prices {
        shop.prices.clone()
    }
}

fn serve(node: &AppNode<Shop>) {
    node.serve_queries::<AllPrices>();
    node.serve_feed(|command| match command {
        Command::Price(change) => Some(change),
        Command::Cost(_) => None,
    });
}

/// Loads the prices, and follows their changes for as long as `is_wanted` returns true.
async fn follow(
    settings: Settings,
    mut is_wanted: impl FnMut(&Prices) -> bool,
) -> Result<(), Box<dyn Error>> {
    let client = paxos::connect::<Shop>(settings).await?;
    let (mut prices, position) = client.query_with_position(AllPrices).await?;
    let mut feed = client.feed_from::<Change>(position);
    while is_wanted(&prices) {
        feed.next().await?.command.apply(&mut prices);
    }
    Ok(())
}

fn show(prices: &Prices) {
    let total: u128 = prices.values().copied().map(u128::from).sum();
    println!("the cache has {} prices, with a total of {total}", prices.len());
}

async fn demonstrate() -> Result<(), Box<dyn Error>> {
    let cluster = TestCluster::new(3)?;
    let nodes = cluster.start(Shop::default).await?;
    nodes.iter().for_each(serve);

    let writing = async {
        for (item, price) in [("tea", 3), ("cake", 4), ("soup", 5)] {
            nodes[1].execute(Command::Cost(Change(item.to_owned(), Some(1)))).await?;
            nodes[1].execute(Command::Price(Change(item.to_owned(), Some(price)))).await?;
            // The feed goes on without this node.
            cluster.stop(0).await;
        }
        Ok(())
    };
    let following = follow(cluster.settings(1), |prices| {
        show(prices);
        prices.len() < 3
    });
    tokio::try_join!(writing, following).map(drop)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let change = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => return Box::pin(demonstrate()).await,
        ["node"] => {
            let node = paxos::open(Settings::from_env()?, Shop::default()).await?;
            serve(&node);
            return Err(node.stopped().await.into());
        }
        ["follow"] => loop {
            // After a trim or a restore, only the state has what the cache has missed.
            let following = follow(Settings::from_env()?, |prices| {
                show(prices);
                true
            });
            if let Err(error) = following.await {
                eprintln!("loading the cache again: {error}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        },
        ["set", item, price] => Change(item.to_owned(), Some(price.parse()?)),
        ["remove", item] => Change(item.to_owned(), None),
        _ => return Err("usage: cache [node | follow | set ITEM PRICE | remove ITEM]".into()),
    };

    let client = paxos::connect::<Shop>(Settings::from_env()?).await?;
    Ok(client.execute(Command::Price(change)).await?)
}
