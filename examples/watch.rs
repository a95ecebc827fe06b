//! Feature flags in a replicated table, and a remote cache with an exact copy of one tenant's flags.

use std::collections::BTreeMap;

use paxos::tables::{AnyTable, Table, TableApp, Tables, Transaction};

/// By tenant and name.
const FLAGS: Table<(String, String), bool> = Table::new("flags");

struct Flags;

impl TableApp for Flags {
    /// Sets a flag, or removes it.
    type Command = ((String, String), Option<bool>);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&FLAGS];
    const WATCHED: &[&dyn AnyTable] = &[&FLAGS];

    fn apply(
        tx: &mut Transaction,
        _: &paxos::Context,
        (key, value): Self::Command,
    ) -> Result<(), ()> {
        if let Some(is_on) = value {
            tx.insert(FLAGS, &key, &is_on);
        } else {
            tx.remove(FLAGS, &key);
        }
        Ok(())
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example prints")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = paxos::TestCluster::new(3)?;
    let nodes = cluster.start_tables::<Flags>().await?;
    let set =
        |tenant: &str, name: &str, value| nodes[1].execute(((tenant.into(), name.into()), value));
    set("acme", "dark-mode", Some(true)).await?.ok();

    // This part would run in another program, with `Settings::from_env()`.
    let client = paxos::connect::<Tables<Flags>>(cluster.settings(0)).await?;
    let mut watch = client.watch_prefix(FLAGS, "acme");
    let mut cache = BTreeMap::new();
    watch.next().await?.apply_to(&mut cache);
    println!("the cache begins with {cache:?}");

    // The watch goes on without the first node, and gets nothing of other tenants.
    cluster.stop(0).await;
    set("globex", "dark-mode", Some(false)).await?.ok();
    set("acme", "dark-mode", None).await?.ok();
    set("acme", "new-checkout", Some(true)).await?.ok();
    while !cache.contains_key(&("acme".into(), "new-checkout".into())) {
        watch.next().await?.apply_to(&mut cache);
    }
    println!("the cache has {} flag: {cache:?}", cache.len());
    Ok(())
}
