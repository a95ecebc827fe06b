//! Tests that two-group logs written by the released library open with all of their data.
//!
//! The state machine and the commands here define `tests/compat/fixtures/groups.tar.gz`, so they
//! depend on no other test file and must not change.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use paxos::storage::{SEGMENT_BYTES_MIN, SharedLog, Wal, WalOptions};
use paxos::{
    Batch, Bytes, Change, ClientError, ClusterId, Format, GroupId, Member, Membership,
    MemoryNetwork, Node, Rejection, ReplicaId, RequestNumber, SessionId, SessionRequest, Slot,
    SnapshotError, SnapshotStream, StateMachine, async_trait,
};

const GROUPS: [u64; 2] = [0, 1];
const REPLICAS: [ReplicaId; 3] = [ReplicaId::new(1), ReplicaId::new(2), ReplicaId::new(3)];
const PATIENCE: Duration = Duration::from_secs(60);
/// Opened before the snapshot, opened after it, and closed after it.
const EARLY: SessionId = SessionId::new(1);
const LATE: SessionId = SessionId::new(2);
const CLOSED: SessionId = SessionId::new(3);
/// A thousand years, so that the fixture's sessions are still open.
const SESSION_TTL: Duration = Duration::from_hours(1000 * 365 * 24);

/// A list of lines. Appending one returns the new length.
#[derive(Default)]
struct Lines(Vec<String>);

#[async_trait]
impl StateMachine for Lines {
    type Command = String;
    type Reply = usize;
    type Query = ();
    type Answer = Vec<String>;

    async fn apply(&mut self, batch: Batch<String>) -> Vec<usize> {
        let append = |line| {
            self.0.push(line);
            self.0.len()
        };
        batch.commands.into_iter().map(append).collect()
    }

    async fn query(&self, (): ()) -> Vec<String> {
        self.0.clone()
    }

    fn level(&self) -> u32 {
        1
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(Bytes::from(self.0.join("\n")))]).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.0 = String::from_utf8(pieces.concat()).unwrap().lines().map(String::from).collect();
        Ok(())
    }
}

/// Starts a node for each group and replica; each replica's groups share the log in `dir/ID`.
async fn start(dir: &Path) -> [Vec<Node<Lines>>; 2] {
    let networks = GROUPS.map(|_| MemoryNetwork::new());
    let mut groups = [Vec::new(), Vec::new()];
    for replica in REPLICAS {
        let [first, second] = GROUPS.map(|group| Format {
            cluster: ClusterId::new(7),
            group: GroupId::new(group),
            replica,
            membership: Membership::voters_only(REPLICAS).unwrap(),
        });
        let home = dir.join(replica.number().to_string());
        let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
        let mut wal = Wal::open_or_format(home, &first, options).unwrap();
        wal.add(&second).unwrap();
        let log = SharedLog::new(wal);
        for ((group, network), nodes) in GROUPS.into_iter().zip(&networks).zip(&mut groups) {
            let node = Node::builder()
                .storage(log.group(GroupId::new(group)))
                .transport(network.transport(replica))
                .start(Lines::default());
            nodes.push(node.await.unwrap());
        }
    }
    groups
}

async fn shutdown(groups: [Vec<Node<Lines>>; 2]) {
    futures::future::join_all(groups.into_iter().flatten().map(Node::shutdown)).await;
}

/// Retries an idempotent call until it succeeds.
async fn retry<T, E: std::fmt::Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn request(session: SessionId, number: u64) -> SessionRequest {
    let (request, acknowledged_below) = (RequestNumber::new(number), RequestNumber::default());
    SessionRequest { session, request, acknowledged_below }
}

async fn append(node: &Node<Lines>, name: SessionRequest, line: &str) -> usize {
    retry(async || node.client().execute_in_session(name, line.to_owned()).await).await.reply
}

/// Returns the lines of a group: enough of them to fill several segments.
fn lines(group: u64) -> Vec<String> {
    (0..84).map(|number| format!("group {group} line {number} {}", "x".repeat(1500))).collect()
}

