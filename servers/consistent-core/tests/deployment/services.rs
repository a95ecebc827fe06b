//! The Cluster, Lease and Maintenance services, with members that are down or have restarted.

use serde_json::{Value, json};
use testkit::{Process, wait_for};

use crate::plain::Plain;
use crate::process::until;

/// Adds and starts member 1 as a learner, and returns its id too.
fn start_learner(cluster: &Plain) -> (Process, Value) {
    let request = json!({ "peerURLs": [cluster.peer_url(1)], "isLearner": true });
    until("the learner is added", || {
        cluster
            .try_call(0, "cluster/member/add", &request)
            .or_else(|error| cluster.entry(1).ok_or(error))
    });

    let learner = cluster.start(1, "");
    let entry = wait_for("its name", || cluster.entry(1).filter(|entry| entry["name"] == "m1"));
    (learner, entry["ID"].clone())
}

#[test]
fn dead_learner_stays_a_learner_and_only_a_linearizable_list_needs_a_quorum() {
    let cluster = Plain::new();
    let _first = cluster.start(0, "--max-learners=1");
    let (mut learner, id) = start_learner(&cluster);

    let second = json!({ "peerURLs": [cluster.peer_url(2)], "isLearner": true });
    let only_voter = json!({ "ID": cluster.entry(0).unwrap()["ID"] });
    cluster.expect_error("cluster/member/add", &second, "too many learner");
    cluster.expect_error("cluster/member/remove", &only_voter, "not enough started");
    cluster.expect_error(
        "maintenance/transfer-leadership",
        &json!({ "targetID": id }),
        "bad leader",
    );

    learner.kill();
    cluster.expect_error("cluster/member/promote", &json!({ "ID": id }), "in sync with leader");
    assert_eq!(cluster.entry(1).unwrap()["isLearner"], true);

    learner = cluster.start(1, "");
    wait_for("the promotion", || {
        let _promoted = cluster.try_call(0, "cluster/member/promote", &json!({ "ID": id }));
        cluster.entry(1).filter(|entry| entry["isLearner"].is_null())
    });
    cluster.call(0, "lease/grant", &json!({ "TTL": 1000 }));

    learner.kill();
    cluster.expect_error("cluster/member/list", &json!({ "linearizable": true }), " 503 ");
    assert!(cluster.entry(1).is_some());
    assert!(cluster.call(0, "lease/leases", &json!({}))["leases"].is_array());
}

#[test]
fn member_that_restarts_at_an_updated_url_reports_the_leaders_time_to_live() {
    let cluster = Plain::new();
    let _first = cluster.start(0, "");
    let lease = json!({ "ID": cluster.call(0, "lease/grant", &json!({ "TTL": 1000 }))["ID"] });
    let ttl = |index| -> u64 {
        cluster.call(index, "lease/timetolive", &lease)["TTL"].as_str().unwrap().parse().unwrap()
    };
    let (mut learner, id) = start_learner(&cluster);

    let update = |index| json!({ "ID": id, "peerURLs": [cluster.peer_url(index)] });
    cluster.expect_error("cluster/member/update", &update(0), "already exists");
    cluster.call(0, "cluster/member/update", &update(2));
    assert_eq!(cluster.entry(2).unwrap()["ID"], id);

    wait_for("the lease to age", || (ttl(0) < 997).then_some(()));
    learner.kill();
    let _moved =
        cluster.start(1, &format!("--initial-advertise-peer-urls={}", cluster.peer_url(2)));
    wait_for("the leader's timer", || (ttl(0) >= ttl(1)).then_some(()));
}

#[test]
fn hash_depends_only_on_the_revision_and_a_corrupt_alarm_stops_writes() {
    let cluster = Plain::new();
    let _member = cluster.start(0, "--election-timeout=1500");
    let put = json!({ "key": "YQ==" });
    cluster.call(0, "kv/put", &put);
    let before = cluster.call(0, "maintenance/hashkv", &json!({}));
    assert_eq!(before["compact_revision"], "-1");

    assert_eq!(cluster.call(0, "lease/grant", &json!({ "TTL": 1 }))["TTL"], "3");
    let latest = json!({ "revision": cluster.call(0, "kv/put", &put)["header"]["revision"] });
    let earlier = json!({ "revision": before["hash_revision"] });
    assert_eq!(cluster.call(0, "maintenance/hashkv", &earlier)["hash"], before["hash"]);
    assert_ne!(cluster.call(0, "maintenance/hashkv", &latest)["hash"], before["hash"]);
    cluster.expect_error("maintenance/hashkv", &json!({ "revision": 1000 }), "future revision");

    let alarm = |action| json!({ "action": action, "memberID": 7, "alarm": "CORRUPT" });
    cluster.call(0, "maintenance/alarm", &alarm("ACTIVATE"));
    cluster.expect_error("kv/put", &put, "corrupt cluster");
    assert_eq!(cluster.call(0, "maintenance/alarm", &json!({}))["alarms"][0]["alarm"], "CORRUPT");
    cluster.call(0, "maintenance/alarm", &alarm("DEACTIVATE"));
    cluster.call(0, "kv/put", &put);
}
