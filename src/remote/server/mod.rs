//! The node's side of its remote clients: who is let in, and what each may have open.
//!
//! Owns: [`ServeOptions`], [`Serving`], and the task that takes links. What each link does is the
//! hall's.
//! Invariant: links are bounded, altogether and for each key, and so is what each may have open: a
//! client that is slow or hostile costs bounded memory, and the others nothing.

pub(super) mod connection;
mod handler;
pub(crate) mod options;
mod quota;

use core::future::poll_fn;
use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use paxos_core::port::ClientListener;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::driver;
use crate::error::StartError;
use crate::machine::StateMachine;
use crate::node::Node;
use crate::remote::server::handler::{Server, attend};
use crate::remote::server::options::ServeOptions;
use crate::remote::server::quota::{Counts, Quota};
use crate::shared::EndGuard;

/// How long links may still send answers once the node has stopped.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that serves remote clients. Dropping it closes their links, as the end of the node does.
#[derive(Debug)]
#[must_use = "dropping it ends the serving"]
pub struct Serving {
    /// Dropping it ends the task that takes links.
    _stop: oneshot::Sender<()>,
    counts: Arc<Counts>,
}

/// What was counted since the serving began.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServingStatus {
    /// Links that are open.
    pub links: u64,
    /// Links that were closed at once because there were too many.
    pub links_refused: u64,
    /// Links that were closed because of what their client did, or did not do in time.
    pub links_cut: u64,
    /// Requests taken in.
    pub requests: u64,
}

impl Serving {
    /// What is counted. Cheap.
    pub fn status(&self) -> ServingStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ServingStatus {
            links: self.counts.links(),
            links_refused: read(&self.counts.refused),
            links_cut: read(&self.counts.cut),
            requests: read(&self.counts.requests),
        }
    }
}

impl<M> Node<M>
where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    /// Serves remote clients: whoever `listener` lets in may do what a [`crate::Client`] of this node may,
    /// and nothing else. Goes on until the node has stopped, or what this returns is dropped. May be
    /// called several times, with other listeners. Call it within the node's runtime.
    ///
    /// A client can ask for any command and any query of the state machine: what it must not do, the
    /// state machine must refuse.
    pub fn serve(
        &self,
        listener: impl ClientListener + 'static,
        options: ServeOptions,
    ) -> Result<Serving, StartError> {
        options.check()?;
        let counts = Arc::new(Counts::default());
        let hall = Server {
            place: self.place,
            client: self.client(),
            codec: self.codec(),
            shared: self.shared(),
            counts: Arc::clone(&counts),
            options,
        };
        let ((stop, dropped), guard) = (oneshot::channel(), hall.shared.delay_end());
        tokio::spawn(run(Box::new(listener), Arc::new(hall), dropped, guard));
        Ok(Serving { _stop: stop, counts })
    }
}

/// Serves until the node has stopped or [`Serving`] is dropped, then releases the listener.
async fn run<M>(
    mut listener: Box<dyn ClientListener>,
    hall: Arc<Server<M>>,
    dropped: oneshot::Receiver<()>,
    guard: EndGuard,
) where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    let mut links = JoinSet::new();
    tokio::select! {
        biased;
        _ = dropped => {}
        () = take_links(&mut *listener, &hall, &mut links) => {}
    }
    // A link that is stuck in the user's codec cannot be aborted.
    let _ = timeout(END_TIMEOUT, links.shutdown()).await;
    let released = listener.release();
    drop(listener);
    if timeout(driver::END_TIMEOUT, released).await.is_err() {
        tracing::warn!("the client listener has not released its sockets");
    }
    drop(guard);
}

/// Takes links until the node has stopped, and lets them send their last answers.
async fn take_links<M>(
    listener: &mut dyn ClientListener,
    hall: &Arc<Server<M>>,
    links: &mut JoinSet<()>,
) where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    let mut stopped = hall.shared.stopped.subscribe();
    let mut is_listening = true;
    loop {
        let link = tokio::select! {
            link = poll_fn(|cx| listener.poll_accept(cx)), if is_listening => link,
            _ = stopped.wait_for(Option::is_some) => break,
            Some(ended) = links.join_next() => {
                if let Err(error) = ended {
                    // The codec, or a type's own serialisation, panicked.
                    tracing::error!(%error, "a client's link failed");
                }
                continue;
            }
        };
        let Some(mut link) = link else {
            tracing::warn!("no more clients: their listener stopped");
            is_listening = false;
            continue;
        };
        if let Some(seat) = Quota::take(&hall.counts, link.key(), &hall.options) {
            links.spawn(attend(link, seat, Arc::clone(hall)));
        } else {
            hall.counts.refused.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(remote = %link.remote(), "too many clients");
            link.close("too many links: try again later, or another node");
        }
    }
    let all = async { while links.join_next().await.is_some() {} };
    let _ = timeout(END_TIMEOUT, all).await;
}
