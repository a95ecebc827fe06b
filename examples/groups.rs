//! Many groups: three hosts in one process run ten counters and a guest list, each with its
//! own log and leader. See docs/groups.md.

use paxos::{App, Context, GroupId, Kinds, Secret, Settings};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Guests(Vec<String>);

impl App for Guests {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, _: &Context, name: String) {
        self.0.push(name);
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example prints")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let peers = ["127.0.0.1:7311", "127.0.0.1:7312", "127.0.0.1:7313"];
    let mut hosts = Vec::new();
    for (n, address) in peers.into_iter().enumerate() {
        // A real service runs one host per process, and can use `Settings::from_env()`.
        let secret: Secret = "an example; use `paxosctl secret` for your own".parse()?;
        let settings = Settings::new(format!("groups-data/{n}"), peers, secret).listen(address);
        let kinds = Kinds::new().app("counter", |_| Counter::default());
        hosts.push(paxos::open_host(settings, kinds.app("guests", |_| Guests::default())).await?);
    }
    for host in &hosts {
        host.ready().await?;
    }

    // Any host creates groups for the whole cluster. On a second run they exist already.
    let (counters, guests) = (|| (1..=10).map(GroupId::new), GroupId::new(100));
    futures::future::try_join_all(counters().map(|id| hosts[0].create(id, "counter"))).await?;
    hosts[0].create(guests, "guests").await?;

    // Any host with a replica accepts commands and linearizable reads.
    for id in counters() {
        hosts[1].app::<Counter>(id).await?.execute(id.number()).await?;
    }
    hosts[1].app::<Guests>(guests).await?.execute("Ada".to_owned()).await?;
    let seventh = hosts[2].app::<Counter>(GroupId::new(7)).await?.read(|counter| counter.0).await?;
    let names = hosts[2].app::<Guests>(guests).await?.read(|guests| guests.0.join(", ")).await?;
    println!("{} groups; counter 7 is {seventh}; guests: {names}", hosts[2].placements().len());

    for host in &hosts {
        host.shutdown().await?;
    }
    Ok(())
}
