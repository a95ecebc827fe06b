//! The calls of consumer groups, against running brokers.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use paxos::operations::admin::{Answer, Request as AdminRequest};
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::StoredBackup;
use testkit::eventually;
use tokio::time::timeout;
use topics::coordinator::limits::*;
use topics::kafka::*;

use crate::batch::Batch;
use crate::client::Client;
use crate::cluster::{Cluster, delete_request, metadata_request};

const GROUP: &str = "readers";
const TOPIC: &str = "events";
const RETRIABLE: [ErrorCode; 2] =
    [ErrorCode::NOT_COORDINATOR, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS];

/// Sends requests to the coordinator that one broker names, and retries as a client does.
#[derive(Clone, Copy)]
struct Router<'a> {
    cluster: &'a Cluster,
    bootstrap: usize,
}

fn join_request(member_id: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 600_000,
        member_id: member_id.into(),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupProtocol { name: "range".into(), metadata: "topics".into() }],
        ..Default::default()
    }
}

fn in_topic<P>(partitions: Vec<P>) -> Vec<ByTopic<P>> {
    vec![ByTopic { name: TOPIC.into(), partitions }]
}

fn commit_request(member: &JoinGroupResponse, offset: i64) -> OffsetCommitRequest {
    OffsetCommitRequest {
        group_id: GROUP.into(),
        generation_id: member.generation_id,
        member_id: member.member_id.clone(),
        topics: in_topic(vec![OffsetCommitPartition { offset, ..Default::default() }]),
        ..Default::default()
    }
}

fn fetch_request() -> OffsetFetchRequest {
    OffsetFetchRequest {
        group_id: GROUP.into(),
        topics: Some(in_topic(vec![0])),
        ..Default::default()
    }
}

