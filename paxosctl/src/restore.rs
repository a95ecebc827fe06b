//! `restore`: creates the first node of a new cluster from a backup.

use std::fs;
use std::time::SystemTime;

use paxos::Settings;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::BackupOptions;
use paxos::service::{RestoreOrder, RestoreSource};
use paxos::types::cluster::{ClusterId, GroupId};

use crate::backups::failed;
use crate::outcome::{Failure, print_line};
use crate::{program, progress};

pub(crate) fn run(
    backup: &str,
    dir: &str,
    address: &str,
    before: Option<SystemTime>,
) -> Result<(), Failure> {
    if before.is_some() && !RestoreSource::is_destination(backup) {
        return Err(Failure::Usage(format!("--before needs a URL or a directory, not {backup}")));
    }

    let (cluster, source) =
        progress::run(|progress| restore(backup, dir, address, before, progress))?;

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
) -> Result<(ClusterId, RestoreSource), Failure> {
    // A mistyped argument or setting must not leave an order behind.
    let options = if RestoreSource::is_destination(backup) {
        Settings::backup_from_env().map_err(failed)?
    } else {
        fs::metadata(backup).map_err(|error| failed(format!("cannot open {backup}: {error}")))?;
        BackupOptions::default()
    };
    let settings = program::node_settings(dir, options)?;

    let order = RestoreOrder::record_with(&settings, address).map_err(failed)?;
    program::block_on(order.restore_from(backup, &settings.backup, before, progress))
        .map_err(failed)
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
