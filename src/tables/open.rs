//! The ways to run a [`TableApp`] in the high-level API.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_core::ids::GroupId;

use crate::app::{QueryHandler, Reply};
use crate::equal_states::audit::AuditDir;
use crate::runtime::worker::recorder::Recorder;
use crate::service::{AppNode, AppType, GroupType, Kinds, Opener, Sealed, ServiceError, StateDir};
use crate::settings::Settings;
use crate::tables::api::schema::unsupported;
use crate::tables::machine::BELONGS_TO_APP;
use crate::tables::watch::history::Recent;
use crate::tables::{TableApp, Tables, View};

impl<A: TableApp> Sealed for Tables<A> {}

impl<A: TableApp> GroupType for Tables<A> {
    type Machine = Self;
    type Request = A::Command;
    type Response = Result<A::Reply, A::Error>;

    fn response(reply: Reply<Self::Response>) -> Result<Self::Response, String> {
        reply.into_result()
    }

    fn is_undone(response: &Self::Response) -> bool {
        response.is_err()
    }
}

impl<A: TableApp> AppType for Tables<A> {
    type State = View;

    fn changed(view: &View) -> Option<BoxFuture<'static, ()>> {
        view.changed()
    }
}

/// Like [`crate::open`], for a [`TableApp`] (feature `tables`).
///
/// # Errors
///
/// As [`Opener::on_disk`]. Also fails if the directory belongs to an [`crate::App`], or holds tables
/// or rows that this release cannot read.
pub async fn open_tables<A: TableApp>(
    settings: Settings,
) -> Result<AppNode<Tables<A>>, ServiceError> {
    Opener::new(settings).tables().await
}

/// Returns the memory for watches, of the node that has these kinds.
fn recent_changes(kinds: &Kinds) -> Arc<Recent> {
    let recent = kinds.recent_changes.get_or_init(|| Arc::new(Recent::default()));
    Arc::clone(recent).downcast().expect("only this function sets it")
}

/// Returns the function that opens a group's tables.
fn opening<A: TableApp>(
    settings: &Settings,
    group: GroupId,
    queries: QueryHandler<View>,
    recent: Arc<Recent>,
) -> impl Fn(&StateDir) -> io::Result<Tables<A>> + Send + Sync + use<A> {
    let audit_dir = settings.dir.as_deref().map(|dir| AuditDir::of(dir, group));
    let drop_fields = settings.drop_fields.clone();
    move |dir| {
        if audit_dir.as_ref().is_some_and(Recorder::has_record) {
            return Err(unsupported(BELONGS_TO_APP));
        }
        Tables::open_with(dir, &drop_fields, queries.clone(), Arc::clone(&recent))
    }
}

impl Opener {
    /// Starts a replica of a [`TableApp`], as [`open_tables`] does (feature `tables`).
    ///
    /// # Errors
    ///
    /// As [`open_tables`].
    pub async fn tables<A: TableApp>(self) -> Result<AppNode<Tables<A>>, ServiceError> {
        let queries = QueryHandler::new();
        let recent = recent_changes(&self.kinds);
        let open = opening::<A>(&self.settings, GroupId::default(), queries.clone(), recent);

        let node = AppNode::new(self.on_disk(open).await?, queries);
        node.serve_clients();
        Ok(node)
    }
}

impl Kinds {
    /// Registers a kind that runs a [`TableApp`] (feature `tables`). Each group has its own tables,
    /// and `host.group::<Tables<A>>` returns it.
    pub fn tables<A: TableApp>(mut self, kind: &str) -> Self {
        let queries = self.query_handler::<Tables<A>>();
        let recent = recent_changes(&self);
        self.machine_queries::<Tables<A>>().register(kind, move |group, builder, settings, dir| {
            let open = opening::<A>(settings, group, queries.clone(), Arc::clone(&recent));
            let dir = dir.clone();
            async move { Ok(dir.start(builder, open).await?) }
        })
    }
}

impl crate::service::TestCluster {
    /// Like [`start`](Self::start), for a [`TableApp`] (feature `tables`).
    pub async fn start_tables<A: TableApp>(&self) -> Result<Vec<AppNode<Tables<A>>>, ServiceError> {
        self.start_apps(|index| self.open_tables(index)).await
    }

    /// Like [`restart`](Self::restart), for a [`TableApp`].
    pub async fn restart_tables<A: TableApp>(
        &self,
        index: usize,
    ) -> Result<AppNode<Tables<A>>, ServiceError> {
        Self::when_ready(self.open_tables(index).await?).await
    }

    /// Like [`open`](Self::open), for a [`TableApp`].
    pub async fn open_tables<A: TableApp>(
        &self,
        index: usize,
    ) -> Result<AppNode<Tables<A>>, ServiceError> {
        let node = open_tables::<A>(self.release(index).await).await?;
        self.track(index, &node);
        Ok(node)
    }
}
