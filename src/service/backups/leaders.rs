//! A host's side of a cut: holds the groups that it leads, and keeps their states for the backup.
//! Rule B14.
//!
//! # Invariants
//!
//! - A hold ends by itself, and a state is dropped once its backup falls silent.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use paxos_core::ids::GroupId;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::calls::{encode, reply};
use super::{GROUP_ZERO, text};
use crate::equal_states::visibility::Use;
use crate::low_level::node::access::NodeAccess;
use crate::runtime::mailbox::cuts::{CutRequest, LogEnd};
use crate::runtime::mailbox::{Control, OpenSnapshot};
use crate::runtime::status::Leadership;
use crate::runtime::switch::Incoming;
use crate::service::groups::Groups;

/// Kept states take memory and disk space, so those of a host that has died must go soon.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Idle groups wake for their barrier, so not all may do that at once.
const BARRIERS_MAX: usize = 256;
const APPLY_PAUSE: Duration = Duration::from_millis(10);
const UNKNOWN_CUT: &str = "the host has restarted, or has given the backup up";

/// The cuts in which this host takes part, by the number that their backup chose.
#[derive(Default)]
pub(super) struct Cuts(Mutex<BTreeMap<u64, Held>>);

/// The groups that this host led when a cut began. Dropping it ends the cut in each.
struct Held {
    cut: u64,
    nodes: BTreeMap<GroupId, NodeAccess>,
    renewed: Arc<Notify>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.nodes.values().for_each(|node| node.request(Control::Cut(self.cut, CutRequest::End)));
    }
}

fn round_of(node: &NodeAccess) -> Option<u64> {
    let Leadership::Leads(ballot) = node.leadership() else { return None };
    Some(ballot.round())
}

/// Returns the groups that this host leads, including group 0, with their rounds.
pub(super) fn led(groups: &Groups) -> Vec<(GroupId, u64)> {
    let zero = round_of(&groups.hosts).map(|round| (GROUP_ZERO, round));
    zero.into_iter().chain(groups.led()).collect()
}

fn node_of(groups: &Groups, group: GroupId) -> Option<NodeAccess> {
    if group == GROUP_ZERO {
        return Some(groups.hosts.clone());
    }
    Some(groups.running(group)?.access())
}

/// Sends a request to a driver at once, and returns a future of the answer.
fn ask_driver<T, F: FnOnce(oneshot::Sender<T>) -> CutRequest>(
    node: &NodeAccess,
    cut: u64,
    request: F,
) -> impl Future<Output = Option<T>> + use<T, F> {
    let (answer, answered) = oneshot::channel();
    node.request(Control::Cut(cut, request(answer)));
    let node = node.clone();
    async move { node.unless_stopped(answered).await }
}

impl Cuts {
    /// Answers the call that holds this host's leaders, and then lasts as long as the cut.
    pub(super) async fn hold(&self, groups: &Groups, cut: u64, limit: Duration, call: Incoming) {
        let with_node = |(group, _)| Some((group, node_of(groups, group)?));
        let nodes: BTreeMap<_, _> = led(groups).into_iter().filter_map(with_node).collect();
        let mut asked = Vec::new();
        for (group, node) in &nodes {
            asked
                .push((*group, ask_driver(node, cut, |answer| CutRequest::Hold { limit, answer })));
        }
        let renewed = Arc::new(Notify::new());
        self.0.lock().insert(cut, Held { cut, nodes, renewed: Arc::clone(&renewed) });

        let mut ends = Vec::new();
        for (group, answer) in asked {
            ends.extend(answer.await.flatten().map(|end| (group, end)));
        }
        reply(groups, &call, Ok(encode(&ends)));
        drop(call);

        while timeout(SILENCE_MAX, renewed.notified()).await.is_ok() {}
        self.end(cut);
    }

    /// Ends the holds. Succeeds if each of these logs is known to have ended there throughout.
    pub(super) async fn keep(
        &self,
        groups: &Arc<Groups>,
        cut: u64,
        ends: Vec<(GroupId, LogEnd)>,
    ) -> Result<(), String> {
        let mut asked = Vec::new();
        for (group, end) in ends {
            let node = self.node(cut, group)?;
            let is_kept = ask_driver(&node, cut, move |answer| CutRequest::Keep { end, answer });
            asked.push(async move {
                if is_kept.await != Some(true) {
                    return Err(format!("the log of {group} grew, or its leader changed"));
                }
                let confirmed = confirm(groups, group, &node, end).await;
                confirmed.map_err(|cause| format!("the leader of {group} {cause}"))
            });
        }
        stream::iter(asked).buffer_unordered(BARRIERS_MAX).try_collect().await
    }

    pub(super) async fn open(&self, cut: u64, group: GroupId) -> Result<OpenSnapshot, String> {
        let node = self.node(cut, group)?;
        node.refusal(Use::Backup).map_or(Ok(()), Err).map_err(text)?;
        let opened = ask_driver(&node, cut, CutRequest::Open).await;
        let image = opened.ok_or("the replica has stopped")??;
        node.confirm_image(image.meta.slot).await.map_err(text)?;
        Ok(image)
    }

    pub(super) fn renew(&self, cut: u64) {
        self.0.lock().get(&cut).inspect(|held| held.renewed.notify_one());
    }

    pub(super) fn end(&self, cut: u64) {
        self.0.lock().remove(&cut);
    }

    fn node(&self, cut: u64, group: GroupId) -> Result<NodeAccess, &'static str> {
        self.0.lock().get(&cut).and_then(|held| held.nodes.get(&group).cloned()).ok_or(UNKNOWN_CUT)
    }
}

/// Checks that no other leader had chosen anything by the time that `end` was committed.
async fn confirm(
    groups: &Arc<Groups>,
    group: GroupId,
    node: &NodeAccess,
    end: LogEnd,
) -> Result<(), String> {
    let leads = || round_of(node) == Some(end.round);
    let applying = async {
        while leads() && node.applied() < end.slot {
            sleep(APPLY_PAUSE).await;
        }
    };
    let waited = timeout(node.request_timeout(), applying).await;
    waited.map_err(|_| format!("cannot commit and apply {}", end.slot))?;

    // A leader that was deposed unawares would not know of the slots that its successor has added.
    let passed = if group == GROUP_ZERO {
        groups.refresh().await.map_err(text)
    } else {
        groups.running(group).ok_or("has stopped")?.barrier().await.map_err(text)
    };
    passed.map_err(|cause| format!("cannot confirm its quorum: {cause}"))?;
    if leads() { Ok(()) } else { Err("has changed".to_owned()) }
}
