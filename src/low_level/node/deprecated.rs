//! Released names of methods that have since been renamed.

#![allow(missing_docs, reason = "each note names the documented method")]

use paxos_core::ballot::Ballot;
use paxos_core::value::Level;

use crate::low_level::node::Node;
use crate::low_level::node::client::Client;
use crate::types::error::{ClientError, RaiseError, TransferError};
use crate::types::machine::StateMachine;
use crate::types::request::{Applied, SessionRequest};

impl<M: StateMachine> Node<M> {
    #[deprecated(note = "renamed to `transfer_to_best`")]
    pub async fn make_way(&self) -> Result<Ballot, TransferError> {
        self.transfer_to_best().await
    }

    #[deprecated(note = "renamed to `raise_level`")]
    pub async fn raise(&self, level: u32) -> Result<Level, RaiseError> {
        self.raise_level(level).await
    }
}

impl<M: StateMachine> Client<M> {
    #[deprecated(note = "renamed to `execute_in_session`")]
    pub async fn attempt(
        &self,
        name: SessionRequest,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        self.execute_in_session(name, command).await
    }

    #[deprecated(note = "renamed to `execute_all_in_session`")]
    pub async fn attempt_all(
        &self,
        name: SessionRequest,
        commands: Vec<M::Command>,
    ) -> Result<Applied<Vec<M::Reply>>, ClientError> {
        self.execute_all_in_session(name, commands).await
    }
}
