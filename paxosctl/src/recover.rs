//! `recover`: turns survivors' directories into a new one-replica cluster.
//!
//! It changes nothing unless the confirmation flag is given.

use clap::Args;
use paxos::operations::admin::RecoveryMethod;
use paxos::operations::backup::{BackupError, Recovery, RecoveryError, Survey};
use paxos::storage::WalOptions;
use paxos::storage::report::directory;
use paxos::types::cluster::Ballot;
use paxos::types::error::StorageError;
use serde_json::{Value, json};

use crate::args::{Directory, YES};
use crate::outcome::{Failure, print_error, print_line};
use crate::{adapter, progress};

#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct Arguments {
    /// Perform the recovery, instead of only reporting what it would do
    #[arg(long = YES.trim_start_matches('-'))]
    pub(crate) yes: bool,
    /// Replace each group that has no survivor with an empty one
    #[arg(long)]
    pub(crate) allow_empty: bool,
    #[command(flatten)]
    pub(crate) target: Directory,
    /// The directory of another stopped survivor, or a copy of it (repeatable)
    #[arg(long = "with", value_name = "DIR")]
    pub(crate) others: Vec<String>,
}

/// Returns options with small segments. The node later opens the directory with its own options.
pub(crate) fn options() -> WalOptions {
    WalOptions { segment_bytes: 4 << 20, spares: 1, ..WalOptions::default() }
}

pub(crate) fn failed(error: &RecoveryError) -> Failure {
    // Not checked beforehand: an interrupted recovery also leaves the directory missing.
    if let RecoveryError::Backup(BackupError::Storage(StorageError::NotFormatted { path })) = error
        && matches!(path.try_exists(), Ok(false))
    {
        return Failure::Failed(format!(
            "the directory {} does not exist: check the path, and that its disk is mounted",
            path.display()
        ));
    }

    let unfinished = matches!(error, RecoveryError::Unfinished { .. });
    let action = if unfinished { format!(": run this again with {YES}") } else { String::new() };
    Failure::Failed(format!("{error}{action}"))
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let target = &arguments.target;
    let has_adapter = adapter::holds_log(&target.dir);
    let method = if has_adapter {
        RecoveryMethod::Survivors
    } else {
        directory::check_no_adapter(&target.dir).map_err(crate::backups::failed)?;
        let dir = directory::data(&target.dir);
        RecoveryMethod::choose(&dir, arguments.others.len(), arguments.yes)
            .map_err(|error| failed(&error))?
    };

    let recovery = match method {
        RecoveryMethod::Resumed(recovery) => recovery,
        RecoveryMethod::OneLog(survey) => recover_log(*survey, arguments)?,
        RecoveryMethod::Survivors => crate::survivors::recover(arguments)?,
    };
    print_recovery(&recovery, has_adapter, target.json);
    Ok(())
}

fn recover_log(survey: Survey, arguments: &Arguments) -> Result<Recovery, Failure> {
    let target = &arguments.target;
    if !target.json {
        print_line(survey.words());
    } else if arguments.yes {
        survey.state_damage().iter().for_each(|what| print_error(what));
    }
    if !arguments.yes {
        if target.json {
            print_line(survey_json(&survey));
        }
        if !survey.facts().missing.is_empty() {
            let why = "nothing was changed; this directory cannot be recovered";
            return Err(Failure::Failed(why.to_owned()));
        }

        let path = &target.dir;
        let why = format!("nothing was changed; to recover, run: paxosctl recover {path} {YES}");
        return Err(Failure::Failed(why));
    }

    progress::run(|progress| {
        progress.set_step("writing the new log");
        survey.recover(options()).map_err(|error| failed(&error))
    })
}

fn survey_json(survey: &Survey) -> Value {
    let facts = survey.facts();
    let ballot = |ballot: Option<Ballot>| ballot.map(|ballot| ballot.to_string());
    json!({
        "cluster": facts.cluster.to_string(),
        "replica": facts.replica.number(),
        "life": facts.life.map(|life| life.to_string()),
        "voters": facts.voters.iter().map(|id| id.number()).collect::<Vec<_>>(),
        "snapshot": facts.snapshot.map(|made| json!({
            "slot": made.slot.number(), "bytes": made.bytes, "digest": made.digest.to_string(),
        })),
        "committed": facts.committed.number(),
        "last": facts.last.number(),
        "chosen": facts.chosen,
        "accepted": facts.accepted,
        "accepted_at": ballot(facts.accepted_at),
        "unknown": facts.unknown,
        "damaged": facts.damaged,
        "state_damage": survey.state_damage(),
        "missing": facts.missing.iter().map(|slot| slot.number()).collect::<Vec<_>>(),
        "promised": ballot(facts.promised),
        "refused": facts.refused.map(|(by, life)| json!({
            "by": by.number(), "remembered": life.to_string(),
        })),
    })
}

fn print_recovery(recovery: &Recovery, has_adapter: bool, json: bool) {
    let dir = recovery.dir.display().to_string();
    let cluster = recovery.cluster.to_string();
    let kept = recovery.kept.as_ref().map(|kept| kept.display().to_string());
    let last = recovery.founded.map(|founded| founded.last.number());
    if json {
        print_line(json!({ "dir": dir, "cluster": cluster, "kept": kept, "last": last }));
        return;
    }

    print_line(format_args!("{dir} now belongs to the new cluster {cluster}"));
    if let Some(last) = last.filter(|last| *last > 0) {
        print_line(format_args!("its log ends at slot {last}, and this replica is its only voter"));
    }
    if let Some(kept) = kept {
        print_line(format_args!("the old directory is kept as {kept}"));
    }
    let states = recovery.dir.with_file_name("state");
    if states.join(&cluster).exists() {
        print_line(format_args!(
            "the old cluster's on-disk state is kept too, in {}",
            states.display()
        ));
    }

    if has_adapter || recovery.dir.ends_with("replica/data") {
        print_line(
            "next, start this node as usual; the others join it with empty directories. Keep their \
             old ones, which may hold writes that this node lacks",
        );
    } else {
        print_line(
            "next, configure the new cluster id and its single member; for kv: kv adopt DIR/I",
        );
    }
}
