//! `export`: backs up a running node or a stopped replica's directory.

use std::path::Path;
use std::time::{Duration, Instant};

use paxos::admin::{Answer, ExportReport, Request};
use paxos::backup::{self, BackupError};
use paxos::core::port::StorageError;
use paxos::storage::report::directory;
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};
use crate::snapshot;

pub(crate) fn run(target: &OneNode, file: &str) -> Result<(), Failure> {
    let node = &target.node;
    let exported = nodes::one("export", node).and_then(|socket| {
        let request = in_group(target.group, Request::Export { file: absolute(file)? });
        match ask::one(&socket, request, target.timeout) {
            Ok(Answer::Exported(report)) => Ok(report),
            Ok(_) => Err(ask::unexpected(&socket).into()),

            Err(error) => Err(error.into()),
        }
    });
    let report = match exported {
        // The replica is probably stopped. If it is not, it still holds the directory's lock.
        Err(Failure::NoAnswer(why)) if target.group.is_some() || nodes::is_host_directory(node) => {
            return Err(Failure::NoAnswer(format!(
                "{why}; a group is exported only from a running host"
            )));
        }
        Err(Failure::NoAnswer(why)) if directory::is_data(node) => {
            match export_directory(node, file) {
                Err(BackupError::Storage(StorageError::AlreadyOpen { .. })) => {
                    let why = format!("{why}; the node is running and may still write the backup");
                    return Err(Failure::NoAnswer(why));
                }
                result => result.map_err(|error| Failure::Failed(error.to_string()))?,
            }
        }
        exported => exported?,
    };
    if target.json {
        print_line(json!(report));
        return Ok(());
    }
    print_line(format_args!(
        "{}: {} bytes, backup of cluster {}",
        report.file, report.file_bytes, report.cluster
    ));
    if let Some(made) = &report.snapshot {
        print_line(snapshot::describe(made));
    }
    if report.values > 0 {
        print_line(format_args!("{} log slots, through {}", report.values, report.last));
    }
    Ok(())
}

/// Makes `file` absolute, because the node has its own working directory.
fn absolute(file: &str) -> Result<String, Failure> {
    let path = std::path::absolute(Path::new(file));
    let path = path.map_err(|error| Failure::Failed(format!("cannot resolve {file}: {error}")))?;
    let text = path.to_str().map(ToOwned::to_owned);
    text.ok_or_else(|| Failure::Usage(format!("{} is not UTF-8", path.display())))
}

fn export_directory(node: &str, file: &str) -> Result<ExportReport, BackupError> {
    let began = Instant::now();
    let info = backup::export_stopped(directory::data(node), file)?;
    let took: Duration = began.elapsed();
    Ok(ExportReport::of(file, &info, took))
}
