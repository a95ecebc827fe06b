//! One attempt of a batch of jobs: load, run on a blocking thread, and commit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::{Claim, Pending, Resolved, Step, Verdict, Workspace};
use crate::builtin::time;
use crate::failure::Failure;
use crate::limits::{LONG_REPLY_BYTES_MAX, REQUEST_BYTES_MAX, SCRIPT_TIMEOUT};
use crate::resp::Reply;
use crate::script::{Eval, NOT_IN_SCRIPTS, sandbox};

/// A batch starts no more jobs after this time, because other servers may be waiting for its keys.
const RUN_TIME_SOFT: Duration = Duration::from_millis(100);

/// Answers the jobs that it can, and returns those that must run again.
pub(super) async fn attempt<W: Workspace>(
    store: &W::Store,
    mut jobs: Vec<Pending<W>>,
    keys: &BTreeSet<Bytes>,
) -> Vec<Pending<W>> {
    for job in jobs.extract_if(.., |job| job.deadline < Instant::now()) {
        job.finish(Err(Failure::Busy("other clients keep the keys busy".into())));
    }
    let Some(first) = jobs.first() else { return jobs };

    let claim = if jobs.len() > 1 { Claim::Keys } else { first.claim };
    let mut workspace = match W::open(store, keys.iter().cloned().collect(), claim).await {
        Ok(workspace) => workspace,
        Err(failure) => return fail(jobs, &failure.before_writing()),
    };

    let has_script =
        jobs.iter().flat_map(|job| &job.steps).any(|it| matches!(it, Resolved::Script(..)));
    let permit = if has_script { sandbox::INTERPRETERS.acquire().await.ok() } else { None };
    let running = spawn_blocking(move || (run_jobs(&mut workspace, &jobs), workspace, jobs));
    let Ok((result, workspace, mut jobs)) = running.await else { return Vec::new() };
    drop(permit);

    match result {
        Ok(replies) => {
            let postponed = jobs.split_off(replies.len());
            commit(workspace, jobs, replies).await.into_iter().chain(postponed).collect()
        }
        Err((position, failure)) => {
            let used = workspace.keys();
            if workspace.abandon().await {
                jobs[0].keys = used;
            } else if jobs.len() > 1 && matches!(failure, Failure::TooLarge(_)) {
                jobs[position].is_solitary = true;
            } else {
                jobs.remove(position).finish(Err(failure.before_writing()));
            }
            jobs
        }
    }
}

async fn commit<W: Workspace>(
    workspace: W,
    mut jobs: Vec<Pending<W>>,
    replies: Vec<Vec<Reply>>,
) -> Vec<Pending<W>> {
    let used = workspace.keys();
    match workspace.commit(jobs[0].watch.as_ref()).await {
        Ok(Verdict::Stale) => {
            // The next attempt also reserves the keys that the scripts did not declare.
            jobs[0].keys = used;
            jobs[0].claim = Claim::Keys;
            jobs
        }
        Ok(Verdict::NeedsDatabase) => {
            // In a batch, the job that has listed keys need not be one that has written.
            if let [job] = &mut jobs[..] {
                job.keys = used;
                job.claim = Claim::Database(job.database);
            }
            jobs.into_iter().map(|job| Pending { is_solitary: true, ..job }).collect()
        }
        Ok(verdict @ (Verdict::Committed | Verdict::WatchFailed)) => {
            for (job, replies) in jobs.into_iter().zip(replies) {
                job.finish(Ok((verdict == Verdict::Committed).then_some(replies)));
            }
            Vec::new()
        }
        Err(failure) => fail(jobs, &failure),
    }
}

/// Fails the jobs, unless they may have been too large only together.
fn fail<W: Workspace>(jobs: Vec<Pending<W>>, failure: &Failure) -> Vec<Pending<W>> {
    if jobs.len() > 1 && matches!(failure, Failure::TooLarge(_)) {
        return jobs.into_iter().map(|job| Pending { is_solitary: true, ..job }).collect();
    }

    for job in jobs {
        job.finish(Err(failure.clone()));
    }
    Vec::new()
}

/// Returns the replies of the first jobs, or the position of one that failed.
fn run_jobs<W: Workspace>(
    workspace: &mut W,
    jobs: &[Pending<W>],
) -> Result<Vec<Vec<Reply>>, (usize, Failure)> {
    let start = Instant::now();
    let mut all = Vec::new();
    let mut bytes = 0;
    for job in jobs {
        all.push(run_job(workspace, job, &mut bytes).map_err(|failure| (all.len(), failure))?);
        if start.elapsed() > RUN_TIME_SOFT || bytes > REQUEST_BYTES_MAX {
            break;
        }
    }
    Ok(all)
}

/// Runs a job's steps, and adds the size of their replies to `bytes`.
fn run_job<W: Workspace>(
    workspace: &mut W,
    job: &Pending<W>,
    bytes: &mut usize,
) -> Result<Vec<Reply>, Failure> {
    let deadline = Instant::now() + SCRIPT_TIMEOUT;
    let mut replies = Vec::new();
    for step in &job.steps {
        let reply = match step {
            Resolved::Ready(reply) => reply.clone(),
            Resolved::Command(command) => Handle::current().block_on(workspace.run(command))?,
            Resolved::Script(eval, text) => {
                let mut call = |request| call(workspace, eval, job.database, request);
                sandbox::run(eval, text, deadline, &mut call)?
            }
        };

        *bytes += reply.bytes();
        if *bytes > LONG_REPLY_BYTES_MAX {
            return Err(Failure::long_reply());
        }
        replies.push(reply);
    }
    Ok(replies)
}

/// Runs one `redis.call`.
fn call<W: Workspace>(
    workspace: &mut W,
    eval: &Eval,
    database: u8,
    mut request: Vec<Bytes>,
) -> Result<Reply, Failure> {
    if matches!(&request[..], [name] if name.eq_ignore_ascii_case(b"TIME")) {
        return Ok(time(Handle::current().block_on(workspace.now())?));
    }

    let error = match W::parse(database, &mut request) {
        Ok(Step::Command(command)) if eval.is_read_only && !W::is_read(&command) => {
            "ERR Write commands are not allowed from read-only scripts.".into()
        }
        Ok(Step::Command(command)) => {
            let reply = Handle::current().block_on(workspace.run(&command))?;
            let Reply::Error(error) = reply else { return Ok(reply) };
            error
        }
        Ok(Step::Ready(reply)) => return Ok(reply),
        Ok(Step::Script(_)) => NOT_IN_SCRIPTS.into(),
        Err(error) if error.starts_with("ERR unknown command") => {
            "ERR Unknown Redis command called from script".into()
        }
        Err(error) if error.starts_with("ERR wrong number of arguments") => {
            "ERR Wrong number of args calling Redis command from script".into()
        }
        Err(error) => error,
    };

    // This error promises that nothing was done, which must then hold for the whole script.
    match error.strip_prefix("TOOLARGE ") {
        Some(why) => Err(Failure::TooLarge(why.trim_end_matches("; nothing was done").into())),
        None => Ok(Reply::Error(error)),
    }
}
