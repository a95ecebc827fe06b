//! The requests of a [`Group`] that check and advance a [`SessionToken`].
//!
//! # Invariants
//!
//! - A command's token is checked before the command is sent, so its error is a rejection.
//! - A command's slot is recorded for the log that was current before it was sent. After a recovery
//!   in between, the token is therefore refused rather than trusted.

use core::cmp::Ordering;

use paxos_core::ids::{ClusterId, Slot};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target::{Target, begin};
use super::versions::LogId;
use super::{AppType, Group, GroupType, MAIN_GROUP, Machine, SessionToken};
use crate::app::{Answer, Query, Read};
use crate::low_level::remote::client::routed::Versioned;
use crate::low_level::remote::wire::Version;
use crate::runtime::pipeline::timeline::Kind;
use crate::types::error::{ClientError, Rejection, TokenError};
use crate::types::machine::StateMachine;
use crate::types::request::{Applied, Consistency};

fn rejected(error: TokenError) -> ClientError {
    ClientError::Rejected(Rejection::Token(error))
}

/// Returns the version that `token` requires of `log`. Fails if it has seen another log of the group.
fn floor_in(log: LogId, cluster: ClusterId, token: &SessionToken) -> Result<Version, ClientError> {
    let floor = token.seen(cluster, log.original).map_err(rejected)?.unwrap_or(log.at(Slot::ZERO));
    match floor.recoveries.cmp(&log.recoveries) {
        Ordering::Equal => Ok(floor),
        Ordering::Less => Err(rejected(TokenError::Recovered(log.original))),
        Ordering::Greater if log == LogId::MAIN => Err(rejected(TokenError::Ahead(log.original))),
        // This host has yet to learn of the recovery.
        Ordering::Greater => Err(ClientError::Rejected(Rejection::Unreachable)),
    }
}

impl<T: GroupType> Group<T> {
    /// Like [`Group::execute`], and adds the command to `token`.
    ///
    /// # Errors
    ///
    /// As [`Group::execute`], or [`Rejection::Token`]. After [`ClientError::Unknown`] the token is
    /// unchanged, so only a linearizable read shows whether the command was applied.
    pub async fn execute_with_token(
        &self,
        token: &mut SessionToken,
        command: T::Request,
    ) -> Result<T::Response, ClientError> {
        let event = begin(Kind::Write, self.id());
        let located = event.lend(self.target.locate(self.id(), Kind::Write)).await;
        let (cluster, log) = event.check(located)?;
        event.check(floor_in(log, cluster, token))?;

        let outcome = event.lend(self.execute_at(command)).await;
        if let Ok(Applied { slot, .. }) | Err(ClientError::ReplyNotKept { slot }) = &outcome {
            token.advance(cluster, log.original, log.at(*slot)).expect("the token was checked");
        }
        outcome.map(|applied| applied.reply)
    }

    async fn record_read<R, F: Future<Output = Result<Versioned<R>, ClientError>>>(
        &self,
        token: &mut SessionToken,
        read: impl FnOnce(Option<Version>) -> F,
    ) -> Result<R, ClientError> {
        let kind = Kind::Read(Consistency::AtLeast(Slot::ZERO));
        let event = begin(kind, self.id());
        let (cluster, original, floor) = if let Target::Remote(remote) = &*self.target
            && self.id() != MAIN_GROUP
            && let Some(original) = remote.channel.original()
        {
            // This saves a round trip, and the answer shows any recovery.
            let seen = event.check(token.seen(remote.cluster, original).map_err(rejected))?;
            (remote.cluster, original, seen.unwrap_or_default())
        } else {
            let located = event.lend(self.target.locate(self.id(), kind)).await;
            let (cluster, log) = event.check(located)?;
            (cluster, log.original, event.check(floor_in(log, cluster, token))?)
        };

        let Versioned { version, value, .. } = event.check(event.lend(read(Some(floor))).await)?;
        if version < floor {
            return event.check(Err(rejected(TokenError::Ahead(original))));
        }
        event.check(token.advance(cluster, original, version).map_err(rejected))?;
        Ok(value)
    }
}

impl<A: AppType> Group<A> {
    /// Runs `read` on the local replica's state once that includes what `token` has seen of this
    /// group, and adds the state to `token`. A replica that has caught up sends no message, so it may
    /// miss others' writes.
    ///
    /// # Errors
    ///
    /// As [`Group::read`], or [`Rejection::Token`].
    pub async fn read_with_token<R: Send + 'static>(
        &self,
        token: &mut SessionToken,
        read: impl FnOnce(&A::State) -> R + Send + 'static,
    ) -> Result<R, ClientError> {
        self.record_read(token, |floor| self.target.read_versioned(floor, read)).await
    }

    /// Like [`Group::read_with_token`], for a [query](Self::query) from any host or remote client.
    pub async fn query_with_token<Q: Query<A::State>>(
        &self,
        token: &mut SessionToken,
        query: Q,
    ) -> Result<Q::Answer, ClientError> {
        let mut read = Read::of_query(query)?;
        loop {
            let send = |floor| self.target.query_versioned(floor, read.clone());
            let answer: Answer = self.record_read(token, send).await?;
            match read.revised::<Q>(&answer) {
                Some(revised) => read = revised,
                None => return answer.into_value(),
            }
        }
    }
}

impl<M: StateMachine<Query: Serialize, Answer: DeserializeOwned>> Group<Machine<M>> {
    /// Like [`Group::read_with_token`], for a [query](Self::query) from any host or remote client.
    pub async fn query_with_token(
        &self,
        token: &mut SessionToken,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        self.record_read(token, |floor| self.target.query_versioned(floor, query)).await
    }
}
