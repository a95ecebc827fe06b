//! A carrier of messages over one unary call. Any RPC layer that can pass bytes fits in the same way.
//!
//! The library runs QUIC with mutual TLS inside the messages, so `Deliver` checks no credentials.

use std::io;

use paxos::transport::{MessageCarrier, MessageInbox};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use crate::api::{Client, DELIVER};

#[derive(Clone, Default)]
pub(crate) struct UnaryCarrier {
    client: Client,
    /// The node's inbox, once it has started.
    inbox: watch::Sender<Option<MessageInbox>>,
}

impl MessageCarrier for UnaryCarrier {
    /// Nothing to hold, because the program's server owns the port.
    type Endpoint = ();

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<()> {
        // A client gets its answers in the responses, and must not displace a node in its process.
        if address.is_some() {
            self.inbox.send_replace(Some(inbox));
        }
        Ok(())
    }

    async fn send(&self, (): &(), to: &str, message: Vec<u8>) -> io::Result<Vec<u8>> {
        self.client.call(to, DELIVER, message).await.map_err(io::Error::other)
    }
}

impl UnaryCarrier {
    /// The server's side of the call.
    pub(crate) async fn deliver(
        &self,
        call: Request<Vec<u8>>,
    ) -> Result<Response<Vec<u8>>, Status> {
        let inbox = self.inbox.borrow().clone().ok_or_else(|| Status::unavailable("no node"))?;
        Ok(Response::new(inbox.answer(call.into_inner()).await))
    }
}
