//! Lets a connection write the replies of one batch with one system call.
//!
//! Each call is a task, and wakes its connection when it has a reply. Tokio runs the most recently
//! woken task first, so the connection would write each reply before the next call has run.

use std::pin::pin;
use std::task::Poll;

use futures::{pending, poll};
use tokio::task::yield_now;

/// Runs a connection so that, whenever it is woken, the tasks that are already ready run first.
pub(crate) async fn coalesced<T>(connection: impl Future<Output = T>) -> T {
    let mut connection = pin!(connection);
    loop {
        if let Poll::Ready(result) = poll!(&mut connection) {
            return result;
        }
        pending!();
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn replies_that_are_ready_together_are_taken_together() {
        let (replies, mut taken) = mpsc::unbounded_channel();
        let connection = tokio::spawn(coalesced(async move {
            for reply in 0..8 {
                let replies = replies.clone();
                tokio::spawn(async move { replies.send(reply) });
            }
            taken.recv_many(&mut Vec::new(), 100).await
        }));
        assert_eq!(connection.await.ok(), Some(8));
    }
}
