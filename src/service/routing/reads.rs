//! The reads of a [`Group`], which differ between an app and a state machine.

use paxos_env::time;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::Target;
use super::{AppType, Group, Machine};
use crate::app::{self, Query};
use crate::runtime::pipeline::timeline::Kind;
use crate::types::error::ClientError;
use crate::types::machine::StateMachine;
use crate::types::request::Consistency;

impl<A: AppType> Group<A> {
    /// Runs a query on some replica, once its state includes every command acknowledged before this
    /// call: the query is linearizable.
    ///
    /// The hosts must have registered `Q` with [`crate::Kinds::queries`] or, for the main group,
    /// [`crate::AppNode::serve_queries`].
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`], for example without a leader.
    pub async fn query<Q: Query<A::State>>(&self, query: Q) -> Result<Q::Answer, ClientError> {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Like [`query`](Self::query), with a choice of consistency.
    pub async fn query_with<Q: Query<A::State>>(
        &self,
        consistency: Consistency,
        query: Q,
    ) -> Result<Q::Answer, ClientError> {
        app::query_through(|read| self.target.query(consistency, read), query).await
    }

    /// Runs `read` on the local replica's state. The read is linearizable. An `App` waits while it
    /// runs, so keep it short.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`]: with [`crate::Rejection::NotLocal`] if there is no local replica.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&A::State) -> R + Send + 'static,
    ) -> Result<R, ClientError> {
        self.read_with(Consistency::Linearizable, read).await
    }

    /// Like [`Group::read`], with a choice of consistency.
    pub async fn read_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&A::State) -> R + Send + 'static,
    ) -> Result<R, ClientError> {
        let kind = Kind::Read(consistency);
        let hosted;
        // All readers of a main group would otherwise write to one reference count.
        let replica = if let Target::Pinned(pinned) = &*self.target {
            pinned.started(kind).await?
        } else {
            hosted = self.target.started(kind).await?;
            &hosted
        };
        app::read_with(&replica.client, consistency, read).await
    }
}

impl<M: StateMachine<Query: Serialize, Answer: DeserializeOwned>> Group<Machine<M>> {
    /// Runs a linearizable query on some replica. For a created group, the hosts must have called
    /// [`crate::Kinds::machine_queries`].
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`], for example without a leader.
    pub async fn query(&self, query: M::Query) -> Result<M::Answer, ClientError> {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Like [`query`](Self::query), with a choice of consistency.
    pub async fn query_with(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        self.target.query(consistency, query).await
    }
}

impl<M: StateMachine> Group<Machine<M>> {
    /// Runs a query on the local replica, so neither it nor its answer needs serde.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`]: with [`crate::Rejection::NotLocal`] if there is no local replica.
    pub async fn query_local(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        self.target.started(Kind::Read(consistency)).await?.client.read(consistency, query).await
    }
}

impl<M: StateMachine<Query: Serialize, Answer: DeserializeOwned>> Target<M> {
    pub(super) async fn query(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        let hosted = match self {
            Self::Pinned(pinned) => {
                return pinned
                    .started(Kind::Read(consistency))
                    .await?
                    .client
                    .read(consistency, query)
                    .await;
            }
            Self::Remote(remote) => return remote.routed.read(consistency, query).await,
            Self::Hosted(hosted) => hosted,
        };

        let event = hosted.begin(Kind::Read(consistency));
        event.check(hosted.check_queries())?;
        let encoded = event.check(hosted.routed.encode_query(&query))?;

        if let Some(replica) = hosted.settled() {
            let began = time::now();
            let outcome = event.lend(replica.client.read(consistency, query)).await;
            let Some(routed) = hosted.fallback(&outcome, began) else { return outcome };
            return routed.read_encoded(consistency, encoded, &event).await;
        }
        hosted.routed.read_encoded(consistency, encoded, &event).await
    }
}