impl Router<'_> {
    async fn coordinator(self) -> usize {
        eventually("a coordinator", async || {
            let found = self.cluster.call(self.bootstrap, &FindCoordinatorRequest::default()).await;
            (found.error_code == ErrorCode::NONE).then(|| self.cluster.index_of(found.port))
        })
        .await
    }

    async fn call<C: Call>(self, request: &C, code: fn(&C::Response) -> ErrorCode) -> C::Response {
        eventually("the coordinator's answer", async || {
            let address = self.cluster.address(self.coordinator().await);
            let mut client = Client::connect(address).await.ok()?;
            // A paused broker accepts connections too.
            timeout(Duration::from_secs(1), client.call(&ApiVersionsRequest {}))
                .await
                .ok()?
                .ok()?;
            client.call(request).await.ok().filter(|response| !RETRIABLE.contains(&code(response)))
        })
        .await
    }

    async fn try_join(self, request: &JoinGroupRequest) -> JoinGroupResponse {
        self.call(request, |response| response.error_code).await
    }

    /// Obtains an id and joins with it. A new coordinator does not know the id.
    async fn join_new(self, request: JoinGroupRequest) -> JoinGroupResponse {
        eventually("a generation", async || {
            let JoinGroupResponse { error_code, member_id, .. } = self.try_join(&request).await;
            assert_eq!(error_code, ErrorCode::MEMBER_ID_REQUIRED);
            let joined = self.try_join(&JoinGroupRequest { member_id, ..request.clone() }).await;
            (joined.error_code != ErrorCode::UNKNOWN_MEMBER_ID).then_some(joined)
        })
        .await
    }

    async fn form_group(self) -> JoinGroupResponse {
        let member = self.join_new(join_request("")).await;
        self.sync(&member).await;
        member
    }

    /// Checks a member's assignment. The leader assigns each member its own id.
    async fn sync(self, member: &JoinGroupResponse) {
        let assignments = member.members.iter().map(|member| SyncGroupAssignment {
            member_id: member.member_id.clone(),
            assignment: member.member_id.clone().into(),
        });
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        };

        let response = self.call(&request, |response| response.error_code).await;
        assert_eq!(response.error_code, ErrorCode::NONE, "{member:?}");
        assert_eq!(response.assignment, member.member_id);
    }

    async fn heartbeat(self, member: &JoinGroupResponse) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            ..Default::default()
        };
        self.call(&request, |response| response.error_code).await.error_code
    }

    async fn commit(self, member: &JoinGroupResponse, offset: i64) -> ErrorCode {
        self.commit_all(&commit_request(member, offset)).await[0]
    }

    async fn commit_all(self, request: &OffsetCommitRequest) -> Vec<ErrorCode> {
        let response =
            self.call(request, |response| response.topics[0].partitions[0].error_code).await;
        response.topics[0].partitions.iter().map(|result| result.error_code).collect()
    }

    async fn committed(self) -> i64 {
        let response = self.call(&fetch_request(), |response| response.error_code).await;
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.topics[0].partitions[0].offset
    }

    async fn describe(self) -> DescribedGroup {
        let request = DescribeGroupsRequest { groups: vec![GROUP.into(); 2], ..Default::default() };
        let mut response = self.call(&request, |response| response.groups[0].error_code).await;
        assert_eq!(response.groups.len(), 1);
        response.groups.remove(0)
    }

    async fn await_state(self, state: &str) -> DescribedGroup {
        eventually(state, async || Some(self.describe().await).filter(|group| group.state == state))
            .await
    }

    async fn leave(self, member_id: &str, instance_id: Option<&str>) -> ErrorCode {
        let member = LeavingMember {
            member_id: member_id.into(),
            group_instance_id: instance_id.map(Into::into),
        };
        let request = LeaveGroupRequest {
            group_id: GROUP.into(),
            members: vec![member],
            ..Default::default()
        };
        self.call(&request, |response| response.error_code).await.members[0].error_code
    }

    async fn delete_offset(self) -> ErrorCode {
        let request = OffsetDeleteRequest { group_id: GROUP.into(), topics: in_topic(vec![0]) };
        let response = self.call(&request, |response| response.error_code).await;
        response.topics.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }

    /// Starts or restarts the only member, "instance", which assigns itself partition 0.
    async fn start_static(self) -> JoinGroupResponse {
        let mut request =
            JoinGroupRequest { group_instance_id: Some("instance".into()), ..join_request("") };
        request.protocols[0].metadata = "\0\0\0\0\0\x01\0\x06events".into();
        let member = self.try_join(&request).await;

        let assignment = "\0\0\0\0\0\x01\0\x06events\0\0\0\x01\0\0\0\0".into();
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            assignments: vec![SyncGroupAssignment {
                member_id: member.member_id.clone(),
                assignment,
            }],
            ..Default::default()
        };
        assert_eq!(
            self.call(&request, |response| response.error_code).await.error_code,
            ErrorCode::NONE
        );
        member
    }

    async fn delete(self) -> ErrorCode {
        let request = DeleteGroupsRequest { groups: vec![GROUP.into()] };
        self.call(&request, |response| response.results[0].error_code).await.results[0].error_code
    }
}

/// Writes 100 records through the only broker, and returns the offset after them.
async fn produce(cluster: &Cluster) -> i64 {
    let records = (0..100).fold(Batch::new(), |batch, _| batch.record(-1, "value")).build();
    let topics = in_topic(vec![ProducePartition { index: 0, records }]);
    let request = ProduceRequest { topics, ..Default::default() };
    eventually("an acknowledgement", async || {
        let result = cluster.call(0, &request).await.topics.remove(0).partitions.remove(0);
        (result.error_code == ErrorCode::NONE).then_some(result.base_offset + 100)
    })
    .await
}

async fn leader_epoch(cluster: &Cluster) -> i32 {
    cluster.leader(TOPIC, 0).await;
    cluster.call(0, &metadata_request(TOPIC)).await.topics[0].partitions[0].leader_epoch
}

