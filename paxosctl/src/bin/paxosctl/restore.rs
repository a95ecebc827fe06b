//! `restore`: creates the first node of a new cluster from a backup.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use paxos::Settings;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::BackupOptions;
use paxos::service::{RestoreOrder, RestoreSource};
use paxos::types::cluster::{ClusterId, GroupId};

use crate::outcome::{Failure, print_line};
use crate::progress;

pub(crate) fn run(
    backup: &str,
    dir: &str,
    address: &str,
    before: Option<SystemTime>,
) -> Result<(), Failure> {
    if before.is_some() && !RestoreSource::is_destination(backup) {
        return Err(Failure::Usage(format!("--before needs a URL or a directory, not {backup}")));
    }

    let restored = progress::run(|progress| restore(backup, dir, address, before, progress));
    let (cluster, source) = restored.map_err(|error| Failure::Failed(error.to_string()))?;

    print_outcome(dir, cluster, &source);
    print_line(
        "keep the old cluster's other nodes off: until they reach a restored one, they may take writes",
    );
    print_line("start all nodes as usual, empty or restored too; it waits for a majority of them");
    Ok(())
}

fn restore(
    backup: &str,
    dir: &str,
    address: &str,
    before: Option<SystemTime>,
    progress: &Progress,
) -> Result<(ClusterId, RestoreSource), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // A mistyped argument or setting must not leave an order behind.
    let options = if RestoreSource::is_destination(backup) {
        Settings::backup_from_env()?
    } else {
        fs::metadata(backup).map_err(|error| format!("cannot open {backup}: {error}"))?;
        BackupOptions::default()
    };

    let order = RestoreOrder::record(Path::new(dir), address)?;
    Ok(runtime.block_on(order.restore_from(backup, &options, before, progress))?)
}

fn print_outcome(dir: &str, cluster: ClusterId, source: &RestoreSource) {
    let outcome = format!("{dir} is the only voter of the new cluster {cluster}");
    match source {
        RestoreSource::Cluster(backup) => {
            print_line(format_args!("{outcome}, from {}", backup.url()));
        }
        RestoreSource::File(backup) => {
            print_line(format_args!("{outcome}, up to {}", backup.info().last));
            let group = backup.info().origin.group;
            if group != GroupId::default() {
                print_line(format_args!(
                    "the backup holds {group}, which is now the main group: pass its state to `paxos::open`"
                ));
            }
        }
    }
}
