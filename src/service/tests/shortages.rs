//! Commands that add data are refused on low memory and on a low disk, whoever sends them.

use futures::future::join_all;

use super::support::groups::{group, settled};
use super::*;
use crate::service::{Group, Kinds, Opener, connect_host};
use crate::types::error::{ClientError, Rejection};

const REFUSED: ClientError = ClientError::Rejected(Rejection::StorageFull);

#[derive(Clone, Default, Deserialize, Serialize)]
struct Numbers {
    values: Vec<u64>,
    has_fork: bool,
}

impl App for Numbers {
    /// The new length. The command is small, however much it adds.
    type Command = usize;
    type Reply = ();

    fn apply(&mut self, _: &Context, len: usize) {
        self.values.resize(len, 0);
    }

    fn adds_data(len: &usize) -> bool {
        *len > 0
    }

    fn fork(&self) -> Option<Self> {
        self.has_fork.then(|| self.clone())
    }
}

/// Starts one of two nodes. A created group has one replica, and a fork.
async fn start_with_quota(site: &Site, index: usize) -> AppNode<Numbers> {
    let mut settings = Settings { group_replicas: 1, ..site.listing(index, &[0, 1]) };
    settings.host.memory_quota_bytes = 200_000;
    let kinds = Kinds::new().app("numbers", |_| Numbers { has_fork: true, ..Numbers::default() });

    let node = Opener::new(settings).kinds(kinds).app(Numbers::default()).await.unwrap();
    timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node
}

async fn resize(numbers: &Group<Numbers>, len: usize) {
    eventually("a reply", async || numbers.execute(len).await.ok()).await;
}

async fn is_refused(numbers: &Group<Numbers>) {
    eventually("a refusal", async || {
        numbers.execute(12_000).await.err().filter(|it| *it == REFUSED)
    })
    .await;
}

#[tokio::test]
async fn local_routed_and_remote_clients_can_only_delete_during_a_shortage() {
    let site = Site::new().await;
    let nodes = join_all([0, 1].map(|index| start_with_quota(&site, index))).await;
    settled(async || nodes[0].host().create(group(1), "numbers").await).await.unwrap();
    let connecting = async || connect_host(site.listing(0, &[0, 1])).await.ok();
    let client = eventually("a connection", connecting).await;
    let is_low = || nodes.iter().any(|node| node.prometheus().contains("name=\"memory_low\""));

    for id in [group(0), group(1)] {
        let mut handles = vec![settled(async || client.group::<Numbers>(id).await).await.unwrap()];
        for node in &nodes {
            handles.push(settled(async || node.host().group(id).await).await.unwrap());
        }

        // No further command follows, so only a timer can notice each change.
        resize(&handles[0], 12_000).await;
        eventually("low memory", async || is_low().then_some(())).await;
        join_all(handles.iter().map(is_refused)).await;
        resize(&handles[0], 0).await;
        eventually("enough memory", async || (!is_low()).then_some(())).await;
        resize(&handles[1], 1).await;
    }

    // The journal resets the flag whenever it looks at the real disk.
    let access = nodes[0].node().unwrap().access();
    eventually("a refusal for the disk", async || {
        access.meters().is_disk_low.store(true, Ordering::Relaxed);
        nodes[0].execute(1).await.err().filter(|error| *error == REFUSED)
    })
    .await;
}
