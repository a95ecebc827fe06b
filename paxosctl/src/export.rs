//! `export`: backs up a running node or a stopped replica's directory.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use paxos::core::port::StorageError;
use paxos::operations::admin::{Answer, ExportReport, OfflineExport, Request};
use paxos::operations::backup::{self, BackupError};
use paxos::storage::report::directory;
use serde_json::json;

use crate::adapter;
use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};
use crate::snapshot;

/// Starts the name of a backup that is on its way to standard output.
const TEMPORARY_PREFIX: &str = ".paxosctl-export-";
/// The time without a write after which such a file is a leftover of an interrupted export.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

pub(crate) fn run(target: &OneNode, file: &str, as_is: bool) -> Result<(), Failure> {
    if nodes::as_address(Path::new(&target.node)).is_some() {
        let reason = "export works only on the node's own machine: from here, use paxosctl backup";
        return Err(Failure::Failed(reason.to_owned()));
    }
    if file == "-" {
        return to_standard_output(target, as_is);
    }

    let report = to_file(target, file, as_is)?;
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

fn to_file(target: &OneNode, file: &str, as_is: bool) -> Result<ExportReport, Failure> {
    let node = &target.node;
    let exported =
        nodes::one("export", node).and_then(|socket| export_running(target, &socket, file, as_is));

    let Err(Failure::NoAnswer(why)) = exported else { return exported };

    // The replica is probably stopped. If it is not, it still holds the directory's lock.
    let in_adapter = adapter::open(node)
        .map_err(|failure| Failure::NoAnswer(format!("{why}; {}", failure.text())))?;
    let dir = adapter::log_directory(node);
    let Some(export) = OfflineExport::select(&dir, target.group) else {
        return Err(Failure::NoAnswer(format!(
            "name one of the application's groups with --group to export a stopped host: {why}"
        )));
    };
    if in_adapter.is_none() && !directory::is_data(node) {
        return Err(Failure::NoAnswer(why));
    }

    let began = Instant::now();
    let path = Path::new(file);
    let written = match in_adapter {
        Some(mut log) => export.write_from(&mut *log, as_is, path),
        None if as_is => export.write_as_is(path),
        None => export.write(path),
    };
    match written {
        Ok(info) => Ok(ExportReport::of(file, &info, began.elapsed())),
        Err(BackupError::Storage(StorageError::AlreadyOpen { .. })) => {
            Err(Failure::NoAnswer(format!("{why}; the node is running")))
        }
        Err(error) => Err(Failure::Failed(error.to_string())),
    }
}

fn export_running(
    target: &OneNode,
    socket: &Path,
    file: &str,
    as_is: bool,
) -> Result<ExportReport, Failure> {
    let file = absolute(file)?;
    let path = Path::new(&file);
    let failed = |error: BackupError| Failure::Failed(error.to_string());
    if path.symlink_metadata().is_ok() {
        return Err(failed(BackupError::Exists { path: path.to_owned() }));
    }

    let request = if as_is { Request::ExportAsIs } else { Request::ExportCurrent };
    let opened = ask::open_stream(socket, &in_group(target.group, request), target.timeout)?;
    let (Answer::Exporting(snapshot), input) = opened else {
        return Err(ask::unexpected(socket).into());
    };

    let info = backup::receive(socket, input, path).map_err(failed)?;
    give_to_owner_of(socket, path);
    Ok(ExportReport::of(&file, &info, snapshot.took))
}

/// Fails if this process does not see what the node has written.
pub(crate) fn check_visible(path: &Path) -> Result<(), String> {
    if path.try_exists().unwrap_or(true) {
        return Ok(());
    }
    Err(format!(
        "the node wrote {}, but that does not exist here: the node has its own view of the file \
         system, as in a container or with PrivateTmp. Choose a directory that both share",
        path.display()
    ))
}

/// Gives a file that root has written to the service's user, who may have to restore it.
fn give_to_owner_of(reference: &Path, file: &Path) {
    let change = || {
        let owner = paxos_env::fs::metadata(reference)?;
        let file = paxos_env::fs::File::open_no_follow(file)?;
        let written = file.metadata()?;
        if written.uid() == 0 && written.nlink() == 1 {
            paxos_env::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        io::Result::Ok(())
    };
    // The file is complete even on a file system without owners.
    let _changed = change();
}

/// Exports to a temporary file and copies that, so that a slow reader does not hold up the node.
fn to_standard_output(target: &OneNode, as_is: bool) -> Result<(), Failure> {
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
    to_file(target, &path.to_string_lossy(), as_is)?;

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
