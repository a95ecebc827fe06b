//! `restore`: creates the first node of a new cluster from a backup.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use paxos::backup::{Backup, Progress};
use paxos::service::RestoreOrder;
use paxos::{GroupId, Settings};

use crate::outcome::{Failure, print_line};
use crate::progress;

type Outcome = Result<(), Box<dyn Error>>;

pub(crate) fn run(
    backup: &str,
    dir: &str,
    address: &str,
    before: Option<SystemTime>,
) -> Result<(), Failure> {
    let is_cluster = backup.contains("://") || Path::new(backup).is_dir();
    let outcome = if is_cluster {
        progress::run(|progress| restore_cluster(backup, dir, address, before, progress))
    } else if before.is_none() {
        progress::run(|progress| restore_file(backup, dir, address, progress))
    } else {
        return Err(Failure::Usage(format!("--before needs a URL or a directory, not {backup}")));
    };
    outcome.map_err(|error| Failure::Failed(error.to_string()))?;

    print_line("start all nodes as usual, empty or restored too; it waits for a majority of them");
    Ok(())
}

fn restore_cluster(
    url: &str,
    dir: &str,
    address: &str,
    before: Option<SystemTime>,
    progress: &Progress,
) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let options = Settings::backup_from_env()?;
    let order = RestoreOrder::record(Path::new(dir), address)?;
    let (cluster, backup) = runtime.block_on(order.restore_url(url, &options, before, progress))?;

    let url = backup.url();
    print_line(format_args!("{dir} is the only voter of the new cluster {cluster}, from {url}"));
    Ok(())
}

fn restore_file(file: &str, dir: &str, address: &str, progress: &Progress) -> Outcome {
    fs::metadata(file).map_err(|error| format!("cannot open {file}: {error}"))?;
    let order = RestoreOrder::record(Path::new(dir), address)?;

    progress.set_step(format!("verifying {file}"));
    let backup = Backup::open(file)?;
    progress.set_step(format!("writing {dir}"));
    let cluster = order.restore(&backup)?;

    let last = backup.info().last;
    print_line(format_args!("{dir} is the only voter of the new cluster {cluster}, up to {last}"));
    let group = backup.info().origin.group;
    if group != GroupId::default() {
        print_line(format_args!(
            "the backup holds {group}, which is now the main group: pass its state to `paxos::open`"
        ));
    }
    Ok(())
}
