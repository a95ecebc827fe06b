//! `restore`: creates the first node of a new cluster from a backup.

use std::path::Path;

use paxos::GroupId;
use paxos::backup::Backup;

use crate::outcome::{Failure, print_line};

pub(crate) fn run(file: &str, dir: &str, address: &str) -> Result<(), Failure> {
    let backup = Backup::open(file).map_err(|error| Failure::Failed(error.to_string()))?;
    let restored = paxos::service::restore(&backup, Path::new(dir), address);
    let cluster = restored.map_err(|error| Failure::Failed(error.to_string()))?;
    let last = backup.info().last;
    print_line(format_args!("{dir} is the only voter of the new cluster {cluster}, up to {last}"));
    let group = backup.info().origin.group;
    if group != GroupId::default() {
        print_line(format_args!(
            "the backup holds {group}, which is now the main group: pass its state to `paxos::open`"
        ));
    }
    print_line("start it as usual; the other nodes join it when they start, empty or restored too");
    Ok(())
}
