//! `log inspect`: summarises a stopped replica's directory, as `paxos-wal inspect` does.

use paxos::storage::inspect::Inspection;
use paxos::storage::report::{self, directory};
use paxos::types::error::StorageError;

use crate::args::Directory;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &Directory) -> Result<(), Failure> {
    let failed = |error: StorageError| Failure::Failed(error.to_string());
    let mut inspection = Inspection::open(directory::data(&target.dir)).map_err(failed)?;
    if target.json {
        print_line(report::inspection_json(&mut inspection).map_err(failed)?);
    } else {
        print_line(report::inspection(&mut inspection).map_err(failed)?);
    }
    Ok(())
}
