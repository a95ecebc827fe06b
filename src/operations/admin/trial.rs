//! Has a node try its pending migrations.

use std::io;

use tokio::sync::oneshot;

use crate::base::blocking::spawn_blocking;
use crate::operations::backup::Progress;
use crate::runtime::shared::Shared;
use crate::types::machine::migrations::TrialReport;

/// Dropping the future ends the trial.
pub(super) async fn run(shared: &Shared, progress: Progress) -> io::Result<TrialReport> {
    let Some(migrations) = shared.migrations() else { return Ok(TrialReport::default()) };
    let (report_tx, report_rx) = oneshot::channel();
    spawn_blocking(move || {
        let report = migrations.try_pending(&|step| {
            progress.set_step(step);
            if report_tx.is_closed() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
        });
        // The client may have left.
        let _sent = report_tx.send(report);
    });
    report_rx.await.map_err(io::Error::other)?
}
