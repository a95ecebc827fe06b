use bytes::Bytes;

use super::*;
use crate::runtime::driver::tests::{Fixture, NOW};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::reply::Waiter;
use crate::types::request::Consistency;

fn request(name: u32, kind: RequestKind) -> Request {
    let waiter = Waiter::named(name);
    Request { kind, deadline: NOW, patience: NOW, waiter, bucket: ClientBucket::of(1) }
}

fn command(name: u32) -> Request {
    request(name, RequestKind::Command(SessionTag::Single, Payload::one(Bytes::from_static(b"x"))))
}

#[test]
fn commands_wait_at_a_panic_and_leave_in_order_while_reads_pass() {
    let mut node = Fixture::follower();
    let deps = &mut Deps {
        env: &node.env,
        replica: &node.replica,
        links: &mut node.links,
        timing: &node.timing,
        history: &mut node.history,
        snapshots: &node.snapshots,
        has_precedence: false,
    };
    let mut approvals = Approvals::new(node.env.incarnation, NOW);
    let mut screen = |mut arrived: Vec<Request>, visible| {
        approvals.screen_requests(deps, &mut arrived, visible, NOW);
        arrived.iter().map(|request| request.waiter.name()).collect::<Vec<_>>()
    };

    let read = request(2, RequestKind::Read(Consistency::Linearizable));
    assert_eq!(screen(vec![command(1), read, command(3)], Visible::Wait), [2]);
    assert_eq!(screen(vec![command(4)], Visible::ALL), [1, 3, 4]);
}