/// Checks that an epoch has ended, and returns where its consumers go on. The topic has records.
async fn end_of_epoch(cluster: &Cluster, old: i32) -> i64 {
    let current = leader_epoch(cluster).await;
    let fetch = async |current_leader_epoch| {
        let topics = in_topic(vec![FetchPartition { current_leader_epoch, ..Default::default() }]);
        let mut response = cluster.call(0, &FetchRequest { topics, ..Default::default() }).await;
        response.topics[0].partitions.remove(0)
    };
    assert_eq!(fetch(old).await.error_code, ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(fetch(current).await.records.slice(12..).get_i32(), current);

    let topics = in_topic(vec![EpochPartition { leader_epoch: old, ..Default::default() }]);
    let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
    cluster.call(0, &request).await.topics[0].partitions[0].end_offset
}

#[tokio::test]
async fn a_new_coordinator_keeps_members_and_finishes_their_rebalance() {
    let mut cluster = Cluster::start(3).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    let first = router.form_group().await;
    assert_eq!(router.commit(&first, 10).await, ErrorCode::NONE);

    // A paused coordinator finds a request waiting when it resumes.
    let paused = router.coordinator().await;
    let mut client = cluster.client(paused).await;
    cluster.brokers[paused].signal("STOP");
    let router = Router { cluster: &cluster, bootstrap: (paused + 1) % 3 };
    assert_eq!(router.heartbeat(&first).await, ErrorCode::NONE);
    assert_eq!(router.committed().await, 10);
    assert_eq!(router.commit(&first, 20).await, ErrorCode::NONE);

    client.send(&fetch_request()).await.unwrap();
    cluster.brokers[paused].signal("CONT");
    let response = client.receive::<OffsetFetchRequest>().await.unwrap();
    let result = &response.topics[0].partitions[0];
    assert!(result.offset == 20 || RETRIABLE.contains(&result.error_code), "{result:?}");

    // The coordinator dies while a second member waits for the first.
    let router = Router { cluster: &cluster, bootstrap: 0 };
    let group = tokio::select! {
        joined = router.join_new(join_request("")) => panic!("it did not wait: {joined:?}"),
        group = router.await_state("PreparingRebalance") => group,
    };
    let killed = router.coordinator().await;
    cluster.brokers.kill(killed);

    let router = Router { cluster: &cluster, bootstrap: (killed + 1) % 3 };
    assert_eq!(router.heartbeat(&first).await, ErrorCode::REBALANCE_IN_PROGRESS);
    let rejoin = async |member: &DescribedMember| {
        let joined = router.try_join(&join_request(&member.member_id)).await;
        assert_eq!(joined.generation_id, first.generation_id + 1, "{joined:?}");
        router.sync(&joined).await;
    };
    tokio::join!(rejoin(&group.members[0]), rejoin(&group.members[1]));
    assert_eq!(router.commit(&first, 5).await, ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(router.committed().await, 20);
}

#[tokio::test]
async fn a_group_is_described_listed_left_and_deleted() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    assert_eq!(router.describe().await.state, "Dead");
    assert_eq!(router.delete().await, ErrorCode::GROUP_ID_NOT_FOUND);

    let member = router.form_group().await;
    assert_eq!(router.commit(&member, 7).await, ErrorCode::NONE);
    let group = router.describe().await;
    assert_eq!([group.state, group.protocol_name], ["Stable", "range"]);
    assert_eq!(group.members[0].client_host, "/127.0.0.1");
    let listed = router.call(&ListGroupsRequest::default(), |response| response.error_code).await;
    assert_eq!(
        listed.groups,
        [ListedGroup {
            group_id: GROUP.into(),
            protocol_type: "consumer".into(),
            state: "Stable".into()
        }]
    );
    assert_eq!(router.delete().await, ErrorCode::NON_EMPTY_GROUP);

    router.leave(&member.member_id, None).await;
    assert_eq!(router.heartbeat(&member).await, ErrorCode::UNKNOWN_MEMBER_ID);
    let rejoined = router.try_join(&join_request(&member.member_id)).await;
    assert_eq!(rejoined.error_code, ErrorCode::UNKNOWN_MEMBER_ID);

    assert_eq!(router.committed().await, 7);
    router.delete().await;
    assert_eq!(router.committed().await, -1);
}

#[tokio::test]
async fn an_abandoned_group_disappears_with_its_offsets() {
    let cluster = Cluster::start_with(1, &["--offsets-retention", "1s"]).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    assert_eq!(router.commit(&JoinGroupResponse::default(), 7).await, ErrorCode::NONE);

    let silent = router.join_new(JoinGroupRequest { session_timeout_ms: 1000, ..join_request("") });
    assert_eq!(silent.await.error_code, ErrorCode::NONE);
    router.await_state("Dead").await;
    assert_eq!(router.committed().await, -1);
}

#[tokio::test]
async fn invalid_joins_and_commits_are_refused() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 2, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };

    let long_name = "n".repeat(NAME_BYTES_MAX + 1);
    let valid = || join_request("");
    let offering = |count, bytes| {
        let protocol =
            JoinGroupProtocol { name: "range".into(), metadata: Bytes::from(vec![0; bytes]) };
        JoinGroupRequest { protocols: vec![protocol; count], ..valid() }
    };
    for (request, error_code) in [
        (JoinGroupRequest { group_id: String::new(), ..valid() }, ErrorCode::INVALID_GROUP_ID),
        (JoinGroupRequest { group_id: long_name.clone(), ..valid() }, ErrorCode::INVALID_GROUP_ID),
        (JoinGroupRequest { protocol_type: long_name, ..valid() }, ErrorCode::INVALID_REQUEST),
        (JoinGroupRequest { session_timeout_ms: 9, ..valid() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (offering(0, 0), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (offering(PROTOCOLS_MAX + 1, 0), ErrorCode::INVALID_REQUEST),
        (offering(1, MEMBER_METADATA_BYTES_MAX + 1), ErrorCode::MESSAGE_TOO_LARGE),
    ] {
        assert_eq!(router.try_join(&request).await.error_code, error_code);
    }

    let limit = OFFSET_METADATA_BYTES_MAX;
    let entry = |index, bytes| OffsetCommitPartition {
        index,
        metadata: Some("m".repeat(bytes)),
        ..Default::default()
    };
    let mut request = commit_request(&JoinGroupResponse::default(), 0);
    request.topics = in_topic(vec![entry(0, limit); 600]);
    assert_eq!(router.commit_all(&request).await[0], ErrorCode::INVALID_COMMIT_OFFSET_SIZE);

    request.topics = in_topic(vec![entry(0, limit + 1), entry(1, limit), entry(2, 0)]);
    assert_eq!(
        router.commit_all(&request).await,
        [
            ErrorCode::OFFSET_METADATA_TOO_LARGE,
            ErrorCode::NONE,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        ]
    );
    let all = OffsetFetchRequest { topics: None, ..fetch_request() };
    let stored = OffsetFetchResult {
        index: 1,
        offset: 0,
        metadata: "m".repeat(limit),
        ..Default::default()
    };
    assert_eq!(
        router.call(&all, |response| response.error_code).await.topics,
        in_topic(vec![stored])
    );
}

#[tokio::test]
async fn a_recreated_topic_has_no_offsets() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    assert_eq!(router.commit(&JoinGroupResponse::default(), 7).await, ErrorCode::NONE);

    let delete = delete_request(TOPIC);
    eventually("the deletion", async || {
        let error_code = cluster.call(0, &delete).await.topics[0].error_code;
        (error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).then_some(())
    })
    .await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    assert_eq!(router.committed().await, -1);
}

#[tokio::test]
async fn a_running_consumer_reads_a_recreated_topic_from_its_start() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    let member = router.start_static().await;
    let old_epoch = leader_epoch(&cluster).await;

    for leader_epoch in [-1, old_epoch] {
        let mut request = commit_request(&member, 5);
        request.topics[0].partitions[0].leader_epoch = leader_epoch;
        router.commit_all(&request).await;
        let response = router.call(&fetch_request(), |response| response.error_code).await;
        assert_eq!(response.topics[0].partitions[0].leader_epoch, leader_epoch);
    }

    cluster.call(0, &delete_request(TOPIC)).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    for caller in [&member, &JoinGroupResponse::default()] {
        assert_eq!(router.commit(caller, 7).await, ErrorCode::UNKNOWN_MEMBER_ID);
    }
    assert_eq!(router.committed().await, 0);

    produce(&cluster).await;
    assert_eq!(end_of_epoch(&cluster, old_epoch).await, 0);
}

