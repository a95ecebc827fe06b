//! The admin socket of a service, which answers before its replica exists.

use std::path::Path;
use std::sync::Arc;

use crate::admin::{AdminOptions, AdminServing, Fault, FaultCode, Handler, HealthReport, Target};
use crate::machine::StateMachine;
use crate::service::error::ServiceError;
use crate::service::forward::AdminForward;
use crate::service::state::State;
use crate::settings::{AdminSocket, Settings};

/// The name under which `paxosctl` looks for the socket in a node's directory.
const ADMIN_SOCKET: &str = "admin.sock";

/// Opens the admin socket. Only one that the settings name is required.
pub(super) async fn serve_admin<M: StateMachine>(
    state: &Arc<State<M>>,
    settings: &Settings,
    dir: &Path,
) -> Result<Option<AdminServing>, ServiceError> {
    let (path, is_required) = match &settings.admin {
        AdminSocket::Off => return Ok(None),
        AdminSocket::InDir => (dir.join(ADMIN_SOCKET), false),
        AdminSocket::At(path) => (path.clone(), true),
    };

    match AdminServing::open(AdminOptions::socket(path), state.clone()).await {
        Ok(serving) => Ok(Some(serving)),
        Err(error) if is_required => Err(ServiceError::Admin(error.to_string())),
        Err(error) => {
            tracing::warn!(%error, "no admin socket: choose another path with `admin`");
            Ok(None)
        }
    }
}

impl<M: StateMachine> Target for State<M> {
    fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault> {
        let waiting = || Fault { code: FaultCode::Waiting, reason: self.health().to_string() };
        let node = self.node().ok_or_else(waiting)?;
        let forward = Box::new(AdminForward(Arc::clone(&self)));
        Ok(Arc::new(Handler::new(node, Some(forward))))
    }

    fn health_report(&self) -> HealthReport {
        self.report()
    }

    fn metrics(&self) -> String {
        self.prometheus()
    }
}
