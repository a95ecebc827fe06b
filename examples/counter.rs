//! A replicated counter: three durable, authenticated replicas in one process.

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl paxos::App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &paxos::Context, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example prints")]
#[allow(clippy::disallowed_methods, reason = "an example is never simulated")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The first run generates the nodes' secret, in a directory that only you can read.
    if !std::fs::exists("counter-data/secret")? {
        paxos::storage::private::create_dir("counter-data".as_ref())?;
        std::fs::write("counter-data/secret", paxos::Secret::generate_text())?;
    }

    let peers = ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"];
    let mut nodes = Vec::new();
    for (n, address) in peers.into_iter().enumerate() {
        // A real service runs one node per process, and can use `Settings::from_env()`.
        let secret: paxos::Secret = std::fs::read_to_string("counter-data/secret")?.parse()?;
        let settings = paxos::Settings::new(format!("counter-data/{n}"), peers, secret);
        nodes.push(paxos::open(settings.listen(address), Counter::default()).await?);
    }
    // Any node accepts commands and linearizable reads.
    for node in &nodes {
        node.ready().await?;
        node.execute(1).await?;
    }
    println!("the counter is {}", nodes[0].read(|counter| counter.0).await?);
    Ok(())
}
