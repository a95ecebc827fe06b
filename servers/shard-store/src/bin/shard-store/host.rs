//! Serves the clients of one host.

use std::sync::Arc;

use resp_server::jobs::Runner;
use resp_server::server::{self, Shared};
use shard_store::Hosted;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::cursors::Cursors;
use crate::handler::StoreHandler;
use crate::take::Lines;
use crate::workspace::Workspace;

/// The state that the connections of one host share.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) hosted: Hosted,
    pub(crate) server: Arc<Shared>,
    pub(crate) cursors: Cursors,
    pub(crate) runner: Arc<Runner<Workspace>>,
    pub(crate) lines: Lines,
}

/// Serves clients until `closed` becomes true, and then answers the requests in progress.
pub(crate) async fn serve(
    listener: TcpListener,
    hosted: Hosted,
    shared: Arc<Shared>,
    closed: watch::Receiver<bool>,
) {
    let gateway = Arc::new(Gateway {
        runner: Runner::new(hosted.store().clone()),
        hosted,
        server: Arc::clone(&shared),
        cursors: Cursors::new(),
        lines: Lines::default(),
    });
    let handler = move || StoreHandler::new(Arc::clone(&gateway));
    server::serve(listener, handler, shared, closed).await;
}
