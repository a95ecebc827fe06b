use paxos_core::membership::Change;
use paxos_core::port::DiskSpace;
use tokio::sync::oneshot;

use super::*;
use crate::runtime::driver::leadership::Replacement;
use crate::runtime::driver::tests::{Fixture, NOW, PEER, THIRD};

#[test]
fn change_is_refused_if_it_is_outdated_or_reuses_an_id() {
    let mut node = Fixture::leader();
    let epoch = node.replica.membership().epoch();
    let replacement = Replacement::None;
    let deps = &mut Deps {
        condition: Condition {
            disk_space: DiskSpace::Ample,
            is_behind: false,
            replacement,
            now: NOW,
        },
        env: &node.env,
        replica: &mut node.replica,
        links: &mut node.links,
        leadership: &Leadership::default(),
        snapshots: &node.snapshots,
    };
    let mut changes = Changes { used_ids: [PEER].into(), ..Changes::default() };
    let mut add = |id, based_on| {
        let (answer, mut answer_rx) = oneshot::channel();
        let change = Change::AddVoter(Member::new(id));
        changes.queue_change(deps.env, ReconfigureRequest { change, based_on, answer }, NOW);
        changes.begin_changes(deps, NOW);
        answer_rx.try_recv().ok()
    };

    assert_eq!(add(THIRD, Some(epoch.next())), Some(Err(ReconfigureError::Superseded)));
    let retired = Refused::Change(ChangeError::Retired(PEER));
    assert_eq!(add(PEER, Some(epoch)), Some(Err(ReconfigureError::Refused(retired))));
}
