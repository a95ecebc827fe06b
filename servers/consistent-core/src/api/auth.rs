//! The `Auth` service of a server that has authentication disabled, and no users or roles.

use etcd_api::messages::ResponseHeader;
use prost::Message;
use tonic::Status;

use crate::member::Member;

#[derive(Clone, Copy, Message, PartialEq)]
pub(super) struct AuthStatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    enabled: bool,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

pub(super) async fn status(member: Member, (): ()) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: Some(member.header_now()), enabled: false, auth_revision: 1 })
}

/// Returns the error of an `Auth` method that always fails.
pub(super) fn refusal(path: &str) -> Option<Status> {
    Some(match path.strip_prefix("/etcdserverpb.Auth/")? {
        // On this error, a client that has a password continues without a token.
        "Authenticate" => Status::failed_precondition("etcdserver: authentication is not enabled"),
        "UserGet" | "UserDelete" | "UserChangePassword" | "UserGrantRole" | "UserRevokeRole" => {
            Status::failed_precondition("etcdserver: user name not found")
        }
        "RoleGet" | "RoleDelete" | "RoleGrantPermission" | "RoleRevokePermission" => {
            Status::failed_precondition("etcdserver: role name not found")
        }
        "AuthEnable" | "UserAdd" | "RoleAdd" => Status::unimplemented(
            "users and roles are not supported: control access with client certificates",
        ),
        _ => return None,
    })
}
