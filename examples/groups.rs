//! Many groups: three hosts in one process run ten counters and a guest list, each with its
//! own log and leader, and a remote client uses them. See docs/groups.md.

use paxos::app::Query;
use paxos::types::cluster::GroupId;
use paxos::{App, Context, Kinds, Secret, Settings};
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

/// Unlike a closure, a query can be sent to a replica in another process.
#[derive(Serialize, Deserialize)]
struct Value;

impl Query<Counter> for Value {
    type Answer = u64;

    fn answer(self, counter: &Counter) -> u64 {
        counter.0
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
    let secret = Secret::load_or_create("groups-data/secret")?;
    let peers = ["127.0.0.1:7311", "127.0.0.1:7312", "127.0.0.1:7313"];
    let mut hosts = Vec::new();
    for (n, address) in peers.into_iter().enumerate() {
        // A real service runs one host per process, and can use `Settings::from_env()`.
        let settings =
            Settings::new(format!("groups-data/{n}"), peers, secret.clone()).listen(address);
        let kinds = Kinds::new()
            .app("counter", |_| Counter::default())
            .queries::<Counter, Value>()
            .app("guests", |_| Guests::default());
        let host = paxos::Opener::new(settings).kinds(kinds).host().await?;
        host.serve_clients();
        hosts.push(host);
    }
    for host in &hosts {
        host.ready().await?;
    }

    // Any host creates groups for the whole cluster. On a second run they exist already.
    let counters = || (1..=10).map(GroupId::new);
    let guests = GroupId::new(100);
    futures::future::try_join_all(counters().map(|id| hosts[0].create(id, "counter"))).await?;
    hosts[0].create(guests, "guests").await?;

    // Any host reaches any group, whether or not it has a replica.
    for id in counters() {
        hosts[1].group::<Counter>(id).await?.execute(id.number()).await?;
    }

    // So does a program that runs no replica, with the same handle.
    let mut settings = Settings::default();
    settings.peers = peers.map(String::from).into();
    settings.credentials = Some(secret.into());
    let client = paxos::connect_host(settings).await?;
    client.group::<Guests>(guests).await?.execute("Ada".to_owned()).await?;
    let seventh = client.group::<Counter>(GroupId::new(7)).await?.query(Value).await?;

    // A host with a replica can also read with a closure.
    let names = hosts[2].group::<Guests>(guests).await?.read(|guests| guests.0.join(", ")).await?;
    println!("{} groups; counter 7 is {seventh}; guests: {names}", hosts[2].placements().len());

    for host in &hosts {
        host.shutdown().await?;
    }
    Ok(())
}