#[tokio::test]
async fn a_static_member_rebalances_for_added_partitions_and_is_removed_by_name() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    assert_eq!(router.delete_offset().await, ErrorCode::GROUP_ID_NOT_FOUND);
    router.start_static().await;
    let member = router.start_static().await;
    assert_eq!(member.generation_id, 1);

    let topics = vec![CreatePartitionsTopic { name: TOPIC.into(), count: 2, assignments: None }];
    cluster.call(0, &CreatePartitionsRequest { topics, ..Default::default() }).await;
    assert_eq!(router.commit(&member, 7).await, ErrorCode::NONE);
    assert_eq!(router.heartbeat(&member).await, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(router.start_static().await.generation_id, 2);
    assert_eq!(router.start_static().await.generation_id, 3, "partition 1 was left out");

    assert_eq!(router.delete_offset().await, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
    assert_eq!(router.leave("", Some("other")).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(
        router.leave(&member.member_id, Some("instance")).await,
        ErrorCode::FENCED_INSTANCE_ID
    );
    assert_eq!(router.leave("", Some("instance")).await, ErrorCode::NONE);

    assert_eq!(router.committed().await, 7);
    assert_eq!(router.delete_offset().await, ErrorCode::NONE);
    assert_eq!(router.committed().await, -1);
}

#[tokio::test]
async fn no_record_written_after_a_restore_is_skipped() {
    let mut cluster = Cluster::start(1).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let router = Router { cluster: &cluster, bootstrap: 0 };
    let member = router.form_group().await;

    // Only an offset above the floor has to be lowered.
    let count = produce(&cluster).await;
    assert_eq!(router.commit(&member, 1 << 62).await, ErrorCode::NONE);
    let old_epoch = leader_epoch(&cluster).await;
    let backups = tempfile::tempdir().unwrap();
    let url = backups.path().to_str().unwrap();
    let answer = cluster.admin(0, &AdminRequest::Backup { url: Some(url.into()) });
    assert!(matches!(answer, Answer::BackedUp(_)), "{answer:?}");

    cluster.brokers.kill(0);
    let dir = cluster.brokers.dir(0);
    std::fs::remove_dir_all(&dir).unwrap();
    let backup = StoredBackup::find(url, &paxos::Settings::default().backup).await.unwrap();
    paxos::service::restore_stored(&backup, &dir, &cluster.peer_address(0), &Progress::default())
        .await
        .unwrap();
    cluster.restart(0);

    let router = Router { cluster: &cluster, bootstrap: 0 };
    let (new_end_offset, first_answer) = tokio::join!(produce(&cluster), router.committed());
    let floor = new_end_offset - count;
    assert!(floor > 1 << 37, "{floor}");
    assert_eq!([first_answer, router.committed().await], [floor; 2]);
    assert_eq!(router.commit(&member, floor + 60).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(end_of_epoch(&cluster, old_epoch).await, floor);

    // A member of a group that the backup lacks commits with its generation, and then without.
    for caller in [&member, &JoinGroupResponse::default()] {
        let request =
            OffsetCommitRequest { group_id: "lost".into(), ..commit_request(caller, 160) };
        assert_eq!(router.commit_all(&request).await, [ErrorCode::UNKNOWN_MEMBER_ID]);
    }

    let member = router.form_group().await;
    assert_eq!(router.commit(&member, new_end_offset).await, ErrorCode::NONE);
    cluster.restart(0);
    let router = Router { cluster: &cluster, bootstrap: 0 };
    assert_eq!(router.committed().await, new_end_offset);
    assert_eq!(router.heartbeat(&member).await, ErrorCode::NONE);
}
