//! Reads a node's directory, and checks the settings against it.

use std::sync::Arc;

use paxos_core::port::Format;
use paxos_transport_quic::{ClusterCredentials, Identity, listen_address};

use crate::base::problem::Problem;
use crate::operations::backup::recover::{kept_clusters, unfinished_log};
use crate::service::directory::transport_change::TransportChange;
use crate::service::directory::{Directory, Record, credentials, evidence, lineage_store, storage};
use crate::service::error::ServiceError;
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::{Names, Source};
use crate::service::protocol::transports::Transports;
use crate::settings::{Credentials, Settings, SettingsError};

/// The groups that a program can run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum GroupSupport {
    MainOnly,
    MainAndCreated,
    CreatedOnly,
}

/// The contents of a directory, combined with the settings.
pub(crate) struct Opened {
    pub(crate) directory: Arc<Directory>,
    pub(crate) key: Identity,
    /// `None` if the directory holds no replica.
    pub(crate) format: Option<Format>,
    pub(crate) record: Record,
    pub(crate) lineage: Lineage,
    pub(crate) interrupted_recovery: Option<Problem>,
    /// The data of a cluster that keeps this empty node from founding one.
    pub(crate) evidence: Option<String>,
    pub(crate) has_run: bool,
    /// Whether the replica has run before, and the lock does not show that it has stopped.
    pub(crate) may_be_copy: bool,
}

/// Locks and reads the directory, and checks the settings against it. Blocks on the disk.
pub(crate) fn open_directory(
    settings: &Settings,
    support: GroupSupport,
) -> Result<(Opened, ClusterCredentials), ServiceError> {
    let path = settings.dir.as_deref().ok_or_else(|| SettingsError::missing("dir"))?;
    evidence::check_path(path)?;
    let directory = Directory::lock(path)?;
    let (stored, key, format, lineage) = if let Some(record) = directory.record()? {
        check_restored_application(&directory, &record, settings)?;
        check_groups(&directory, &record, support)?;
        storage::check_kind(&directory, settings)?;

        let StoredReplica { key, format, record, lineage } = read_replica(&directory, record)?;
        if let Some(cause) = directory.conflict()? {
            return Err(directory.conflict_error(&cause));
        }
        (record, key, Some(format), lineage)
    } else if settings.peers.is_empty() {
        return Err(SettingsError::missing("peers").into());
    } else {
        directory.check_no_restore()?;
        let lineage = directory.lineage()?.of_empty_node();
        (Record::default(), directory.pending_key()?, None, lineage)
    };

    let names = Names::of(settings);
    check_names(&directory, &names, &stored)?;
    let location = directory.location();
    let has_run = stored.codec.is_some() && !stored.is_unstarted;
    let may_be_copy = has_run && (location.is_none() || location != stored.location);

    let transport_change = transport_change(settings, &stored).filter(|_| has_run);
    let configured = settings.codec.name();
    if let Some(found) = stored.codec.filter(|found| found != configured) {
        let holder = format!("directory {}", path.display());
        return Err(ServiceError::Codec { holder, found, configured });
    }
    let (credentials, saved) = credentials::resolve(settings, stored.credentials.as_ref(), &key)?;
    credentials::check_protections(stored.credentials.as_ref(), &saved)?;
    credentials.check_node().map_err(|reason| ServiceError::Credentials(reason.to_string()))?;
    let listen = match settings.listen.clone().or(stored.listen) {
        Some(listen) => listen,
        None => default_listen(settings, format.as_ref())?,
    };
    if let Some(Credentials::Secret(secret)) = &settings.credentials {
        secret.check_private(&listen)?;
    }

    let record = Record {
        codec: Some(configured.to_owned()),
        listen: Some(listen),
        transport: transport_names(settings, stored.transport),
        transports: Some(Box::new(Transports::of(settings))),
        transport_change,
        credentials: Some(saved),
        is_host: support == GroupSupport::CreatedOnly,
        names: names.or(&stored.names),
        cluster: format.as_ref().map(|format| format.cluster),
        location,
        ..stored
    };

    let opened = Opened {
        interrupted_recovery: interrupted_recovery(&directory),
        evidence: format.is_none().then(|| evidence::find(path, &settings.peers)).flatten(),
        directory: Arc::new(directory),
        key,
        format,
        record,
        lineage,
        has_run,
        may_be_copy,
    };
    Ok((opened, credentials))
}

pub(crate) struct StoredReplica {
    key: Identity,
    format: Format,
    pub(crate) record: Record,
    pub(crate) lineage: Lineage,
}

/// Reads a directory's replica, and accounts for a recovery since its `record` was written.
pub(crate) fn read_replica(
    directory: &Directory,
    record: Record,
) -> Result<StoredReplica, ServiceError> {
    let (key, format) = directory.replica().map_err(|error| {
        let reason = "its recovery was interrupted; run `paxosctl recover` on it again";
        unfinished_log(&directory.log()).map_or(error, |_| directory.failed(&reason))
    })?;

    let recorded = record.cluster;
    if recorded.is_some_and(|cluster| cluster != format.cluster) {
        // It was the old cluster that lost.
        directory.clear_conflict()?;
    }

    let record = with_current_origin(record, &format, directory);
    let lineage = lineage_store::load(directory, &format, recorded, record.origin)?;
    Ok(StoredReplica { key, format, record, lineage })
}

