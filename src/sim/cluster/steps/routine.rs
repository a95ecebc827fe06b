//! The operator's routine tasks.

use paxos_core::ids::GroupId;
use tokio::time::timeout;

use super::{Done, MEMBERS_MAX, PATIENCE, becomes_ready, linger};
use crate::operations::admin::{Answer, ChangeRequest, ClusterState, DecommissionStep, Request};
use crate::sim::Rng;
use crate::sim::cluster::app::{MAIN, Release};
use crate::sim::cluster::clients::groups_of;
use crate::sim::cluster::node::{Config, Node, Role};
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::site::Site;

/// Stops, changes and starts each node. The operator usually waits for one before it takes the next.
pub(super) async fn roll(
    site: &Site,
    nodes: Vec<&Node>,
    rng: &mut Rng,
    change: fn(&Site, &Node),
) -> bool {
    let is_patient = rng.chance(800);
    for node in &nodes {
        if rng.chance(600) {
            site.stop(node).await;
        }
        site.kill(node);
        change(site, node);
        site.start(node);
        if is_patient && !becomes_ready(site, node).await {
            return false;
        }
    }
    true
}

pub(super) async fn restart(site: &Site, rng: &mut Rng) -> Done {
    Some(roll(site, site.some(rng), rng, |_, _| {}).await)
}

pub(super) async fn relocate(site: &Site, rng: &mut Rng) -> Done {
    Some(roll(site, site.some(rng), rng, Site::relocate).await)
}

pub(super) async fn upgrade(site: &Site, rng: &mut Rng) -> Done {
    site.release.set(Release::MOVES);
    let is_rolled_out = roll(site, site.shuffled(rng), rng, |_, _| {}).await;
    let raise = Request::Raise { level: site.program.level() + Release::MOVES.extra_level() };
    Some(if rng.chance(500) {
        let contact = site.contact(rng);
        if site.program.has_tables() {
            let _tried = site.ask(contact, Request::TryMigrations).await;
        }
        site.ask(contact, raise).await.is_ok()
    } else {
        is_rolled_out
    })
}

pub(super) async fn roll_back(site: &Site, rng: &mut Rng) -> Done {
    if site.release.get() == Release::FIRST {
        upgrade(site, rng).await;
    }
    site.release.set(Release::FIRST);
    Some(roll(site, site.shuffled(rng), rng, |_, _| {}).await)
}

pub(super) async fn rotate_secret(site: &Site, rng: &mut Rng) -> Done {
    site.has_new_secret.set(true);
    Some(roll(site, site.shuffled(rng), rng, |_, _| {}).await)
}

fn start_new<'a>(site: &'a Site, rng: &mut Rng, is_observer: bool) -> Option<&'a Node> {
    if site.wanted().len() >= MEMBERS_MAX {
        return None;
    }
    let node = site.provision(*rng.pick(&[Role::Listed, Role::Unlisted]))?;
    site.start_with(node, Config { is_observer, ..site.config() });
    Some(node)
}

pub(super) async fn add(site: &Site, rng: &mut Rng) -> Done {
    let is_observer = rng.chance(200);
    Some(becomes_ready(site, start_new(site, rng, is_observer)?).await)
}

pub(super) async fn promote(site: &Site, rng: &mut Rng) -> Done {
    let node = start_new(site, rng, true)?;
    becomes_ready(site, node).await;
    let Some(id) = node.id() else { return Some(false) };
    Some(site.change(site.contact(rng), ChangeRequest::Promote { id }).await)
}

pub(super) async fn remove(site: &Site, rng: &mut Rng) -> Done {
    let node = *site.shuffled(rng).get(1)?;
    let id = node.id()?;
    if rng.chance(300) {
        site.kill(node);
    }

    node.may_leave.set(true);
    let mut is_removed = false;
    for _ in 0..rng.between(1, 2) {
        is_removed |= site.change(site.contact(rng), ChangeRequest::Remove { id }).await;
    }
    if is_removed && rng.chance(800) {
        site.retire(node);
    }
    Some(is_removed)
}

pub(super) async fn replace(site: &Site, rng: &mut Rng) -> Done {
    let mut nodes = site.shuffled(rng);
    nodes.sort_by_key(|node| node.process().is_none());
    nodes.truncate(rng.between(1, 4) as usize);
    if rng.chance(600) {
        return Some(roll(site, nodes, rng, Site::move_directory_away).await);
    }

    for old in nodes {
        let id = old.id()?;
        let new = site.provision(Role::Listed)?;
        site.retire(old);
        site.start(new);
        site.wait(PATIENCE, || new.id().is_some()).await;
        if !(site.change(site.contact(rng), ChangeRequest::Remove { id }).await
            && becomes_ready(site, new).await)
        {
            return Some(false);
        }
    }
    Some(true)
}

