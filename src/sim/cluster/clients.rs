//! The clients, which send the workload through the nodes' own handles and through `connect`.

use core::fmt::Display;
use core::time::Duration;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use paxos_core::ids::{ClusterId, GroupId};
use tokio::time::{sleep, timeout};

use super::app::{Call, Client, Command, MAIN, PANIC, Sample};
use super::checks::history::Observation;
use super::node::Node;
use super::outcome::Check;
use super::plan::Action;
use super::site::Site;
use super::world::{Detour, Process};
use crate::settings::{Credentials, Rights, Settings};
use crate::sim::{Rng, digest_of};
use crate::types::error::ClientError;

const PAUSE_MAX: Duration = Duration::from_millis(500);

/// By how much a call may outlast its timeout. Nodes look for expired requests every 50 ms.
const DEADLINE_SLACK: Duration = Duration::from_millis(250);

/// The share of reads that are added to the workload, per thousand.
const READS: u32 = 250;

/// On tables, one command in this many comes with another that panics.
const COMMANDS_PER_PANIC: u64 = 61;

/// One remote client in this many has a read-only secret.
const CLIENTS_PER_READ_ONLY: u64 = 4;

/// Returns the groups that a node knows of.
pub(super) fn groups_of(site: &Site, node: &Node) -> Vec<GroupId> {
    let ids = (1..=site.setup.groups_max()).map(GroupId::new);
    let created =
        node.with_host(|host| ids.filter(|id| host.placement(*id).is_some()).collect::<Vec<_>>());
    site.setup.layout.main.map(|_| MAIN).into_iter().chain(created.into_iter().flatten()).collect()
}

fn draw(site: &Site, group: GroupId, rng: &mut Rng) -> Option<Command> {
    if rng.chance(READS) {
        None
    } else {
        site.history.borrow_mut().draw(&*site.program, group, rng)
    }
}

/// Returns the panicking command to send with this one, if any. It draws no random number.
fn panicking_copy(site: &Site, command: Option<&Command>) -> Option<Command> {
    let Command { id, bytes } = command?;
    let is_undone =
        cfg!(panic = "unwind") && site.program.has_tables() && site.setup.correct.is_none();
    (is_undone && digest_of(id).is_multiple_of(COMMANDS_PER_PANIC))
        .then(|| Command { id: PANIC.to_owned(), bytes: bytes.clone() })
}

/// A request that has been sent.
struct Sent {
    group: GroupId,
    write: Option<String>,
    at: Duration,
    timeout: Duration,
}

impl Sent {
    fn now(site: &Site, group: GroupId, call: &Call, timeout: Option<Duration>) -> Self {
        let write = if let Call::Command(command) = call { Some(command.id.clone()) } else { None };
        Self {
            group,
            write,
            at: site.now(),
            timeout: timeout.unwrap_or(site.request_timeout_max()),
        }
    }

    fn check_deadline(&self, site: &Site, caller: impl Display, took: Duration) {
        let Self { group, write, at, timeout } = self;
        if took > *timeout + DEADLINE_SLACK {
            let what = write.as_deref().unwrap_or("a read");
            let detail = format!(
                "{caller} sent {what} to {group} at {at:?}, and waited {took:?} of {timeout:?}"
            );
            site.check(Err(Check::Deadlines.broken("a call outlasts its timeout", detail)));
        }
    }

    fn record(self, site: &Site, cluster: ClusterId, result: &Result<Sample, ClientError>) {
        let Self { group, write, at: sent_at, .. } = self;
        if write.as_deref() == Some(PANIC) {
            if result.is_ok() {
                site.check(Err(Check::Writes.broken("a command that panics has succeeded", group)));
            }
            return;
        }

        let mut history = site.history.borrow_mut();
        if let Ok(sample) = *result {
            site.world.record(format_args!("a client sees {} of {group}", sample.head));
            site.outcome.borrow_mut().coverage.writes += u64::from(write.is_some());
            // Numbers are promised to rise only while the clocks are right.
            if write.is_some() && !site.has_begun(Action::ClockJump) {
                site.check(history.check_floor(cluster, group, sent_at, sample.head));
            }
            site.check(
                history.observe(Observation { cluster, group, write, sent_at, sample }, site.now()),
            );
        } else if let (Err(ClientError::Rejected(_)), Some(id)) = (result, write) {
            history.reject(cluster, id);
        }
    }
}

/// Returns the result of a call, and for how long the caller's process has run meanwhile.
async fn timed<T>(call: impl Future<Output = T>) -> (T, Duration) {
    let process = Process::current().expect("clients run in simulated processes");
    let began = process.running_time();
    (call.await, process.running_time().saturating_sub(began))
}

/// Sends a command or a read through one node, and checks the result.
pub(super) async fn send(
    site: &Site,
    node: &Node,
    group: GroupId,
    command: Option<Command>,
) -> Result<Sample, String> {
    send_within(site, node, group, command.into(), None).await?.map_err(|error| error.to_string())
}

