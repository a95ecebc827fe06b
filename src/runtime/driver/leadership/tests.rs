use paxos_core::value::Level;

use super::*;
use crate::runtime::driver::tests::{Fixture, NOW, PEER};
use crate::runtime::wire::fitness::Fitness;
use crate::runtime::wire::frame::HostFrame;

#[test]
fn report_shows_no_state_during_a_copy_and_no_fitness_on_a_full_disk() {
    let mut node = Fixture::follower();
    node.links.record_announcement(&node.env, PEER, 0, Level::known(0), false);
    node.env.shared.set_applied(paxos_core::ids::Slot::new(7));

    for (disk_space, replacement, expected) in [
        (DiskSpace::Ample, Replacement::None, (Fitness::Fit, 7)),
        (DiskSpace::Full, Replacement::None, (Fitness::Unfit, 7)),
        (DiskSpace::Ample, Replacement::Running, (Fitness::Fit, 0)),
        (DiskSpace::Ample, Replacement::Slow, (Fitness::Unfit, 0)),
    ] {
        let condition = Condition { disk_space, is_behind: false, replacement, now: NOW };
        let Fixture { env, replica, links, .. } = &mut node;
        Leadership::default().send_fitness(env, replica, links, PEER, false, condition);

        let [(PEER, HostFrame::Fitness { report, .. })] = node.take_frames()[..] else {
            panic!("expected one report");
        };
        assert_eq!((report.fitness, report.applied.number()), expected);
    }
}
