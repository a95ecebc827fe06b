//! Calls between hosts.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::sync::Notify;

use super::*;
use crate::service::{HostService, Kinds, open_host};
use crate::{CALL_BYTES_MAX, CallError};

/// Repeats a call while a loaded machine makes the hosts miss heartbeats.
async fn call(from: &HostService, to: &HostService, request: &[u8]) -> Result<Bytes, CallError> {
    let attempt = async || match from.call(to.id()?, request.to_vec().into(), PATIENCE).await {
        Err(CallError::Unreachable(_) | CallError::Disconnected(_)) => None,
        outcome => Some(outcome),
    };
    eventually("an answer", attempt).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_returns_its_reply_or_says_whether_the_handler_may_have_run() {
    let site = Site::new().await;
    let open = async |host| {
        let mut settings = site.settings(host);
        settings.peers.truncate(2);
        // An unoptimized build on a loaded machine takes seconds to encrypt the large calls.
        settings.config.election_timeout = Duration::from_secs(4);
        let host = open_host(settings, Kinds::new()).await.unwrap();
        timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
        host
    };
    let (a, b) = futures::join!(open(0), open(1));
    let (caller, id) = (a.id().unwrap(), b.id().unwrap());
    assert_eq!(call(&a, &b, b"early").await, Err(CallError::NotServed(id)));
    let hanging = Arc::new(Notify::new());
    let held = Arc::clone(&hanging);
    b.serve_calls(move |from, request| match &request[..] {
        b"panic" => panic!("as requested"),
        b"hang" => {
            held.notify_one();
            core::future::pending().boxed()
        }
        b"slow" => core::future::pending().boxed(),
        b"grow" => async { vec![0; CALL_BYTES_MAX + 1].into() }.boxed(),
        b"who" => async move { from.to_string().into() }.boxed(),
        _ => async { request }.boxed(),
    });
    assert_eq!(call(&a, &b, b"who").await.unwrap(), caller.to_string());
    assert_eq!(call(&b, &b, b"who").await.unwrap(), id.to_string());
    assert_eq!(call(&a, &b, b"").await.unwrap(), "");
    assert_eq!(call(&a, &b, b"panic").await, Err(CallError::Failed(id)));
    assert_eq!(call(&a, &b, b"grow").await, Err(CallError::Failed(id)));
    let refused = call(&a, &b, &vec![0; CALL_BYTES_MAX + 1]).await.unwrap_err();
    assert!(matches!(refused, CallError::TooLarge(_)) && !refused.is_unknown());
    let late = b.call(id, "slow".into(), Duration::from_millis(10)).await.unwrap_err();
    assert!(matches!(late, CallError::TimedOut(..)) && late.is_unknown());

    // Together these are more than the lane holds.
    let requests: Vec<_> = (0..4).map(|byte| vec![byte; CALL_BYTES_MAX]).collect();
    let replies = join_all(requests.iter().map(|request| call(&a, &b, request))).await;
    assert!(replies.into_iter().map(Result::unwrap).eq(requests));

    let hang = async || {
        let error = a.call(id, "hang".into(), PATIENCE).await.unwrap_err();
        error.is_unknown().then_some(error)
    };
    let stop = hanging.notified().then(|()| b.shutdown());
    let (error, stopped) = futures::join!(eventually("a call in flight", hang), stop);
    assert_eq!((error, stopped.is_ok()), (CallError::Disconnected(id), true));
    assert_eq!(a.call(id, "who".into(), PATIENCE).await, Err(CallError::Unreachable(id)));
    let is_dropped = async || (Arc::strong_count(&hanging) == 1).then_some(());
    eventually("the handler to be dropped", is_dropped).await;
}
