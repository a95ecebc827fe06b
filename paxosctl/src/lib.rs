//! The verbs of `paxosctl`, for a program with a carrier or a storage adapter of its own: see [`run`].

// To add a verb, declare it in `verbs`, give it an example in `cli`, and implement it in its own
// module. Every error is reported as one line on standard error.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod adapter;
mod alarm;
mod allow_copy;
mod args;
mod ask;
mod backup;
mod backups;
mod can_stop;
mod change;
mod cli;
mod cluster;
mod decommission;
mod dispute;
mod drain;
mod dump;
mod export;
mod groups;
mod health;
mod links;
mod log;
mod members;
mod metrics;
mod nodes;
mod outcome;
mod program;
mod progress;
mod raise;
mod recover;
mod recover_groups;
mod remote;
mod removed;
mod restore;
mod retire;
mod secret;
mod slot;
mod snapshot;
mod status;
mod supersede;
mod survivors;
mod transfer;
mod trim;
mod try_migrations;
mod verbs;
mod watch;

use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;

use paxos::Settings;
use paxos::operations::admin::Request;

use crate::cli::Invocation;
use crate::outcome::{Failure, print_error, print_line};
use crate::verbs::{LogVerb, Verb};

/// Runs one command of `paxosctl`, and returns its exit code. `arguments` begin with the verb.
///
/// ```no_run
/// fn with_adapters(settings: paxos::Settings) -> paxos::Settings {
///     // As on your nodes: `settings.message_carrier(..).storage_adapter(..)`.
///     settings
/// }
///
/// fn main() -> std::process::ExitCode {
///     let arguments = std::env::args_os().skip(1);
///     paxosctl::run(arguments, async |settings| Ok(with_adapters(settings)))
/// }
/// ```
///
/// `adapt` gets the settings of the environment, and may change or replace them. It is called at most
/// once, and not for a request to an admin socket. For a verb that contacts no node, an invalid
/// environment gives the defaults, and the directory on the command line always stands for `dir`.
///
/// This blocks its thread and prints. It starts a tokio runtime for `adapt` and the adapters, which
/// stays until the process exits. The caller may be in another runtime, or in none.
pub fn run(
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
    adapt: impl AsyncFnOnce(Settings) -> Result<Settings, Box<dyn Error>> + Send + 'static,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    match program::run(adapt, move || run_command(arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            print_error(failure.text());
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run_command(arguments: Vec<OsString>) -> Result<(), Failure> {
    let verb = match cli::parse(arguments).map_err(Failure::Usage)? {
        Invocation::Run(verb) => verb,
        Invocation::Print(text) => {
            print_line(text.trim_end());
            return Ok(());
        }
    };

    match verb {
        Verb::Health { can_stop, cluster, target } => health::run(&target, can_stop, cluster),
        Verb::Status { cluster, target } => status::run(&target, cluster),
        Verb::Members(target) => members::run(&target),
        Verb::Add { member, target } => change::add(&target, member),
        Verb::Observe { member, target } => change::observe(&target, member),
        Verb::Promote { replica, target } => change::promote(&target, replica),
        Verb::Remove { replica, target } => change::remove(&target, replica),
        Verb::Replace { old, member, target } => change::replace(&target, old, member),
        Verb::Move { replica, addresses, keys, target } => {
            change::relocate(&target, replica, addresses, keys)
        }
        Verb::Set { voters, observers, quorums, target } => {
            change::set(&target, voters, observers, quorums)
        }
        Verb::Quorums { quorums, target } => change::quorums(&target, quorums),
        Verb::TryMigrations(target) => try_migrations::run(target),
        Verb::Raise { level, target } => raise::run(&target.choose()?, level),
        Verb::TransferLeader { to, target } => transfer::run(&target, to),
        Verb::Watch { changes, target } => watch::run(&target.choose()?, changes),
        Verb::Metrics { node, group, timeout } => metrics::run(&node, group, timeout),
        Verb::Groups { filter, target } => groups::run(&target, &filter),
        Verb::Decommission { hosts, cancel, target } => {
            decommission::run(&target.choose()?, &hosts, cancel)
        }
        Verb::Drain(target) => drain::run(&target, Request::Drain),
        Verb::Undrain(target) => drain::run(&target, Request::Undrain),
        Verb::Retire { group, yes, target } => retire::run(&target, group, yes),
        Verb::Backups { url, json } => backups::list(url, json),
        Verb::Verify { url, all } => backups::verify(url, all),
        Verb::Snapshot(target) => snapshot::run(&target),
        Verb::ClearAlarm(target) => alarm::run(&target),
        Verb::KeepState(target) => dispute::run(&target),
        Verb::AllowCopy(target) => allow_copy::run(&target),
        Verb::Trim { slot, target } => trim::run(&target, slot),
        Verb::Backup { target, url } => backup::run(&target.choose()?, url),
        Verb::Export { target, file, as_is } => export::run(&target, &file, as_is),
        Verb::Dump { source, group } => dump::run(&source, group),
        Verb::Log(LogVerb::Inspect(target)) => log::run(&target),
        Verb::Log(LogVerb::Show(target)) => slot::run(&target),
        Verb::Restore { backup, dir, address, before } => {
            restore::run(&backup, &dir, &address, before)
        }
        Verb::Supersede { target, clusters } => supersede::run(&target, &clusters),
        Verb::Recover(arguments) => recover::run(&arguments),
        Verb::RecoverGroups(arguments) => recover_groups::run(&arguments),
        Verb::Secret { client, name, read_only } => secret::run(client, name.as_deref(), read_only),
    }
}
