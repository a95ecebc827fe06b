//! Sessions that a remote client's caller manages, so that a retry can outlive the client.

use core::time::Duration;

use paxos_core::ids::{SessionId, SessionTtl, Slot};

use crate::low_level::remote::client::call::CallKind;
use crate::low_level::remote::client::session::random_id;
use crate::low_level::remote::client::{RemoteClient, encoded, has_error_reply};
use crate::low_level::remote::wire::SESSION_ID_MASK;
use crate::runtime::pipeline::request_event::RequestEvent;
use crate::runtime::pipeline::timeline::Kind;
use crate::runtime::wire::payload::Payload;
use crate::types::codec::CodecError;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::machine::hooks;
use crate::types::request::{Applied, SessionRequest};

impl<M: StateMachine> RemoteClient<M> {
    /// Returns a random id for [`RemoteClient::open_session`]. Sends nothing.
    ///
    /// Any other id that is never reused will do, if its upper 16 bits are zero.
    pub fn new_session_id(&self) -> SessionId {
        random_id()
    }

    /// Opens a caller-managed session for [`RemoteClient::execute_in_session`], which lets a command
    /// be retried through any client, also after this process restarts. Returns the slot that
    /// opened it. See [`crate::Client::open_session`] for how long the session lasts.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::execute`]. Never reuse a session id: after an error, open another.
    ///
    /// [`Rejection::ReservedSessionId`] unless the id's upper 16 bits are zero, and
    /// [`Rejection::Busy`] beyond [`crate::ServeOptions::sessions_per_minute_max`].
    pub async fn open_session(
        &self,
        session: SessionId,
        ttl: Duration,
    ) -> Result<Slot, ClientError> {
        let call = CallKind::Open(session, SessionTtl::from_duration(ttl));
        self.change_session(Kind::OpenSession, session, call).await
    }

    /// Closes a session. Its records are dropped, and no further request in it is applied.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::execute`]; it is always safe to close again.
    pub async fn close_session(&self, session: SessionId) -> Result<Slot, ClientError> {
        self.change_session(Kind::CloseSession, session, CallKind::Close(session)).await
    }

    async fn change_session(
        &self,
        kind: Kind,
        session: SessionId,
        call: CallKind,
    ) -> Result<Slot, ClientError> {
        let event = RequestEvent::begin(kind);
        event.check(check_range(session))?;
        let slot = event.check(self.call(call, &event).await)?.slot;
        event.succeed(slot, || false);
        Ok(slot)
    }

    /// Sends a command in a caller-managed session, and retries it on other nodes until the
    /// timeout. However often it is sent with the same `name`, through whichever clients, the
    /// command is applied at most once.
    ///
    /// # Errors
    ///
    /// [`ClientError::Rejected`] describes only this call, not earlier ones. After
    /// [`ClientError::Unknown`], retry the same command with the same `name`.
    pub async fn execute_in_session(
        &self,
        name: SessionRequest,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        let payload = Payload::encode(&*self.codec, &command);
        drop(command);
        self.send_as(in_session(name, payload), hooks::is_error_reply::<M>).await
    }

    /// Like [`RemoteClient::execute_in_session`], for a group of commands as in
    /// [`RemoteClient::execute_all`]. An empty group is still written to the log.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::execute_in_session`].
    pub async fn execute_all_in_session(
        &self,
        name: SessionRequest,
        commands: Vec<M::Command>,
    ) -> Result<Applied<Vec<M::Reply>>, ClientError> {
        let payload = Payload::group(&*self.codec, &commands);
        drop(commands);
        self.send_as(in_session(name, payload), has_error_reply::<M, _>).await
    }
}

fn in_session(
    name: SessionRequest,
    payload: Result<Payload, CodecError>,
) -> Result<CallKind, ClientError> {
    check_range(name.session)?;
    encoded(payload.map(|payload| CallKind::InSession(name, payload)))
}

/// Refuses an id that the node would truncate (rule C1), and so confuse with another.
fn check_range(session: SessionId) -> Result<(), ClientError> {
    if session.bits() > SESSION_ID_MASK {
        return Err(ClientError::Rejected(Rejection::ReservedSessionId));
    }
    Ok(())
}
