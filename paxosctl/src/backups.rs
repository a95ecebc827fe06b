//! `backups` and `verify`: list and check the backups in a directory or a bucket.

use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytesize::ByteSize;
use paxos::operations::backup::Backup;
use paxos::operations::backup_store::{ArchiveError, BackupOptions, Destination, StoredBackup};
use serde_json::json;

use crate::outcome::{Failure, print_error, print_line};
use crate::program;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn list(url: Option<String>, is_json: bool) -> Result<(), Failure> {
    let (url, options) = configured(url)?;
    let destination = Destination::open(&url, &options).map_err(failed)?;
    let backups = block_on(destination.list())?;
    if backups.is_empty() {
        return Err(failed(ArchiveError::NoBackup(destination.url().to_owned())));
    }

    if !is_json {
        print_row("COMPLETED", "SIZE", "APPLICATION", "URL");
    }
    for listed in &backups {
        let url = destination.url_of_listed(listed);
        let completed = humantime::format_rfc3339_seconds(listed.completed.max(UNIX_EPOCH));
        let taken = humantime::format_rfc3339_seconds(listed.taken.max(UNIX_EPOCH));
        let opened = block_on(StoredBackup::open(&destination, listed));
        let error = opened.as_ref().err().map(Failure::text).or(listed.fault());
        let backup = opened.as_ref().ok();
        let application = backup.and_then(|backup| backup.manifest().application.as_deref());

        if is_json {
            print_line(json!({
                "url": url,
                "completed": completed.to_string(),
                "taken": taken.to_string(),
                "bytes": listed.bytes,
                "cluster": backup.map(|backup| backup.id().cluster().to_string()),
                "cluster_name": backup.map(|backup| &backup.manifest().cluster_name),
                "application": application,
                "error": error,
            }));
        } else {
            let application = error.map_or(application.unwrap_or("-"), |_| "(unreadable)");
            let size = ByteSize(listed.bytes).to_string();
            print_row(&taken.to_string(), &size, &application.escape_debug().to_string(), &url);
            error.into_iter().for_each(print_error);
        }
    }
    Ok(())
}

fn print_row(completed: &str, size: &str, application: &str, url: &str) {
    print_line(format_args!("{completed:<20}  {size:>10}  {application:<15}  {url}"));
}

pub(crate) fn verify(url: Option<String>, is_all: bool) -> Result<(), Failure> {
    let (url, options) = configured(url)?;
    let path = Path::new(url.strip_prefix("file://").unwrap_or(&url));
    if path.is_file() {
        let backup = Backup::open(path).map_err(failed)?;
        print_line(format_args!("{url} is intact: {}", ByteSize(backup.info().file_bytes)));
        return Ok(());
    }
    if !is_all {
        return block_on(async { read_all(&StoredBackup::find(&url, &options).await?).await });
    }

    let destination = Destination::open(&url, &options).map_err(failed)?;
    let backups = block_on(destination.list())?;
    let mut failures = 0;
    for listed in &backups {
        let reading = async { read_all(&StoredBackup::open(&destination, listed).await?).await };
        if let Err(failure) = block_on(reading) {
            print_error(failure.text());
            failures += 1;
        }
    }

    match (backups.len(), failures) {
        (0, _) => Err(failed(ArchiveError::NoBackup(destination.url().to_owned()))),
        (_, 0) => Ok(()),
        (count, _) => Err(failed(format!("{failures} of {count} backups failed the check"))),
    }
}

async fn read_all(backup: &StoredBackup) -> Result<(), ArchiveError> {
    let total = ByteSize(backup.manifest().bytes());
    let mut bytes_read = 0;
    let mut reported_at = Instant::now();
    for file in &backup.manifest().files {
        let mut download = backup.read(&file.name).await?;
        while let Some(bytes) = download.next().await? {
            bytes_read += bytes.len() as u64;
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                print_line(format_args!("read {} of {total}", ByteSize(bytes_read)));
                reported_at = Instant::now();
            }
        }
    }

    print_line(format_args!("{} is intact: {total}", backup.url()));
    Ok(())
}

pub(crate) fn configured(url: Option<String>) -> Result<(String, BackupOptions), Failure> {
    let options = program::backup_options()?;
    let url = url.or_else(|| options.url.clone());
    let url =
        url.ok_or_else(|| Failure::Usage("give a URL, or set PAXOS_BACKUP_URL".to_owned()))?;
    Ok((url, options))
}

fn block_on<T>(work: impl Future<Output = Result<T, ArchiveError>>) -> Result<T, Failure> {
    program::block_on(work).map_err(failed)
}

pub(crate) fn failed(error: impl Display) -> Failure {
    Failure::Failed(error.to_string())
}
