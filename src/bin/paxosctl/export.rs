//! `export`: backs up a running node or a stopped replica's directory.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use paxos::GroupId;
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

/// Starts the name of a backup that is on its way to standard output.
const TEMPORARY_PREFIX: &str = ".paxosctl-export-";
/// The time without a write after which such a file is a leftover of an interrupted export.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

pub(crate) fn run(target: &OneNode, file: &str) -> Result<(), Failure> {
    if file == "-" {
        return to_standard_output(target);
    }

    let report = to_file(target, file)?;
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

fn to_file(target: &OneNode, file: &str) -> Result<ExportReport, Failure> {
    let node = &target.node;
    let exported = nodes::one("export", node).and_then(|socket| {
        let request = in_group(target.group, Request::Export { file: absolute(file)? });
        match ask::one(&socket, request, target.timeout) {
            Ok(Answer::Exported(report)) => Ok(report),
            Ok(_) => Err(ask::unexpected(&socket).into()),
            Err(error) => Err(error.into()),
        }
    });

    let is_one_group = match target.group {
        Some(group) => group != GroupId::default() || !nodes::is_host_directory(node),
        None => !nodes::has_several_groups(node),
    };
    match exported {
        // The replica is probably stopped. If it is not, it still holds the directory's lock.
        Err(Failure::NoAnswer(why)) if !is_one_group => Err(Failure::NoAnswer(format!(
            "name one of the application's groups with --group to export a stopped host: {why}"
        ))),
        Err(Failure::NoAnswer(why)) if directory::is_data(node) => {
            match export_directory(node, target.group, file) {
                Err(BackupError::Storage(StorageError::AlreadyOpen { .. })) => {
                    let why = format!("{why}; the node is running and may still write the backup");
                    Err(Failure::NoAnswer(why))
                }
                result => result.map_err(|error| Failure::Failed(error.to_string())),
            }
        }
        exported => exported,
    }
}

/// Exports to a temporary file and copies that, so that a slow reader does not hold up the node.
fn to_standard_output(target: &OneNode) -> Result<(), Failure> {
    if target.json || io::stdout().is_terminal() {
        let why = "`-` writes a binary backup to standard output: redirect it, and omit --json";
        return Err(Failure::Usage(why.to_owned()));
    }

    // Both processes can reach the node's directory, while each may have its own /tmp.
    let socket = nodes::one("export", &target.node)?;
    let dir = socket.parent().unwrap_or(&socket);
    remove_abandoned(dir);
    let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let path = dir.join(format!("{TEMPORARY_PREFIX}{}-{nanos}", std::process::id()));
    to_file(target, &path.to_string_lossy())?;

    let file = File::open(&path);
    let removed = fs::remove_file(&path);
    let unreadable = |error| Failure::Failed(format!("cannot use {}: {error}", path.display()));
    let mut file = removed.and(file).map_err(unreadable)?;

    let mut out = io::stdout().lock();
    let copied = io::copy(&mut file, &mut out).and_then(|_| out.flush());
    copied.map_err(|error| {
        Failure::Failed(format!("the backup on standard output is incomplete: {error}"))
    })
}

fn remove_abandoned(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX)
            && age().is_some_and(|age| age > ABANDONED_AFTER)
        {
            // The export can succeed even if this fails.
            let _removed = fs::remove_file(entry.path());
        }
    }
}

/// Makes `file` absolute, because the node has its own working directory.
pub(crate) fn absolute(file: &str) -> Result<String, Failure> {
    let path = std::path::absolute(Path::new(file));
    let path = path.map_err(|error| Failure::Failed(format!("cannot resolve {file}: {error}")))?;
    let text = path.to_str().map(ToOwned::to_owned);
    text.ok_or_else(|| Failure::Usage(format!("{} is not UTF-8", path.display())))
}

fn export_directory(
    node: &str,
    group: Option<GroupId>,
    file: &str,
) -> Result<ExportReport, BackupError> {
    let began = Instant::now();
    let record = nodes::record(node);
    let application = record["names"]["application"].as_str();
    let info =
        backup::export_stopped_group(&directory::data(node), group, application, Path::new(file))?;
    let took: Duration = began.elapsed();
    Ok(ExportReport::of(file, &info, took))
}
