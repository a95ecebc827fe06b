//! Restarts from each state in which a crash can leave a founding or joining node's directory.

use core::time::Duration;

use paxos_core::ids::GroupId;
use paxos_core::port::Format;
use paxos_env::fs;
use paxos_transport_quic::{ClusterCredentials, ControlEndpoint, Identity};

use super::{Site, Words, count, eventually, has_voters, ready, say, simulate};
use crate::service::control::{exchange, network};
use crate::service::directory::{Directory, Record};
use crate::service::open;
use crate::service::protocol::description::{Description, NodeState};
use crate::service::protocol::message::{Request, Response};
use crate::service::protocol::profile::{Names, Profile};

/// The last step that a node completed before it crashed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Reached {
    /// The cluster knows its key.
    Announced,
    PartOfLog,
    Log,
    Record,
    Renamed,
}

const STEPS: [Reached; 5] =
    [Reached::Announced, Reached::PartOfLog, Reached::Log, Reached::Record, Reached::Renamed];

/// Answers as the empty node 2 would, and never creates its replica. Releases before 0.1.8 send no
/// `paths`.
pub(super) fn announce(
    site: &Site,
    key: &Identity,
    paths: Option<Box<[String]>>,
) -> (ControlEndpoint, tokio::task::JoinHandle<()>) {
    let credentials = ClusterCredentials::from_secret(site.secret.expose(), key).unwrap();
    let options = network::options(&site.settings(2));
    let (endpoint, mut listener) =
        ControlEndpoint::bind_with(&site.addresses[2], &[], key, credentials, options).unwrap();
    let mut founders = site.addresses[..3].to_vec();
    founders.sort();

    let node_state = NodeState::Empty { founders, has_waited: true, contact: None };
    let own = Description {
        process: 0,
        key: key.pin(),
        codec: "cbor".into(),
        is_host: false,
        node_state,
        profile: Some(Profile { names: Names::of(&site.settings(2)), paths, ..Profile::default() }),
    };

    let answering = tokio::spawn(async move {
        while let Some(mut stream) = listener.accept().await {
            if exchange::read::<Request>(&mut *stream.link).await.is_ok() {
                let response = Response::Description(Box::new(own.clone()));
                drop(exchange::write(&mut *stream.link, &response).await);
            }
        }
    });
    (endpoint, answering)
}

/// Leaves node 2's directory as a crash after `reached` would.
fn crash(site: &Site, directory: Directory, format: &Format, reached: Reached) {
    if reached == Reached::Announced {
        return;
    }

    let record = Record { codec: Some("cbor".into()), ..Record::default() };
    directory.create_replica(format, &record, site.settings(2).wal, |_| Ok(())).unwrap();
    drop(directory);

    let pending = site.dir(2).join("pending");
    if reached < Reached::Renamed {
        fs::rename(site.dir(2).join("replica"), &pending).unwrap();
    }
    if reached < Reached::Record {
        fs::rename(pending.join("node.json"), pending.join("node.tmp")).unwrap();
    }

    if reached < Reached::Log {
        fs::remove_file(pending.join("data/META")).unwrap();
    }
}

/// Crashes node 2 while it founds a cluster or, if `joins`, while it replaces its wiped self.
async fn resumes_after(reached: Reached, joins: bool) {
    let site = Site::new().await;
    let others = if joins {
        let [first, second, third] = site.founded().await;
        site.wipe(2, &third).await;
        [first, second]
    } else {
        [site.open(0).await, site.open(1).await]
    };
    let directory = Directory::lock(&site.dir(2)).unwrap();
    let key = directory.pending_key().unwrap();
    let (endpoint, answering) = announce(&site, &key, Some(Box::default()));
    let added = async || {
        let leader = usize::from(others[0].leader()?.number()) - 1;
        if joins {
            let request = Request::Join {
                address: site.addresses[2].clone(),
                key: key.pin(),
                as_observer: false,
            };
            let limit = Duration::from_secs(10);
            drop(exchange::call(&endpoint, &site.addresses[leader], &request, limit).await);
        }

        let view = exchange::describe(&endpoint, &site.addresses[leader], None).await.ok()?;
        let view = view.view()?.clone();
        let replica = view.membership.members().find(|member| member.keys == [key.pin()])?.id;
        let group = GroupId::default();
        Some(Format { cluster: view.cluster, group, replica, membership: view.membership })
    };
    let format = eventually("a membership with the key", added).await;
    answering.abort();
    endpoint.close();
    crash(&site, directory, &format, reached);

    let said = say(&others[0], "second").await;
    let restarted = site.open_ready(2).await;
    assert_eq!(restarted.id(), Some(format.replica), "{reached:?}");
    assert_eq!(count(&restarted, "second").await, said);
    has_voters(&restarted, &[1, 2, if joins { 4 } else { 3 }]).await;
}

#[test]
fn founder_resumes_after_a_crash_at_each_step() {
    simulate(async {
        for reached in STEPS.into_iter().step_by(testkit::few_or_all(4, 1)) {
            resumes_after(reached, false).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn joining_node_resumes_after_a_crash_at_each_step() {
    simulate(async {
        for reached in STEPS {
            resumes_after(reached, true).await;
        }
    });
}

/// **J4** A key and its replica are created by one atomic rename, before the replica runs. A
/// directory that has only part of a replica is refused.
#[tokio::test]
#[ignore = "slow"]
async fn j4_directory_that_lost_a_part_is_never_taken_for_empty() {
    let site = Site::new().await;
    let nodes = site.founded().await;
    let id = nodes[2].id();
    let error = open(site.settings(2), Words::default()).await.unwrap_err().to_string();
    assert!(error.contains("another node is running in it"), "{error}");
    nodes[2].shutdown().await.unwrap();
    for part in ["data", "key.pem", "node.json"] {
        let path = site.dir(2).join("replica").join(part);
        let aside = site.dir(4);
        fs::rename(&path, &aside).unwrap();
        let error = open(site.settings(2), Words::default()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("cannot read replica/{part}")), "{error}");
        fs::rename(aside, path).unwrap();
    }
    let mut foreign = site.settings(3);
    foreign.dir = Some(site.dir(2).join("replica"));
    let error = open(foreign, Words::default()).await.unwrap_err().to_string();
    assert!(error.contains("that `paxos::open` did not create"), "{error}");

    // As after Kubernetes has applied `fsGroup` to the volume.
    let group_writable = fs::Permissions::from_mode(0o660);
    fs::set_permissions(site.dir(2).join("replica/key.pem"), group_writable).unwrap();
    // Dropping the handle is a crash, after which the directory and the port become free.
    drop(site.open(2).await);
    let restarted = site.open(2).await;
    ready(&restarted).await;
    assert_eq!(restarted.id(), id);
}

#[test]
fn damaged_key_of_an_empty_node_is_refused_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::lock(dir.path()).unwrap();
    directory.pending_key().unwrap();
    fs::write(dir.path().join("pending/key.pem"), "damaged").unwrap();

    let error = directory.pending_key().map(drop).unwrap_err().to_string();
    assert!(error.contains("move the directory away"), "{error}");
}
