//! The console: a page for browsers that shows the whole cluster, and the survey behind it.
//!
//! # Invariants
//!
//! - One survey runs at a time, and at most one starts per second, however many viewers there are.
//! - The survey is served without the texts that may quote the application's data.

use core::time::Duration;
use std::sync::Arc;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::base::problem::WITHHELD;
use crate::operations::admin::cluster::ClusterReport;
use crate::operations::admin::handler::Target;
use crate::operations::admin::probes::ProbeResponse;

/// The page runs only its own script, and talks only to the node that served it.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// The console links to this page, if the program serves it.
pub(super) const DETAILS_PATH: &str = "/details";

const PAGE: &str = include_str!("console/index.html");
const DETAILS_LINK: &str = r#"<a id="details" href="details" hidden>"#;
/// The pause between two surveys.
const PAUSE: Duration = Duration::from_secs(1);
/// A viewer waits for the next survey, instead of getting one that is older than this.
const AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Survey {
    ended: Instant,
    json: Arc<str>,
}

/// The survey that the viewers of one listener share.
#[derive(Default)]
pub(super) struct Console {
    newest: watch::Sender<Option<Survey>>,
    /// Whether a viewer has asked since the last survey began.
    is_wanted: watch::Sender<bool>,
}

impl Console {
    /// Surveys the cluster for as long as viewers ask, until it is cancelled.
    pub(super) async fn keep_current(&self, target: &Arc<dyn Target>) {
        let mut is_wanted = self.is_wanted.subscribe();
        while is_wanted.wait_for(|is_wanted| *is_wanted).await.is_ok() {
            self.is_wanted.send_replace(false);
            let Some(report) = Arc::clone(target).survey().await else { continue };

            let json = json!(without_private_text(report)).to_string().into();
            self.newest.send_replace(Some(Survey { ended: Instant::now(), json }));
            sleep(PAUSE).await;
        }
    }

    /// Returns the response for one of the console's paths.
    pub(super) async fn get(
        &self,
        path: &str,
        has_details: impl FnOnce() -> bool,
    ) -> Option<ProbeResponse> {
        let (content_type, body) = match path {
            "/" | "/console" => ("text/html; charset=utf-8", page(has_details())),
            "/console.css" => {
                ("text/css; charset=utf-8", include_str!("console/console.css").into())
            }
            "/console.js" => {
                ("text/javascript; charset=utf-8", include_str!("console/console.js").into())
            }
            "/console.json" => ("application/json", self.recent_survey().await?),
            _ => return None,
        };
        Some(ProbeResponse::ok(content_type, body))
    }

    async fn recent_survey(&self) -> Option<String> {
        self.is_wanted.send_replace(true);

        let is_recent = |survey: &Survey| survey.ended.elapsed() < AGE_MAX;
        let mut newest = self.newest.subscribe();
        let survey = newest.wait_for(|newest| newest.as_ref().is_some_and(is_recent)).await;
        let Survey { ended, json } = survey.ok()?.clone()?;
        Some(format!(r#"{{"age_ms":{},"survey":{json}}}"#, ended.elapsed().as_millis()))
    }
}

fn page(has_details: bool) -> String {
    if has_details { PAGE.replace(DETAILS_LINK, r#"<a href="details">"#) } else { PAGE.to_owned() }
}

fn without_private_text(mut cluster: ClusterReport) -> ClusterReport {
    for node in cluster.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        if let Some(reason) = &mut node.status.stopped {
            WITHHELD.clone_into(reason);
        }
        for problem in &mut node.health.problems {
            *problem = problem.without_data();
        }
    }
    cluster
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use futures::future::{BoxFuture, join_all};

    use super::*;
    use crate::base::problem::Problems;
    use crate::operations::admin::handler::Handler;
    use crate::operations::admin::{Answer, Fault, HealthReport, Request};
    use crate::operations::backup::Progress;
    use crate::types::metrics::sources::Sources;

    /// Counts its surveys, each of which waits for a frozen member.
    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Target for Counting {
        fn survey(self: Arc<Self>) -> BoxFuture<'static, Option<ClusterReport>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let report = json!({
                "cluster": null, "replica": null, "state": "healthy", "summary": "", "leader": null,
                "members": [], "groups": 0, "troubled_groups": [], "history": [],
            });
            sleep(PAUSE * 3 / 2).map(|()| serde_json::from_value(report).ok()).boxed()
        }

        fn handler(self: Arc<Self>) -> Result<Arc<Handler>, Fault> {
            unreachable!("the console only surveys")
        }

        fn health_report(&self) -> HealthReport {
            unreachable!("the console only surveys")
        }

        fn metrics(&self) -> String {
            unreachable!("the console only surveys")
        }

        fn metric_sources(&self) -> &Sources {
            unreachable!("the console only surveys")
        }

        fn problems(&self) -> &Problems {
            unreachable!("the console only surveys")
        }

        fn run_long(self: Arc<Self>, _: Request, _: Progress) -> BoxFuture<'static, Answer> {
            unreachable!("the console only surveys")
        }
    }

    /// Returns the surveys that viewers cause in half a minute, and in as long again after they left.
    async fn surveys_for(viewers: u32) -> usize {
        let counting = Arc::new(Counting::default());
        let target: Arc<dyn Target> = counting.clone();
        let console = Console::default();
        let view = async |viewer| {
            sleep(PAUSE * viewer / viewers).await;
            for _ in 0..30 {
                let began = Instant::now();
                console.get("/console.json", || false).await.expect("a page of the console");
                assert!(began.elapsed() < PAUSE * 2);
                sleep(PAUSE).await;
            }
        };

        tokio::select! {
            () = console.keep_current(&target) => {}
            () = join_all((0..viewers).map(view)).then(|_| sleep(PAUSE * 30)) => {}
        }
        counting.0.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn hundred_viewers_cost_what_one_does() {
        let one = surveys_for(1).await;
        assert!((10..=15).contains(&one), "{one}");
        assert!(surveys_for(100).await <= one + 1);
    }
}