/// Returns the observers that a group gains before and after its snapshot. They never run.
fn observers(group: u64) -> [ReplicaId; 2] {
    [10, 20].map(|number| ReplicaId::new(number + u16::try_from(group).unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixture, when run in a checkout of the release"]
async fn write_groups_fixture() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("groups");
    std::fs::create_dir(&dir).unwrap();
    let groups = start(&dir).await;
    for (half, session) in [EARLY, LATE].into_iter().enumerate() {
        for (group, nodes) in GROUPS.into_iter().zip(&groups) {
            let (client, lines) = (nodes[0].client(), lines(group));
            let lines = &lines[half * 42..][..42];
            if session == EARLY {
                retry(async || nodes[0].raise_level(1).await).await;
                client.open_session(CLOSED, SESSION_TTL).await.unwrap();
            }
            client.open_session(session, SESSION_TTL).await.unwrap();
            client.execute_in_session(request(session, 1), lines[0].clone()).await.unwrap();
            client.execute_all_in_session(request(session, 2), lines[1..3].to_vec()).await.unwrap();
            for line in &lines[3..] {
                client.execute(line.clone()).await.unwrap();
            }
            let leader = nodes.iter().find(|node| node.watch().borrow().is_leader).unwrap();
            let observer = Member::new(observers(group)[half]);
            leader.reconfigure(Change::AddObserver(observer)).await.unwrap();
            if session == LATE {
                client.close_session(CLOSED).await.unwrap();
            }
            for node in nodes {
                node.client().query(()).await.unwrap();
                if session == EARLY {
                    node.snapshot().await.unwrap();
                    node.trim(None).await.unwrap();
                }
            }
        }
    }
    shutdown(groups).await;
}

async fn assert_holds(node: &Node<Lines>, group: u64, lines: &[String]) {
    assert!(retry(async || node.client().query(()).await).await == lines, "group {group}");
    assert_eq!(node.client().level().machine, 1);
    let membership = retry(async || {
        let membership = node.membership();
        if membership.epoch().number() == 3 { Ok(membership) } else { Err(membership.epoch()) }
    });
    let membership = membership.await;
    let ids = |members: &[Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    assert_eq!(ids(membership.voters()), REPLICAS);
    assert_eq!(ids(membership.observers()), observers(group));
}

/// Repeats the fixture's requests. A snapshot records that a request was applied, but not its
/// reply; replaying the log restores both.
async fn assert_deduplicates(node: &Node<Lines>, lines: &[String]) {
    let client = node.client();
    for number in [1, 2] {
        retry(async || {
            match client.execute_in_session(request(EARLY, number), lines[0].clone()).await {
                Err(ClientError::ReplyNotKept { .. }) => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
    assert_eq!(append(node, request(LATE, 1), &lines[42]).await, 43);
    let pair = retry(async || {
        client.execute_all_in_session(request(LATE, 2), lines[43..45].to_vec()).await
    });
    assert_eq!(pair.await.reply, [44, 45]);
    retry(async || match client.execute_in_session(request(CLOSED, 1), "late".to_owned()).await {
        Err(ClientError::Rejected(Rejection::SessionUnknown)) => Ok(()),
        other => Err(other),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_shared_logs_keep_state_sessions_and_membership_and_accept_writes() {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures/groups.tar.gz");
    let scratch = testkit::unpack(archive);

    let mut expected = GROUPS.map(lines);
    // The second start reads the released records followed by this build's.
    for number in [3, 4] {
        let groups = start(&scratch.path().join("groups")).await;
        for ((group, nodes), lines) in GROUPS.into_iter().zip(&groups).zip(&mut expected) {
            for node in nodes {
                assert!(node.status().replica.trimmed > Slot::ZERO, "the snapshot is needed");
                assert_holds(node, group, lines).await;
                assert_deduplicates(node, lines).await;
            }
            lines.push(format!("request {number}"));
            let reply = append(&nodes[1], request(EARLY, number), &lines[lines.len() - 1]).await;
            assert_eq!(reply, lines.len());
            for node in nodes {
                assert_holds(node, group, lines).await;
            }
        }
        shutdown(groups).await;
    }
}
