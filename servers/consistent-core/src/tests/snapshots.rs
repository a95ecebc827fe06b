//! The limit on concurrent `Snapshot` calls.

use ::http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::*;

/// Starts a snapshot on a connection of its own, and reads none of it.
async fn stalled_snapshot(core: &Core) -> Result<Streaming<()>, Status> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", core.port)).unwrap();
    let mut grpc = Grpc::new(endpoint.initial_stream_window_size(1024).connect().await.unwrap());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Snapshot");
    let answer = grpc.server_streaming(Request::new(()), path, ProstCodec::<(), ()>::default());
    Ok(answer.await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn fifth_snapshot_is_refused_until_another_ends() {
    let core = Core::start(MEMBERS).await;
    let client = core.client(0).await;
    // More than a call can buffer.
    for key in ["a", "b", "c", "d"] {
        testkit::eventually("a write", async || client.put(key, vec![0; 1 << 20]).await.ok()).await;
    }

    let mut stalled = Vec::new();
    for _ in 0..4 {
        stalled.push(stalled_snapshot(&core).await.unwrap());
    }

    let refused = stalled_snapshot(&core).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("4 snapshots"), "{refused}");
    stalled.pop();

    let accepted = async {
        while stalled_snapshot(&core).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, accepted).await.unwrap();
    drop(stalled);
    core.end().await;
}
