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
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = paxos::Secret::load_or_create("counter-data/secret")?;
    let peers = ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"];
    let mut nodes = Vec::new();
    for (n, address) in peers.into_iter().enumerate() {
        let settings = paxos::Settings::new(format!("counter-data/{n}"), peers, secret.clone());
        nodes.push(paxos::open(settings.listen(address), Counter::default()).await?);
    }
    nodes[0].ready().await?;
    println!("the counter is {}", nodes[0].execute(3).await?);
    Ok(())
}
