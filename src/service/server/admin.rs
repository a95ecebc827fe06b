//! The admin socket of a service, which answers before its replica exists.

use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::base::problem::Problems;
use crate::operations::admin::{
    AdminOptions, AdminServing, Answer, ClusterReport, Fault, FaultCode, Handler, HealthReport,
    Request, Target,
};
use crate::operations::backup::Progress;
use crate::service::backups;
use crate::service::error::ServiceError;
use crate::service::lineage::supersede;
use crate::service::membership::admin::AdminForward;
use crate::service::server::Parts;
use crate::settings::{AdminSocket, Settings};
use crate::types::metrics::sources::Sources;

/// The name under which `paxosctl` looks for the socket in a node's directory.
const ADMIN_SOCKET: &str = "admin.sock";

/// Opens the admin socket. Only one that the settings name is required.
pub(crate) async fn serve_admin(
    parts: &Arc<Parts>,
    settings: &Settings,
    dir: &Path,
) -> Result<Option<AdminServing>, ServiceError> {
    if paxos_env::is_simulated() {
        return Ok(None);
    }

    let (path, is_required) = match &settings.admin {
        AdminSocket::Off => return Ok(None),
        AdminSocket::InDir => (dir.join(ADMIN_SOCKET), false),
        AdminSocket::At(path) => (path.clone(), true),
    };

    match AdminServing::open(AdminOptions::socket(path), parts.clone()).await {
        Ok(serving) => Ok(Some(serving)),
        Err(error) if is_required => Err(ServiceError::Admin(error.to_string())),
        Err(error) => {
            tracing::warn!(%error, "no admin socket: choose another path with `admin`");
            Ok(None)
        }
    }
}

impl Target for Parts {
    fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault> {
        let waiting =
            || Fault { code: FaultCode::Waiting, reason: self.state.health().to_string() };
        let node = self.state.node().ok_or_else(waiting)?;
        let forward = Box::new(AdminForward(Arc::clone(&self.state)));
        Ok(Arc::new(node.admin_handler(forward)))
    }

    fn health_report(&self) -> HealthReport {
        self.state.report()
    }

    fn metric_sources(&self) -> &Sources {
        &self.metric_sources
    }

    fn problems(&self) -> &Problems {
        &self.state.problems
    }

    fn metrics(&self) -> String {
        self.prometheus()
    }

    fn survey(self: Arc<Self>) -> BoxFuture<'static, Option<ClusterReport>> {
        async move { Some(self.surveyor.survey().await) }.boxed()
    }

    fn has_console(&self) -> bool {
        self.surveyor.has_console
    }

    fn run_long(
        self: Arc<Self>,
        request: Request,
        progress: Progress,
    ) -> BoxFuture<'static, Answer> {
        async move {
            let answer = if let Request::Supersede { clusters } = &request {
                supersede::answer(&self.disputes, clusters).await.map(Answer::Superseded)
            } else {
                backups::answer_admin(&self.backups, request, &progress).await
            };
            answer.unwrap_or_else(|reason| Answer::Error(Fault { code: FaultCode::Failed, reason }))
        }
        .boxed()
    }
}
