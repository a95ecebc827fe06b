//! A baseline: a task that replies immediately, without a library, log or peer. No implementation
//! that answers each client from another thread can be faster.

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::Nodes;

/// The maximum requests received at once, as in a node.
const TAKEN_MAX: usize = 4096;

/// The number of (empty) commands, and the reply channel.
type Request = (usize, oneshot::Sender<usize>);

pub(super) struct BareTask {
    requests: mpsc::UnboundedSender<Request>,
    task: JoinHandle<()>,
}

impl Nodes for BareTask {
    type Client = mpsc::UnboundedSender<Request>;

    async fn start() -> Self {
        let (requests, mut asked) = mpsc::unbounded_channel::<Request>();
        let task = tokio::spawn(async move {
            let mut taken = Vec::new();
            while asked.recv_many(&mut taken, TAKEN_MAX).await > 0 {
                for (commands, reply) in taken.drain(..) {
                    // The client is always waiting.
                    let _ = reply.send(commands);
                }
            }
        });
        Self { requests, task }
    }

    fn client(&self) -> Self::Client {
        self.requests.clone()
    }

    async fn ask(client: &Self::Client, commands: usize) {
        let (reply, told) = oneshot::channel();
        client.send((commands, reply)).expect("the task lives as long as its clients");
        assert_eq!(told.await, Ok(commands));
    }

    async fn stop(self) {
        drop(self.requests);
        self.task.await.expect("the task exits when its clients are gone");
    }
}
