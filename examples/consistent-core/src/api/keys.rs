//! The `KV` service: reads, writes, deletes, transactions and compaction.

use etcd_api::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, Request, RequestOp, Response, TxnRequest,
    TxnResponse,
};
use prost::Message;
use tonic::Status;

use crate::api::{convert, fault};
use crate::machine::{Answer, Query};
use crate::member::{Freshness, Member};
use crate::store::entry::{LeaseId, Revision};
use crate::store::txn::{Op, Txn, TxnResult};
use crate::store::{Command, Refusal, Reply};
use crate::upkeep;

/// Returns the error for a reply whose type does not match the request.
pub(crate) fn unexpected_reply() -> Status {
    Status::internal("the reply type does not match the request")
}

/// Checks a write's size against `--max-request-bytes`. Without that flag the log's limit applies.
fn check_size(member: &Member, bytes: usize) -> Result<(), Status> {
    let message_max = member.options.write_message_bytes_max();
    if bytes > message_max {
        return Err(fault::message_too_large(bytes, message_max));
    }
    let is_over = member.options.max_request_bytes.is_some_and(|max| bytes > max);
    if is_over { Err(fault::too_large()) } else { Ok(()) }
}

/// Executes a transaction: as a query if it only reads, otherwise through the log.
async fn transact(member: &Member, txn: Txn, freshness: Freshness) -> Result<TxnResult, Status> {
    if txn.only_reads() {
        return match member.ask(freshness, Query::Read(txn)).await? {
            Answer::Read(done) => done.map_err(fault::refused),
            _ => Err(unexpected_reply()),
        };
    }

    match member.execute(Command::Txn(txn)).await? {
        Reply::Txn(done) => Ok(done),
        _ => Err(unexpected_reply()),
    }
}

/// Executes one operation as a transaction.
async fn single(member: &Member, op: Op, freshness: Freshness) -> Result<Response, Status> {
    let done = transact(member, op.into(), freshness).await?;
    done.outcomes.into_iter().next().map(Into::into).ok_or_else(unexpected_reply)
}

pub(crate) async fn range(member: Member, request: RangeRequest) -> Result<RangeResponse, Status> {
    let serializable = request.serializable;
    let freshness = if serializable { Freshness::Serializable } else { Freshness::Linearizable };
    match single(&member, Op::Range(convert::range(request, &member.options)?), freshness).await? {
        Response::ResponseRange(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            Ok(RangeResponse { header: Some(member.header(Revision(revision))), ..answer })
        }
        _ => Err(unexpected_reply()),
    }
}

pub(crate) async fn put(member: Member, request: PutRequest) -> Result<PutResponse, Status> {
    let bytes = request.encoded_len();
    let lease = LeaseId(request.lease);
    let op = Op::Put(convert::put(request)?);
    check_size(&member, bytes)?;

    let done = single(&member, op, Freshness::Linearizable).await;
    // Outside a transaction, etcd reports a missing lease before a missing key.
    if let Err(status) = &done
        && lease != LeaseId::NONE
        && status.message() == fault::refused(Refusal::NoSuchKey).message()
        && let Answer::Lease(None) =
            member.ask(Freshness::Serializable, Query::Lease(lease)).await?
    {
        return Err(fault::refused(Refusal::NoSuchLease));
    }

    match done? {
        Response::ResponsePut(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            Ok(PutResponse { header: Some(member.header(Revision(revision))), ..answer })
        }
        _ => Err(unexpected_reply()),
    }
}

pub(crate) async fn delete(
    member: Member,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let bytes = request.encoded_len();
    let op = Op::Delete(convert::delete(request)?);
    check_size(&member, bytes)?;

    match single(&member, op, Freshness::Linearizable).await? {
        Response::ResponseDeleteRange(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            Ok(DeleteRangeResponse { header: Some(member.header(Revision(revision))), ..answer })
        }
        _ => Err(unexpected_reply()),
    }
}

/// A transaction is serializable if it has operations and all are serializable range reads.
fn freshness_of(request: &TxnRequest) -> Freshness {
    let is_serializable = |op: &RequestOp| matches!(&op.request, Some(Request::RequestRange(read)) if read.serializable);
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    if ops.peek().is_some() && ops.all(is_serializable) {
        Freshness::Serializable
    } else {
        Freshness::Linearizable
    }
}

pub(crate) async fn txn(member: Member, request: TxnRequest) -> Result<TxnResponse, Status> {
    let bytes = request.encoded_len();
    let freshness = freshness_of(&request);
    let txn = convert::txn(request, &member.options)?;
    if !txn.only_reads() {
        check_size(&member, bytes)?;
    }

    let done = transact(&member, txn, freshness).await?;
    let header = Some(member.header(done.revision));
    Ok(TxnResponse { header, ..done.into() })
}

/// Compacts the history. Old revisions become unreadable at once. With `physical`, the reply waits
/// until this member has freed them.
pub(crate) async fn compaction(
    member: Member,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let header = match member.propose(Command::Trim(Revision(request.revision))).await? {
        Reply::Plain(revision) => member.header(revision),
        // In etcd, revision 0 counts as compacted only after the first compaction.
        Reply::Refused(Refusal::Trimmed(Revision(0))) if request.revision == 0 => {
            member.header_now()
        }
        Reply::Refused(why) => return Err(fault::refused(why)),
        _ => return Err(unexpected_reply()),
    };

    if request.physical {
        upkeep::free_compacted(&member).await?;
    }
    Ok(CompactionResponse { header: Some(header) })
}
