//! Keeps an empty node's evidence of an earlier cluster current: looks for that cluster's backups,
//! and for the operator's decision to start empty (rule J7).
//!
//! A destination that fails or is silent is no evidence.

use core::future::pending;
use core::time::Duration;
use std::collections::BTreeSet;

use paxos_core::ids::ClusterId;
use tokio::time::{sleep, timeout};

use crate::base::blocking::spawn_blocking;
use crate::operations::backup_store::{ArchiveError, Destination, Manifest, StoredBackup};
use crate::service::directory::evidence;
use crate::service::protocol::addresses::find;
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::Names;
use crate::service::state::State;
use crate::settings::Settings;

/// How long founding waits for a first answer. Founders wait two of these seconds anyway (rule J6).
const ANSWER_PATIENCE: Duration = Duration::from_secs(3);
/// How long it then waits for the rest: the backups of many groups take many pages to list.
const SEARCH_PATIENCE: Duration = Duration::from_secs(10);
/// After a power cut, the destination may come up while the node waits for its peers.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const DECISION_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until it is cancelled.
pub(crate) async fn watch(state: &State, settings: &Settings) -> ! {
    let dir = settings.dir.clone().expect("the directory is open");
    let has_evidence = || state.discovery.known().evidence.is_some();
    if !has_evidence()
        && let Some(url) = find_backup(state, settings).await
    {
        let remedy = "start its nodes, or stop this one and give that backup to `paxosctl restore`";
        state.discovery.known().evidence = Some(evidence::describe(&url, remedy, &dir).into());
    }
    state.discovery.known().awaits_backups = false;

    while has_evidence() {
        let dir = dir.clone();
        if spawn_blocking(move || evidence::is_overruled(&dir)).await.unwrap_or(false) {
            state.discovery.known().evidence = None;
        }
        sleep(DECISION_INTERVAL).await;
    }
    pending().await
}

/// Returns the URL of a backup of this cluster. The search goes on after founding has stopped waiting
/// for it, because the node may still wait for a peer.
async fn find_backup(state: &State, settings: &Settings) -> Option<String> {
    let destination = Destination::open(settings.backup.url.as_ref()?, &settings.backup).ok()?;
    let stop_waiting = |reason: &str| {
        if core::mem::take(&mut state.discovery.known().awaits_backups) {
            tracing::info!("cannot tell whether this cluster has backups: {reason}");
        }
    };

    let search = async {
        loop {
            match newest_own(&destination, state, settings).await {
                Ok(found) => return found,
                Err(error) => stop_waiting(&error.to_string()),
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    let limit = async {
        // No cluster has this id, so its listing takes one request.
        if let Ok(Ok(_)) = timeout(ANSWER_PATIENCE, destination.newest(ClusterId::new(0))).await {
            sleep(SEARCH_PATIENCE).await;
        }
        stop_waiting(&format!("{} has not been listed in time", destination.url()));
        pending().await
    };
    tokio::select! {
        biased;
        found = search => found,
        never = limit => never,
    }
}

/// Judges each cluster by its newest manifest that can be read, because names and addresses change.
async fn newest_own(
    destination: &Destination,
    state: &State,
    settings: &Settings,
) -> Result<Option<String>, ArchiveError> {
    let backups = destination.list().await?;
    let mut judged = BTreeSet::new();
    for listed in backups.iter().rev() {
        let cluster = listed.prefix.split('/').next();
        if !listed.is_unreadable()
            && !judged.contains(&cluster)
            && let Ok(backup) = StoredBackup::open(destination, listed).await
        {
            if is_own(backup.manifest(), state, settings) {
                return Ok(Some(backup.url().to_owned()));
            }
            judged.insert(cluster);
        }
    }
    Ok(None)
}

/// Returns whether a backup has this cluster's name. Clusters without one differ by their addresses.
fn is_own(manifest: &Manifest, state: &State, settings: &Settings) -> bool {
    let own = Names::of(settings);
    let theirs =
        Names { cluster: manifest.cluster_name.clone(), application: manifest.application.clone() };
    if own.cluster != theirs.cluster || own.contradiction(&theirs).is_some() {
        return false;
    }

    let lineage: Lineage = serde_json::from_value(manifest.lineage.clone()).unwrap_or_default();
    let resolved = state.discovery.known().resolved_peers.clone();
    let mut addresses = settings.peers.iter().chain(&resolved).chain(&settings.advertise);
    // The nodes behind a shared name get new addresses whenever they are created again.
    let has_shared_name = settings.expected_peers > settings.peers.len();
    own.cluster.is_some()
        || has_shared_name
        || lineage.old_voters.is_empty()
        || addresses.any(|address| find(&lineage.old_voters, address).is_some())
}
