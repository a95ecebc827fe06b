//! Loads the status page of a real host in Chromium, with markup and binary data in a shard boundary.

use std::time::Duration;

use paxos::{Secret, Settings};
use shard_store::key::Database;
use shard_store::op::{Action, Condition, Op};
use shard_store::{Hosted, Options, Session, status};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

const LIMIT: Duration = Duration::from_secs(120);
const KEY: &[u8] = b"<script>document.title=1</script><img src=x>&lt;\xff\0";

/// Returns the DOM that Chromium builds from `url`.
async fn load(url: &str) -> String {
    let profile = TempDir::new().expect("a temporary directory");
    let output =
        Command::from(testkit::browser::dump_dom(url, profile.path())).kill_on_drop(true).output();
    let output = timeout(LIMIT, output).await.expect("Chromium exits").expect("Chromium starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Writes two keys that overflow the only shard, and waits for the split at the second.
async fn split_at_key(hosted: &Hosted) {
    hosted.ready().await.expect("the host starts");
    for name in [b"0", KEY] {
        let action = Action::Set(vec![0; 1000].into(), Condition::Always);
        let op = Op { key: Database::Ordered.key(name), action };
        while hosted.store().execute(&mut Session::default(), vec![op.clone()]).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    }
    let keys = || hosted.overview().shards.into_iter().map(|shard| shard.usage.map(|of| of.keys));
    while !keys().eq([Some(1), Some(1)]) {
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "external: needs Chromium"]
async fn a_browser_shows_hosts_and_shards_and_no_key() {
    let dir = TempDir::new().expect("a temporary directory");
    let address = testkit::free_address().to_string();
    let secret: Secret = "the secret of the status page's test".parse().expect("a secret");
    let settings = Settings::new(dir.path(), [&address], secret).listen(&address);
    let options = Options::new(Duration::from_millis(1));
    let options = Options { shards: 1, split_bytes: 1500, ..options };
    let hosted = Hosted::open(settings, options).await.expect("the host opens");
    timeout(LIMIT, split_at_key(&hosted)).await.expect("the shard splits");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("a bound socket"));
    tokio::spawn(status::serve(listener, hosted.clone()));

    let dom = load(&format!("{url}details")).await;
    for expected in [
        "<title>shard-store: host 1</title>",
        r#"<meta http-equiv="refresh""#,
        &format!("<td>{address}</td><td>yes</td>"),
        "Serving shards: 2 of 2.",
        "<code>db 1 key (withheld)</code>",
    ] {
        assert!(dom.contains(expected), "{expected} is not in {dom}");
    }
    assert!(!dom.contains("document.title") && !dom.contains("img src"), "{dom}");
    let paused = load(&format!("{url}paused")).await;
    assert!(paused.contains("Resume updates") && !paused.contains("http-equiv"), "{paused}");
    hosted.service().shutdown().await.expect("a clean shutdown");
}
