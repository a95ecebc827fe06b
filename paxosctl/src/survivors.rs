//! `recover` for several survivors, several groups or a storage adapter.

use std::path::PathBuf;

use paxos::operations::backup::Recovery;
use paxos::operations::backup_store::BackupOptions;
use paxos::service::{SurvivingGroup, Survivors};
use paxos::storage::report::directory;
use paxos::types::cluster::ReplicaId;
use serde_json::{Value, json};

use crate::args::YES;
use crate::outcome::{Failure, print_error, print_line};
use crate::recover::{Arguments, failed, options};
use crate::recover_groups::{LOSSES, numbers};
use crate::{program, progress};

pub(crate) fn recover(arguments: &Arguments) -> Result<Recovery, Failure> {
    let dir = node_directory(&arguments.target.dir);
    let others: Vec<_> = arguments.others.iter().map(|other| node_directory(other)).collect();
    let settings = program::node_settings(dir, BackupOptions::default())?;
    // Not tokio's `block_on`: inside that, an adapter that blocks on its own async client would panic.
    let survivors = progress::run(|progress| {
        pollster::block_on(Survivors::inspect_with(&settings, &others, progress))
    });
    let survivors = survivors.map_err(|error| failed(&error))?;

    if !arguments.target.json {
        survivors.groups().iter().map(describe).for_each(print_line);
        print_line(LOSSES);
        print_line("the other hosts must never start from their old directories again");
    } else if !arguments.yes {
        print_line(json!({ "groups": survivors.groups().iter().map(to_json).collect::<Value>() }));
    } else {
        let damage = survivors.groups().iter().flat_map(|found| &found.damage);
        damage.for_each(|what| print_error(what));
    }
    if !arguments.yes {
        return Err(Failure::Failed(format!("nothing was changed; to recover, add {YES}")));
    }

    progress::run(|progress| survivors.recover(options(), arguments.allow_empty, progress))
        .map_err(|error| failed(&error))
}

/// Returns the node's directory, also if `named` is its log.
fn node_directory(named: &str) -> PathBuf {
    let log = std::path::absolute(directory::data(named)).unwrap_or_default();
    let node = log.ancestors().nth(2).filter(|_| log.ends_with("replica/data"));
    node.map_or_else(|| named.into(), ToOwned::to_owned)
}

fn describe(found: &SurvivingGroup) -> String {
    let SurvivingGroup { group, voters, survivors, committed, last, damage, .. } = found;
    let voters = numbers(voters);
    if survivors.is_empty() {
        return format!("{group}, of hosts {voters}: no survivor");
    }

    let survivors = numbers(survivors);
    let kept = format!(
        "{group}, of hosts {voters}: kept from {survivors} up to {last}, committed to {committed}"
    );
    damage.iter().fold(kept, |text, what| text + "\n  damaged: " + what)
}

fn to_json(found: &SurvivingGroup) -> Value {
    let ids = |hosts: &[ReplicaId]| hosts.iter().map(|host| host.number()).collect::<Value>();
    json!({
        "group": found.group.number(),
        "voters": ids(&found.voters),
        "survivors": ids(&found.survivors),
        "committed": found.committed.number(),
        "last": found.last.number(),
        "damage": found.damage,
    })
}