pub(super) async fn transfer(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let is_done = site.ask(node, Request::Transfer { to: None }).await.is_ok();
    survey(site, node).await;
    Some(is_done)
}

/// Checks that a survey agrees with itself, whatever the faults.
async fn survey(site: &Site, node: &Node) {
    let Ok(Answer::Cluster(report)) = site.ask(node, Request::Survey).await else { return };
    let is_whole = report.leader.is_some()
        && report.tolerates.is_some()
        && report.members.iter().all(|member| member.silence.is_none() && member.is_ready());
    if report.state == ClusterState::Healthy && !is_whole {
        let detail = format!("{report:?}");
        site.check(Err(Check::Remedies.broken("a survey hides a fault", detail)));
    }
}

pub(super) async fn drain(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let is_drained = site.ask(node, Request::Drain).await.is_ok();
    linger(rng).await;
    Some(site.ask(node, Request::Undrain).await.is_ok() && is_drained)
}

pub(super) fn in_group(group: GroupId, request: Request) -> Request {
    Request::InGroup { group, request: Box::new(request) }
}

pub(super) fn created_group(site: &Site, node: &Node, rng: &mut Rng) -> Option<GroupId> {
    let mut groups = groups_of(site, node);
    groups.retain(|group| *group != MAIN);
    (!groups.is_empty()).then(|| *rng.pick(&groups))
}

pub(super) async fn snapshot(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let group = created_group(site, node, rng).filter(|_| rng.chance(500)).unwrap_or(MAIN);
    let is_made = site.ask(node, in_group(group, Request::Snapshot)).await.is_ok();
    Some(is_made && site.ask(node, in_group(group, Request::Trim { through: None })).await.is_ok())
}

pub(super) async fn create_group(site: &Site, rng: &mut Rng) -> Done {
    let kind = site.setup.layout.created?;
    let group = GroupId::new(rng.between(1, site.setup.groups_max()));
    let node = site.contact(rng);

    let creating = node.call(move |host| async move { host.create(group, kind.name()).await });
    let result = timeout(PATIENCE, creating).await.ok().flatten();
    site.note(format_args!("  create {group} on {node}: {result:?}"));
    Some(matches!(result, Some(Ok(()))))
}

pub(super) async fn retire_group(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let group = created_group(site, node, rng)?;
    site.history.borrow_mut().retired.insert(group);
    Some(site.ask(node, in_group(group, Request::Retire)).await.is_ok())
}

pub(super) async fn move_replica(site: &Site, rng: &mut Rng) -> Done {
    if site.wanted().len() <= site.setup.group_replicas {
        add(site, rng).await;
    }
    let node = site.contact(rng);
    let group = created_group(site, node, rng)?;
    let placement = || node.with_host(|host| host.placement(group))?;
    let voters = placement()?.voters;
    let id = site.shuffled(rng).into_iter().filter_map(Node::id).find(|id| !voters.contains(id))?;

    let change = ChangeRequest::Replace {
        old: *rng.pick(&voters),
        id,
        addresses: Vec::new(),
        keys: Vec::new(),
    };
    let has_begun = site.ask(node, in_group(group, Request::Change(change))).await.is_ok();
    Some(
        has_begun
            && site.wait(PATIENCE, || placement().is_some_and(|placed| !placed.is_moving)).await,
    )
}

pub(super) async fn decommission(site: &Site, rng: &mut Rng) -> Done {
    if site.wanted().len() <= site.setup.group_replicas {
        add(site, rng).await;
    }
    let [node, leaving, ..] = site.shuffled(rng)[..] else { return None };
    let id = leaving.id()?;
    leaving.may_leave.set(true);

    let next = if rng.chance(300) { DecommissionStep::Cancel } else { DecommissionStep::Wait };
    for step in [DecommissionStep::Start, next, next, next, next] {
        let Ok(Answer::Decommissioning(report)) =
            site.ask(node, Request::Decommission { hosts: vec![id], step }).await
        else {
            break;
        };
        if report.remaining.is_empty() {
            site.retire(leaving);
            return Some(true);
        }
    }
    Some(false)
}
