//! One node of the service: a replicated list, which answers each line of its standard input.

use std::io::{self, Write as _};

use paxos::{App, AppNode, Context, Settings};

use crate::Result;

/// The replicated state. The library logs its commands, and makes its snapshots with serde.
#[derive(Default, serde::Deserialize, serde::Serialize)]
struct List(Vec<String>);

impl App for List {
    type Command = String;
    type Reply = usize;

    fn apply(&mut self, _: &Context, entry: String) -> usize {
        self.0.push(entry);
        self.0.len()
    }
}

/// Any node takes any request. During an election, a request waits for the new leader.
async fn answer(node: &AppNode<List>, request: &str) -> Result<String> {
    Ok(match request.split_once(' ').unwrap_or((request, "")) {
        ("write", entry) => node.execute(entry.to_owned()).await?.to_string(),
        ("read", _) => node.read(|list| list.0.join(" ")).await?,
        ("ready", _) => node.ready().await.map(|()| String::new())?,
        ("leads", _) => node.leader().is_some_and(|leader| node.id() == Some(leader)).to_string(),
        ("stop", _) => node.shutdown().await.map(|()| String::new())?,
        _ => return Err("unknown request".into()),
    })
}

/// Serves until the input ends.
pub(crate) async fn serve() -> Result {
    // The same call founds the cluster, restarts a node, and replaces one that has lost its disk.
    let settings = Settings::from_env()?;
    let node = paxos::open(settings.clone(), List::default()).await?;

    // The console, the probes and the metrics.
    if let Some(address) = settings.status {
        tokio::spawn(node.probes().serve(tokio::net::TcpListener::bind(address).await?));
    }

    for request in io::stdin().lines().map_while(io::Result::ok) {
        let node = node.clone();
        tokio::spawn(async move {
            let answer = answer(&node, &request).await;
            writeln!(io::stdout(), "{}", answer.unwrap_or_else(|error| format!("error: {error}")))
        });
    }

    // It fails if another node has deleted the files already.
    let _ = node.shutdown().await;
    Ok(())
}
