//! Sends an operator's requests to nodes on other machines, as `paxosctl` does.

use core::fmt;
use std::io;

use paxos_transport_quic::{ControlEndpoint, Identity};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::base::home::HomeRuntime;
use crate::operations::admin::{Answer, Request};
use crate::service::blocking::blocking;
use crate::service::control::stream::LinkStream;
use crate::service::control::{exchange, network};
use crate::service::directory::credentials;
use crate::service::error::{OperationError, ServiceError};
use crate::service::protocol::message::{self, DESCRIBE, Response};
use crate::service::routing::connector::check_names;
use crate::settings::Settings;

/// Sends [admin requests](crate::operations::admin::Request) to the port on which a node meets its peers.
///
/// It needs a member's credentials. A node refuses the requests that name a file or a URL, return
/// the application's data, or give some of it up: those need the admin socket.
pub struct RemoteAdmin {
    endpoint: ControlEndpoint,
    settings: Settings,
    home: HomeRuntime,
}

/// The answers to one request. A watch and a backup have several.
pub struct RemoteAnswers(BufReader<LinkStream>, HomeRuntime);

impl RemoteAdmin {
    /// Loads the credentials of `settings`. It uses no directory, and contacts no node yet.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid, or the credentials are missing or unusable.
    pub async fn new(settings: Settings) -> Result<Self, ServiceError> {
        settings.check()?;

        let key = Identity::generate().map_err(credentials::unusable)?;
        let given = settings.clone();
        let (credentials, _) = blocking(move || credentials::resolve(&given, None, &key)).await?;

        let endpoint = ControlEndpoint::dialer_with(credentials, network::options(&settings))?;
        Ok(Self { endpoint, settings, home: HomeRuntime::current() })
    }

    /// Sends a request to the node at `address`, which is `HOST:PORT`.
    ///
    /// # Errors
    ///
    /// [`OperationError::Unavailable`] if the node cannot be reached, and
    /// [`OperationError::Refused`] if it has other credentials or names than the settings, does not
    /// allow the request, or runs a release before 0.1.8.
    pub async fn send(
        &self,
        address: &str,
        request: &Request,
    ) -> Result<RemoteAnswers, OperationError> {
        self.home.call(self.exchange(address, request)).await
    }

    async fn exchange(
        &self,
        address: &str,
        request: &Request,
    ) -> Result<RemoteAnswers, OperationError> {
        // The same secret may also admit to a cluster of another name, such as one for tests.
        let limit = self.endpoint.limits().handshake_timeout * 2;
        let asking =
            exchange::call_with(&self.endpoint, address, &DESCRIBE, limit, OperationError::Refused);
        let (description, link) = match asking.await {
            Ok((Response::Description(description), link)) => (*description, link),
            Err(refusal @ OperationError::Refused(_)) => return Err(refusal),
            other => return Err(OperationError::Unavailable(exchange::failure(other).to_string())),
        };
        check_names(&self.settings, description).map_err(OperationError::Refused)?;

        // Behind a load balancer, another connection could lead to another node.
        let request = message::Request::Admin(request.to_line());
        let limit = self.settings.node.request_timeout;
        match exchange::ask(link, &request, limit).await {
            Ok((Response::Accepted, link)) => {
                Ok(RemoteAnswers(BufReader::new(LinkStream(link)), self.home.clone()))
            }
            other => Err(exchange::failure(other)),
        }
    }
}

impl RemoteAnswers {
    /// Waits for the next answer, or returns `None` once the node has ended the connection.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks, or the answer cannot be read. The request may still take effect.
    pub async fn next(&mut self) -> io::Result<Option<Answer>> {
        let mut line = Vec::new();
        if self.1.call(self.0.read_until(b'\n', &mut line)).await? == 0 {
            return Ok(None);
        }
        Answer::from_line(&line).map(Some).map_err(io::Error::other)
    }
}

impl fmt::Debug for RemoteAdmin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteAdmin").finish_non_exhaustive()
    }
}

impl fmt::Debug for RemoteAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteAnswers").finish_non_exhaustive()
    }
}
