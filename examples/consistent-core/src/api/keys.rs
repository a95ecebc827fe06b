//! The `KV` service: reads, writes, deletes, transactions and compaction.

use tonic::Status;

use crate::api::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, Response, TxnRequest, TxnResponse,
};
use crate::api::{convert, fault};
use crate::machine::{Answer, Query};
use crate::member::{Freshness, Member};
use crate::store::entry::Revision;
use crate::store::txn::{Op, Txn, TxnResult};
use crate::store::{Command, Reply};

/// Returns the error for a reply whose type does not match the request.
pub(crate) fn unexpected_reply() -> Status {
    Status::internal("the reply type does not match the request")
}

/// Executes a transaction: as a query if it only reads, otherwise through the log.
async fn transact(member: &Member, txn: Txn, freshness: Freshness) -> Result<TxnResult, Status> {
    txn.check().map_err(fault::malformed)?;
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
    match single(&member, Op::Range(convert::range(request)), freshness).await? {
        Response::ResponseRange(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            Ok(RangeResponse { header: Some(member.header(Revision(revision))), ..answer })
        }
        _ => Err(unexpected_reply()),
    }
}

pub(crate) async fn put(member: Member, request: PutRequest) -> Result<PutResponse, Status> {
    let op = Op::Put(convert::put(request)?);
    match single(&member, op, Freshness::Linearizable).await? {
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
    let op = Op::Delete(convert::delete(request));
    match single(&member, op, Freshness::Linearizable).await? {
        Response::ResponseDeleteRange(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            Ok(DeleteRangeResponse { header: Some(member.header(Revision(revision))), ..answer })
        }
        _ => Err(unexpected_reply()),
    }
}

pub(crate) async fn txn(member: Member, request: TxnRequest) -> Result<TxnResponse, Status> {
    let done = transact(&member, convert::txn(request)?, Freshness::Linearizable).await?;
    let header = Some(member.header(done.revision));
    Ok(TxnResponse { header, ..done.into() })
}

/// Compacts the history. Old revisions become unreadable at once and are freed later, so `physical`
/// is ignored.
pub(crate) async fn compaction(
    member: Member,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    match member.execute(Command::Trim(Revision(request.revision))).await? {
        Reply::Plain(revision) => Ok(CompactionResponse { header: Some(member.header(revision)) }),
        _ => Err(unexpected_reply()),
    }
}
