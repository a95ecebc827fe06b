//! The probes of a process that has no node yet, because it restores a snapshot or builds an index.

use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::base::problem::{Problem, Problems};
use crate::base::task::SpawnBoxed as _;
use crate::operations::admin::cluster::ClusterReport;
use crate::operations::admin::handler::{Handler, Target};
use crate::operations::admin::health::HealthReport;
use crate::operations::admin::probes::Probes;
use crate::operations::admin::wire::{Answer, Fault, FaultCode, Request};
use crate::operations::backup::Progress;
use crate::types::metrics::Page;
use crate::types::metrics::sources::Sources;

const CAUSE: &str = "waiting: the node is opening its data";
/// After an ordinary start, the node itself gives the first answer. A script that waits for one can
/// then rely on the admin socket.
const ORDINARY_START: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Opening {
    has_console: bool,
    sources: Sources,
    problems: Problems,
}

impl Probes {
    /// Awaits `opening`. If that takes over 2 s, answers on `listener` that the process is live but
    /// not ready. The console says the same, and its page shows the cluster once the node serves it.
    ///
    /// Without an answer, a supervisor would end a long restore or index build. The listener is back
    /// in its place afterwards, for [`Probes::serve`]. Cancelling this call closes it. It needs a tokio runtime.
    pub async fn while_opening<T>(
        listener: &mut Option<TcpListener>,
        opening: impl Future<Output = T>,
    ) -> T {
        Self::while_opening_with(listener, true, opening).await
    }

    /// Like [`Probes::while_opening`], for a program that knows the setting `console`.
    #[doc(hidden)]
    pub async fn while_opening_with<T>(
        listener: &mut Option<TcpListener>,
        has_console: bool,
        opening: impl Future<Output = T>,
    ) -> T {
        let shared = listener.take().map(Arc::new);
        let mut serving = JoinSet::new();
        if let Some(shared) = shared.clone() {
            // A task of its own answers even while `opening` blocks this one.
            serving.spawn_boxed(async move {
                sleep(ORDINARY_START).await;
                Self(Arc::new(Opening { has_console, ..Opening::default() }))
                    .accept(shared, None)
                    .await
            });
        }

        let opened = opening.await;
        serving.shutdown().await;
        *listener = shared.map(|shared| Arc::into_inner(shared).expect("its task has ended"));
        opened
    }
}

fn fault() -> Fault {
    Fault { code: FaultCode::Waiting, reason: CAUSE.to_owned() }
}

impl Target for Opening {
    fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault> {
        Err(fault())
    }

    fn health_report(&self) -> HealthReport {
        let mut report = HealthReport::new(None);
        report.add([Problem::unready("waiting", CAUSE, "if it lasts, see this node's log")]);
        report
    }

    fn metrics(&self) -> String {
        let mut page = Page::default();
        page.gauge("paxos_ready", "Whether the node serves requests.", 0_u8);
        page.to_string()
    }

    fn metric_sources(&self) -> &Sources {
        &self.sources
    }

    fn problems(&self) -> &Problems {
        &self.problems
    }

    fn survey(self: Arc<Self>) -> BoxFuture<'static, Option<ClusterReport>> {
        ready(Some(ClusterReport::waiting(&self.health_report()))).boxed()
    }

    fn has_console(&self) -> bool {
        self.has_console
    }

    fn run_long(self: Arc<Self>, _: Request, _: Progress) -> BoxFuture<'static, Answer> {
        ready(Answer::Error(fault())).boxed()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failure fails the test")]
mod tests {
    use futures::future::join_all;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn opening_process_is_live_but_not_ready_and_keeps_its_port() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let get = async |path| {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response
        };

        let mut listener = Some(listener);
        let opening = join_all(["/readyz", "/livez", "/metrics", "/", "/console.json"].map(get));
        let pages = Probes::while_opening(&mut listener, opening).await;
        let [ready, live, metrics, page, survey] = &pages[..] else { unreachable!() };

        assert!(ready.contains(" 503 ") && ready.contains(CAUSE), "{ready}");
        assert!(live.contains(" 200 "), "{live}");
        assert!(metrics.contains("\npaxos_ready 0\n"), "{metrics}");
        assert!(page.contains(" 200 ") && page.contains("console.js"), "{page}");
        assert!(survey.contains(r#""state":"waiting""#) && survey.contains(CAUSE), "{survey}");
        assert_eq!(listener.unwrap().local_addr().unwrap(), address);
    }
}
