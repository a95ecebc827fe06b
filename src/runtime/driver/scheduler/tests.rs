use super::*;
use crate::runtime::driver::tests::{Fixture, NOW};

#[test]
fn due_timer_holds_other_commands_only_for_a_while() {
    let mut node = Fixture::leader();
    node.env.shared.set_applied(node.replica.committed());
    let limit = NOW.after(node.env.config.election_timeout * HOLD_TIMEOUTS);
    let deps = &mut Deps {
        env: &node.env,
        replica: &mut node.replica,
        links: &mut node.links,
        clocks: &mut node.clocks,
        approvals: &mut Approvals::new(node.env.incarnation, NOW),
    };
    let mut scheduler = Scheduler::default();
    scheduler
        .on_schedule(deps, Schedule { timer: Some(LogClock::default()), ..Schedule::default() });

    for (now, holds) in [(NOW, true), (NOW, true), (limit, false)] {
        assert!(scheduler.advance_timer(deps, now).is_none());
        assert_eq!(scheduler.holds_commands(), holds);
    }
    assert!(matches!(node.take_messages()[..], [ApplyMsg::Timer]), "the state is asked once");
}
