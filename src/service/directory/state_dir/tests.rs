#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ids::ClusterId;

use super::*;
use crate::service::error::ServiceError;
use crate::service::tests::simulate;

#[test]
fn directory_that_is_deleted_before_its_mark_is_written_names_the_remedy() {
    simulate(async {
        let cluster = ClusterId::new(7);
        let owner = NodeIdentity { cluster, group: GroupId::default(), replica: ReplicaId::new(1) };
        let inner = Inner { path: "/deleted".into(), owner: Some(owner), ..Inner::default() };
        let dir = StateDir(Arc::new(inner));

        let mark = dir.incomplete_mark(None);
        (mark.write)(Some(Slot::ZERO)).await.unwrap_err();

        let failure = dir.status().failure.clone().unwrap();
        let error = ServiceError::Stopped(failure).to_string();
        assert!(error.contains("/deleted") && error.contains("it is rebuilt"), "{error}");
    });
}
