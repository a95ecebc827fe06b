//! The `KV` service: reads, writes, deletes, transactions and compaction.

use etcd_api::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, Request, RequestOp, Response, TxnRequest,
    TxnResponse,
};
use prost::Message;
use tonic::Status;

use crate::api::{self, convert, fault};
use crate::member::machine::{Answer, Query};
use crate::member::{Freshness, Member, upkeep};
use crate::store::entry::{LeaseId, Revision};
use crate::store::range::{Range, Wanted};
use crate::store::span::Span;
use crate::store::txn::{Op, Outcome, Txn, TxnResult};
use crate::store::{Command, Refusal, Reply};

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
        return read(member, txn, freshness).await;
    }

    let mut lists = Vec::new();
    collect_lists(&txn, &mut lists);
    if !lists.is_empty() {
        Box::pin(check_lists(member, lists)).await?;
    }

    let Reply::Txn(done) = member.execute(Command::Txn(txn)).await? else {
        return Err(unexpected_reply());
    };
    let mut reservation = member.budget.reservation();
    if !reservation.try_cover(done.reply_bytes()) {
        // The write is applied, so its reply is sent in any case.
        tokio::select! {
            _ = Box::pin(reservation.cover(done.reply_bytes())) => {}
            () = Box::pin(member.stopping.begun()) => {}
        }
    }
    reservation.keep();
    Ok(done)
}

/// Executes a read-only transaction once there is memory for its reply.
async fn read(member: &Member, mut txn: Txn, freshness: Freshness) -> Result<TxnResult, Status> {
    let mut reservation = member.budget.reservation();
    loop {
        match member.ask(freshness, Query::Read(txn, reservation)).await? {
            Answer::Read(done, reservation) => {
                reservation.keep();
                return done.map_err(fault::refused);
            }
            Answer::Deferred(again, bytes) => {
                txn = again;
                reservation = member.budget.reservation();
                Box::pin(reservation.cover(bytes)).await?;
            }
            _ => return Err(unexpected_reply()),
        }
    }
}

/// Collects the reads in all branches that may return several entries.
fn collect_lists<'a>(txn: &'a Txn, lists: &mut Vec<&'a Range>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            Op::Range(Range { span: Span::One(_), .. } | Range { wanted: Wanted::Count, .. })
            | Op::Put(_)
            | Op::Delete(_) => {}
            Op::Range(range) => lists.push(range),
            Op::Txn(inner) => collect_lists(inner, lists),
        }
    }
}

/// Refuses a write whose reads have too many entries. Once it is in the log, every member must
/// build its reply, and again after a restart.
async fn check_lists(member: &Member, lists: Vec<&Range>) -> Result<(), Status> {
    let Some(limit) = member.options.memory else { return Ok(()) };
    let entries_max = limit.entries_max();
    let capped = |range: &Range, count: usize| count.min(range.limit.unwrap_or(count));
    let keys = member.summary.borrow().keys as usize;
    if lists.iter().map(|range| capped(range, keys)).sum::<usize>() <= entries_max {
        return Ok(());
    }

    let count =
        |range: &&Range| Op::Range(Range { wanted: Wanted::Count, at: None, ..(*range).clone() });
    let txn = Txn {
        conditions: Vec::new(),
        then: lists.iter().map(count).collect(),
        otherwise: Vec::new(),
    };
    let counted = read(member, txn, Freshness::Serializable).await?;
    let entries = lists.iter().zip(&counted.outcomes).map(|(range, outcome)| match outcome {
        Outcome::Range(result) => capped(range, result.count.unsigned_abs() as usize),
        _ => 0,
    });
    if entries.sum::<usize>() <= entries_max { Ok(()) } else { Err(fault::too_large()) }
}

/// Executes one operation as a transaction.
async fn single(member: &Member, op: Op, freshness: Freshness) -> Result<Response, Status> {
    let done = transact(member, op.into(), freshness).await?;
    done.outcomes.into_iter().next().map(Into::into).ok_or_else(unexpected_reply)
}

pub(crate) async fn range(member: Member, request: RangeRequest) -> Result<RangeResponse, Status> {
    let serializable = request.serializable;
    if !serializable {
        api::check_voter(&member)?;
    }

    let freshness = if serializable { Freshness::Serializable } else { Freshness::Linearizable };
    match single(&member, Op::Range(convert::range(request)?), freshness).await? {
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
    let before = Revision(request.revision);
    let summary = *member.summary.borrow();
    let is_below_floor = summary.oldest < before && before <= summary.trimmed;

    let header = match member.propose(Command::Trim(before)).await? {
        Reply::Plain(revision) => member.header(revision),
        // The command has compacted the history from before a restore, which its reply cannot show.
        Reply::Refused(Refusal::Trimmed(_)) if is_below_floor => member.header_now(),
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
