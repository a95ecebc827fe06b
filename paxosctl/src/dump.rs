//! `dump`: prints the state in a stopped node's directory or in a backup as JSON.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use bytes::{Buf as _, Bytes};
use paxos::dump::Dump;
use paxos::operations::backup_store::{Download, StoredBackup};
use paxos::storage::report::directory;
use paxos::types::cluster::GroupId;

use crate::backups::{configured, failed};
use crate::outcome::{Failure, print_error};
use crate::{adapter, program};

pub(crate) fn run(source: &str, group: Option<GroupId>) -> Result<(), Failure> {
    if group.is_some() && Path::new(source).is_file() {
        return Err(Failure::Usage("a file holds only one group: leave --group out".to_owned()));
    }

    let group = group.unwrap_or_default();
    let dump = Dump::new().group(group);
    let written = if Path::new(source).is_file() || directory::is_data(source) {
        dump.write(source, io::stdout().lock())
    } else if let Some(mut log) = adapter::open(source)? {
        dump.write_from(&mut *log, Path::new(source), io::stdout().lock())
    } else {
        dump.write_backup(
            Path::new(source),
            BackupReader::open(source, group)?,
            io::stdout().lock(),
        )
    };

    match written {
        Ok(0) => {}
        Ok(slots) => print_error(&format!(
            "this state lacks the commands of {slots} later slots, which are only in the log; a \
             backup of the running node has them"
        )),
        // A reader such as `head` has seen enough.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
        Err(error) => return Err(failed(error)),
    }
    Ok(())
}

/// One group's file in the backup of a cluster.
struct BackupReader {
    download: Download,
    chunk: Bytes,
}

impl BackupReader {
    fn open(url: &str, group: GroupId) -> Result<Self, Failure> {
        let (url, options) = configured(Some(url.to_owned()))?;
        let backup = program::block_on(StoredBackup::find(&url, &options)).map_err(failed)?;

        let name = format!("{}.backup", group.number());
        if backup.manifest().files.iter().all(|file| file.name != name) {
            let url = backup.url();
            return Err(failed(format_args!("{url} has no state of {group}; try --group")));
        }
        let download = program::block_on(backup.read(&name)).map_err(failed)?;
        Ok(Self { download, chunk: Bytes::new() })
    }
}

impl Read for BackupReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = program::block_on(self.download.next()).map_err(io::Error::other)?;
            let Some(chunk) = next else { return Ok(0) };
            self.chunk = chunk;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
