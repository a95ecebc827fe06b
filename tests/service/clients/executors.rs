//! Calls on handles from outside the runtime of their node.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use paxos::operations::admin::{AdminOptions, Request};
use paxos::service::RemoteAdmin;
use paxos::{
    AppNode, Bytes, Change, Group, GroupId, HostService, Kinds, Opener, ReplicaId, RequestNumber,
    SessionRequest, SessionToken,
};
use testkit::{PATIENCE, wait_for};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::support::counters::{Counter, Total, patient_cluster, sparse_hosts};

const GROUP: GroupId = GroupId::new(1);
const STRANGER: ReplicaId = ReplicaId::new(9);

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// An executor that knows nothing of tokio.
fn block_on<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let deadline = Instant::now() + 2 * PATIENCE;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park_timeout(left);
    }
    panic!("the call did not end");
}

fn use_group(group: &Group<Counter>) {
    let mut changes = group.query_changes(Total);
    let before = block_on(changes.next()).unwrap();
    assert!(changes.next().now_or_never().is_none());
    assert_eq!(block_on(group.execute(1)), Ok(before + 1));
    assert_eq!(block_on(changes.next()), Ok(before + 1));
    assert_eq!(block_on(group.execute_all(vec![1])), Ok(vec![before + 2]));

    let mut token = SessionToken::default();
    block_on(group.execute_with_token(&mut token, 1)).unwrap();
    assert_eq!(block_on(group.query_with_token(&mut token, Total)), Ok(before + 3));

    let session = wait_for("a session", || block_on(group.open_session(10 * PATIENCE)).ok());
    let first = RequestNumber::new(1);
    let request = SessionRequest { session, request: first, acknowledged_below: first };
    wait_for("a reply", || block_on(group.execute_in_session(request, 1)).ok());
    wait_for("the session's end", || block_on(group.close_session(session)).ok());
    assert_eq!(block_on(group.query(Total)), Ok(before + 4));
}

fn use_node(node: &AppNode<Counter>) {
    let mut commands = block_on(node.commands()).unwrap();
    let total = block_on(node.execute(7)).unwrap();
    assert_eq!(block_on(commands.next()).unwrap().command, 7);
    assert_eq!(block_on(node.read(|counter| counter.0)), Ok(total));
    assert_eq!(block_on(node.wait_until(|counter| Some(counter.0))), Ok(total));
    assert!(block_on(node.transfer(Some(STRANGER))).is_err());
    assert!(block_on(node.reconfigure(Change::Remove(STRANGER))).is_err());
    assert!(node.prometheus().contains("paxos_"));

    let dir = tempfile::tempdir().unwrap();
    let replica = node.node().unwrap();
    wait_for("a snapshot", || block_on(replica.snapshot()).ok());
    block_on(replica.trim(None)).unwrap();
    block_on(replica.export(dir.path().join("backup"))).unwrap();
    let serving =
        block_on(replica.serve_admin(AdminOptions::socket(dir.path().join("admin.sock"))));
    assert!(serving.unwrap().path().exists());
}

fn use_host(host: &HostService) {
    let group = GroupId::new(2);
    block_on(host.restored());
    wait_for("a group", || block_on(host.create(group, "counter")).ok());
    use_group(&block_on(host.group(group)).unwrap());
    assert_eq!(block_on(block_on(host.app::<Counter>(group)).unwrap().execute(1)), Ok(5));
    assert_eq!(block_on(host.rebalance()).unwrap(), 0);
    assert!(block_on(host.move_replica(group, STRANGER, STRANGER)).is_err());
    assert!(block_on(host.remove_host(STRANGER)).is_err());
    assert!(block_on(host.decommission(&[host.id().unwrap()])).is_err());
    wait_for("the retirement", || block_on(host.retire(group)).ok());
}

#[test]
fn node_and_its_clients_work_without_a_runtime() {
    let runtime = Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut settings = crate::support::hosts::settings(dir.path(), 1, 1).remove(0);
    settings.node.request_timeout = PATIENCE;
    let kinds = Kinds::new().app("counter", |_| Counter(0)).queries::<Counter, Total>();
    let node =
        runtime.block_on(Opener::new(settings.clone()).kinds(kinds).app(Counter(0))).unwrap();
    node.serve_queries::<Total>();

    // These wait for the start.
    let (client, ready, total) =
        block_on(futures::future::join3(node.client(), node.ready(), node.execute(1)));
    assert!(client.is_ok() && ready.is_ok() && total.is_ok());
    let (sender, runtimes) = std::sync::mpsc::channel();
    node.while_leading(move |_| {
        let _ = sender.send(Handle::current().id());
        async {}
    });
    assert_eq!(runtimes.recv_timeout(PATIENCE), Ok(runtime.handle().id()));

    use_node(&node);
    use_group(&node.group());
    use_host(&node.host());
    use_group(&runtime.block_on(paxos::connect::<Counter>(settings.clone())).unwrap().group());

    let admin = runtime.block_on(RemoteAdmin::new(settings.clone())).unwrap();
    let mut answers =
        wait_for("a link", || block_on(admin.send(&settings.peers[0], &Request::Status)).ok());
    assert!(block_on(answers.next()).unwrap().is_some());
    block_on(node.shutdown()).unwrap();
}

#[test]
fn routed_calls_work_in_a_runtime_without_timers_and_fail_once_their_own_is_dropped() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = patient_cluster(3);
    let hosts = runtime.block_on(sparse_hosts(&mut cluster));
    let client = runtime.block_on(paxos::connect_host(cluster.settings(0))).unwrap();
    let bare = Builder::new_current_thread().build().unwrap();
    let _entered = bare.enter();

    let remote = block_on(client.group(GROUP)).unwrap();
    use_group(&remote);
    use_group(&block_on(hosts[1].group(GROUP)).unwrap());
    hosts[0].serve_calls(|_, request| async { request }.boxed());
    let echo = || hosts[1].call(hosts[0].id().unwrap(), Bytes::from("echo"), PATIENCE);
    assert_eq!(wait_for("an echo", || block_on(echo()).ok()), "echo");
    assert!(block_on(hosts[0].host().unwrap().drain()).contains(&GROUP));

    drop(runtime);
    assert!(block_on(remote.with_timeout(Duration::from_millis(100)).execute(1)).is_err());
    assert!(block_on(hosts[0].ready()).is_err());
}
