//! Calls between hosts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use testkit::{PATIENCE, eventually};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::support::nodes::Site;
use crate::service::{HostService, Opener};
use crate::{CALL_BYTES_MAX, CallError};

/// Repeats a call while a loaded machine makes the hosts miss heartbeats.
async fn call(from: &HostService, to: &HostService, request: &[u8]) -> Result<Bytes, CallError> {
    let attempt = async || match from.call(to.id()?, request.to_vec().into(), PATIENCE).await {
        Err(CallError::Unreachable(_) | CallError::Disconnected(_)) => None,
        outcome => Some(outcome),
    };
    eventually("an answer", attempt).await
}

async fn two_hosts(site: &Site) -> (HostService, HostService) {
    let open = async |host| {
        let mut settings = site.settings(host);
        settings.peers.truncate(2);
        // An unoptimized build on a loaded machine takes seconds to encrypt the large calls.
        settings.config.election_timeout = Duration::from_secs(4);
        let host = Opener::new(settings).host().await.unwrap();
        timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
        host
    };
    futures::join!(Box::pin(open(0)), Box::pin(open(1)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_returns_its_reply_or_says_whether_the_handler_may_have_run() {
    let site = Site::new().await;
    let (a, b) = two_hosts(&site).await;
    let caller = a.id().unwrap();
    let id = b.id().unwrap();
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

#[tokio::test]
#[ignore = "slow"]
async fn running_calls_are_limited_by_size_and_by_number() {
    let site = Site::new().await;
    let mut settings = site.settings(0);
    settings.peers.truncate(1);

    let host = Opener::new(settings).host().await.unwrap();
    timeout(PATIENCE, host.ready()).await.unwrap().unwrap();

    let id = host.id().unwrap();
    for (bytes, limit) in [(CALL_BYTES_MAX, 64), (1, 32_768)] {
        let (release, released) = watch::channel(false);
        host.serve_calls(move |_, _| {
            let mut released = released.clone();
            async move { released.wait_for(|is| *is).await.map(|_| Bytes::new()).unwrap() }.boxed()
        });
        let request = Bytes::from(vec![0; bytes]);
        let mut running: Vec<_> =
            (0..limit).map(|_| host.call(id, request.clone(), PATIENCE).boxed()).collect();
        assert!(running.iter_mut().all(|call| call.now_or_never().is_none()));
        let refused = host.call(id, request.clone(), PATIENCE).await.unwrap_err();
        assert_eq!((refused.is_unknown(), refused), (false, CallError::Overloaded(id)));

        release.send_replace(true);
        assert!(join_all(running).await.iter().all(Result::is_ok));
        assert_eq!(host.call(id, request, PATIENCE).await, Ok(Bytes::new()));
    }
}

/// The runtime has one thread, so the link sends nothing while the calls are started.
#[tokio::test]
#[ignore = "slow"]
async fn calls_queued_for_one_peer_are_limited() {
    let site = Site::new().await;
    let (a, b) = two_hosts(&site).await;
    let id = b.id().unwrap();
    b.serve_calls(|_, _| async { Bytes::new() }.boxed());
    call(&a, &b, b"").await.unwrap();

    let request = Bytes::from(vec![0; CALL_BYTES_MAX]);
    let start = || a.call(id, request.clone(), PATIENCE).now_or_never();
    // The queue holds 16 of these, beyond those that the lane has taken.
    let queued = (0..64).take_while(|_| start().is_none()).count();
    assert!((16..32).contains(&queued), "{queued} calls were queued");
    assert_eq!(start(), Some(Err(CallError::Overloaded(id))));
}