/// Reports a recovery that ended before it replaced the log, which is therefore still intact.
fn interrupted_recovery(directory: &Directory) -> Option<Problem> {
    let cause = "a recovery of this directory was interrupted, so it is still in its old cluster";
    if let Ok(Some(record)) = directory.adapter_record() {
        let unfinished = directory.recovered_adapter_dir(record.recovering_to?);
        let remedy = format!(
            "stop this node and run its program's recovery again. If that is no longer needed, \
             delete the unused copy {} and restart",
            unfinished.display()
        );
        let is_left = paxos_env::fs::is_present(&unfinished);
        return is_left.then(|| Problem::warning("recovery_interrupted", cause, remedy));
    }

    let unfinished = unfinished_log(&directory.log())?;
    let remedy = format!(
        "stop this node and run `paxosctl recover` again. If that is no longer needed, delete the \
         unused copy {} and restart",
        unfinished.display()
    );
    Some(Problem::warning("recovery_interrupted", cause, remedy))
}

/// Refuses a directory that has other names than the configured ones.
fn check_names(directory: &Directory, names: &Names, stored: &Record) -> Result<(), ServiceError> {
    if let Some(contradiction) = names.contradiction(&stored.names) {
        return Err(directory.failed(&format!(
            "{contradiction}; mount this node's own directory, or correct the setting. To \
             rename it, change `names` in replica/node.json"
        )));
    }
    Ok(())
}

/// Refuses a directory that was restored from the backup of another application.
fn check_restored_application(
    directory: &Directory,
    record: &Record,
    settings: &Settings,
) -> Result<(), ServiceError> {
    match (&record.names.application, &settings.application) {
        (Some(stored), own) if record.is_unstarted && own.as_ref() != Some(stored) => {
            Err(directory.failed(&format!(
                "it holds a backup of the application {stored:?}; start it with that program, \
                 or one whose setting `application` has that name"
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses a directory whose groups this program cannot run.
fn check_groups(
    directory: &Directory,
    record: &Record,
    support: GroupSupport,
) -> Result<(), ServiceError> {
    let is_host = support == GroupSupport::CreatedOnly;
    let reason = if is_host && !record.is_host {
        "it holds a main group; start it with `paxos::open`, or add groups with \
         `paxos::Opener::new(settings).kinds(kinds).app(state)`"
    } else if record.is_host && !is_host {
        "its cluster has no main group; start it with `paxos::Opener::host`, or choose an empty \
         directory"
    } else if directory.has_grown() && support == GroupSupport::MainOnly {
        "its cluster has created groups; start a release that passes their kinds to \
         `paxos::Opener::kinds`"
    } else {
        return Ok(());
    };
    Err(directory.failed(&reason))
}

/// Accounts for a recovery, and for a restore by an earlier release, which record no origin.
fn with_current_origin(record: Record, format: &Format, directory: &Directory) -> Record {
    match record.cluster {
        Some(cluster) if cluster == format.cluster => record,
        None if record.codec.is_some() && kept_clusters(&directory.log()).is_empty() => record,
        Some(_) | None => record.unstarted(format.cluster, Source::Survivor),
    }
}

fn transport_change(settings: &Settings, stored: &Record) -> Option<TransportChange> {
    let before = stored.transports.as_deref();
    let now = Transports::of(settings);
    let protocols = transport_names(settings, stored.transport.clone());
    TransportChange::at_start(
        stored.transport_change,
        (before, &stored.transport),
        (&now, &protocols),
    )
}

/// Returns the configured carriers, or else the `stored` ones.
fn transport_names(settings: &Settings, stored: Vec<String>) -> Vec<String> {
    if settings.transport.is_empty() && settings.adapters.carrier.is_none() {
        return stored;
    }
    settings.transport.iter().map(ToString::to_string).collect()
}

/// Returns the address to listen on if none is configured: all interfaces, at the peers' port.
fn default_listen(settings: &Settings, format: Option<&Format>) -> Result<String, SettingsError> {
    if settings.adapters.carrier.is_some() {
        return Err(SettingsError::missing("listen"));
    }

    let own_member =
        format.and_then(|at| at.membership.members().find(|member| member.id == at.replica));
    if let Some(address) = own_member.and_then(|own_member| own_member.addresses.first()) {
        return Ok(listen_address(address));
    }

    let addresses = settings.advertise.as_ref().map_or(&settings.peers[..], core::slice::from_ref);
    let mut ports = addresses.iter().filter_map(|at| Some(at.rsplit_once(':')?.1));
    let port = ports.next().filter(|first| ports.all(|port| port == *first));
    port.map(|port| format!("[::]:{port}")).ok_or_else(|| SettingsError::missing("listen"))
}