/// Like [`send`], with a timeout of its own. The outer error says why nothing was sent or returned.
pub(super) async fn send_within(
    site: &Site,
    node: &Node,
    group: GroupId,
    call: Call,
    timeout: Option<Duration>,
) -> Result<Result<Sample, ClientError>, String> {
    let kind = site.setup.layout.kind_of(group).expect("the cluster runs such groups");
    let program = Arc::clone(&site.program);
    let sent = Sent::now(site, group, &call, timeout);

    let call = node.call(move |host| async move {
        let client = program.local(&host, group, kind).await?;
        let result = timed(client.send(call, timeout)).await;
        Ok::<_, String>((host.host().expect("it has found a group").cluster(), result))
    });
    let (cluster, (result, took)) = call.await.ok_or("the node is down")??;

    sent.check_deadline(site, node, took);
    if result.is_ok() && sent.write.is_some() {
        site.check(site.lineage.borrow().check_write(
            node,
            &site.nodes,
            sent.at,
            site.calm_since(),
        ));
    }
    sent.record(site, cluster, &result);
    Ok(result)
}

pub(super) async fn connect(
    site: &Site,
    group: GroupId,
    settings: Settings,
) -> Option<Box<dyn Client>> {
    let kind = site.setup.layout.kind_of(group).expect("the cluster runs such groups");
    site.program.connect(settings, group, kind).await
}

/// Sends a command or a read through a remote client, and checks the result.
pub(super) async fn send_remote(
    site: &Site,
    client: &dyn Client,
    group: GroupId,
    call: Call,
    timeout: Option<Duration>,
) -> Result<Sample, ClientError> {
    let cluster = client.remote_cluster().expect("the client is remote");
    let sent = Sent::now(site, group, &call, timeout);
    let (result, took) = timed(client.send(call, timeout)).await;

    sent.check_deadline(site, "a remote client", took);
    sent.record(site, cluster, &result);
    result
}

/// Sends requests to every node that runs, whether or not it is ready or meant to be a member.
pub(super) async fn run_local(site: &Site, mut rng: Rng) {
    let mut pending = FuturesUnordered::new();
    loop {
        let answering = async {
            while pending.next().await.is_some() {}
            core::future::pending::<()>().await;
        };
        let _elapsed = timeout(rng.duration(Duration::ZERO, PAUSE_MAX), answering).await;

        let targets = site.nodes.iter().filter(|node| node.process().is_some());
        let targets: Vec<_> = targets
            .flat_map(|node| groups_of(site, node).into_iter().map(move |group| (node, group)))
            .collect();
        if !targets.is_empty() {
            for _ in 0..*rng.pick(&[1, 1, 1, 3]) {
                let (node, group) = *rng.pick(&targets);
                let command = draw(site, group, &mut rng);
                if let Some(panicking) = panicking_copy(site, command.as_ref()) {
                    pending.push(send(site, node, group, Some(panicking)));
                }
                pending.push(send(site, node, group, command));
            }
        }
    }
}

fn make_read_only(settings: &mut Settings) {
    let current = settings.credentials.iter_mut().filter_map(|credentials| {
        if let Credentials::Secret(secret) = credentials { Some(secret) } else { None }
    });
    for secret in current.chain(&mut settings.previous_secret) {
        *secret = secret.for_named_client("edge", Rights::ReadOnly).expect("it is the cluster's");
    }
}

/// Uses one group through a remote client, and connects again after some of its failures.
/// Some of the clients reach only one node, and some may only read.
pub(super) async fn run_remote(site: &Site, mut rng: Rng) {
    for round in 1..=u64::MAX {
        sleep(PAUSE_MAX * 4).await;
        let groups = groups_of(site, site.contact(&mut rng));
        if groups.is_empty() {
            continue;
        }
        let group = *rng.pick(&groups);
        let mut settings = site.client_settings();
        if rng.chance(250) {
            let only = site.contact(&mut rng);
            let open = only.machine.address();
            settings.peers = vec![only.address()];
            settings =
                settings.carrier(Detour(move |to: SocketAddr| (to.ip() == open).then_some(to)));
        }
        let is_read_only = round.is_multiple_of(CLIENTS_PER_READ_ONLY);
        if is_read_only {
            make_read_only(&mut settings);
        }
        let Some(client) = connect(site, group, settings).await else { continue };

        loop {
            let command = draw(site, group, &mut rng);
            if let Some(panicking) = panicking_copy(site, command.as_ref()) {
                let _panicked =
                    send_remote(site, &*client, group, Call::Command(panicking), None).await;
            }

            let is_forbidden = is_read_only && command.is_some();
            let result = send_remote(site, &*client, group, command.into(), None).await;
            // The history checks that a rejected command is never applied.
            if is_forbidden && !matches!(result, Err(ClientError::Rejected(_))) {
                site.check(Err(Check::Writes.broken("a read-only client may have written", group)));
            }
            if result.is_err() && rng.chance(500) {
                break;
            }
            sleep(rng.duration(Duration::ZERO, PAUSE_MAX * 3)).await;
        }
    }
}
