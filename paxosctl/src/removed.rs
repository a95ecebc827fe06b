//! Says what may be done with the directory of a member that has just been removed.

use std::path::Path;
use std::time::Duration;

use paxos::operations::admin::{Answer, MemberReport, Request};
use paxos::types::cluster::ReplicaId;

use crate::ask::{self, RequestError};

/// Returns the members of group 0.
pub(crate) fn members(socket: &Path, timeout: Duration) -> Result<Vec<MemberReport>, RequestError> {
    let Answer::Members(report) = ask::one(socket, Request::Members, timeout)? else {
        return Err(ask::unexpected(socket));
    };
    Ok(report.voters.iter().chain(&report.observers).cloned().collect())
}

/// Describes the removal of `id`, whose data no group needs. `members` are those from before and
/// after the removal.
pub(crate) fn describe(id: ReplicaId, members: &[MemberReport]) -> String {
    let removed = members.iter().find(|member| member.id == id);
    let Some(address) = removed.and_then(|member| member.addresses.first()) else {
        return format!("{id} was removed: it stops automatically");
    };

    let is_same = |other: &String| other.eq_ignore_ascii_case(address);
    match members.iter().find(|other| other.id != id && other.addresses.iter().any(is_same)) {
        Some(other) => format!(
            "{id} was removed, but keep the directory at {address}: {} has that address too",
            other.id
        ),
        None => format!(
            "{id} was removed: it stops automatically, and you can delete its directory once no \
             node runs on it at {address}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn directory_is_kept_if_the_machine_has_joined_again() {
        let members = [(3, "c:1"), (4, "d:1"), (5, "c:1")].map(|(id, address)| {
            let member = json!({ "id": id, "addresses": [address], "keys": [] });
            serde_json::from_value(member).expect("a member")
        });

        assert!(describe(ReplicaId::new(3), &members).contains("keep the directory at c:1"));
        assert!(describe(ReplicaId::new(4), &members).contains("you can delete"));
    }
}
