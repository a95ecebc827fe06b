//! Measures the downtime of other stores in the partial partitions that `chaos` uses.
//!
//! Every node receives requests continuously, one at a time. Only requests sent after the cut
//! count. All links are restored between partitions.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use paxos::core::sim::Preset;
use paxos_chaos::preset::{Edge, OnProcesses};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) mod etcd;
pub(crate) mod openraft_links;

/// The observation time after a cut, in election timeouts.
const WATCHED: u32 = 20;
/// The time allowed for the cluster to become healthy before a cut.
const SETTLE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(5);

/// A store's nodes, addressed by index.
pub(crate) trait Cluster: Clone + Send + Sync + 'static {
    /// Returns the longest time from the loss of a leader to the start of a campaign.
    fn election_timeout(&self) -> Duration;

    fn size(&self) -> usize;

    fn leader(&self) -> impl Future<Output = Option<usize>> + Send;

    /// Cuts or restores these links.
    fn cut(&self, edges: &[Edge], is_cut: bool) -> Result<(), String>;

    /// Commits a command through a node and returns whether that succeeded. May never complete.
    fn ask(&self, place: usize) -> impl Future<Output = bool> + Send;
}

/// Timing of the answers from all nodes.
#[derive(Debug, Default)]
struct Answers {
    /// The latest send time among answered requests.
    newest: Option<Instant>,
    last: Option<Instant>,
    /// The longest time without an answer.
    gap: Duration,
}

type Shared = Arc<Mutex<Answers>>;

fn locked(answers: &Shared) -> std::sync::MutexGuard<'_, Answers> {
    answers.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the presets to run at this size. Flapping and single-follower presets are skipped,
/// because they do not distinguish the stores.
pub(crate) fn presets(size: usize) -> impl Iterator<Item = Preset> {
    let in_size = move |preset: &Preset| preset.sizes().contains(&(size as u16));
    let tells =
        |preset: &Preset| preset.deposes() || matches!(preset, Preset::Chained | Preset::Bridge);
    Preset::ALL.into_iter().filter(in_size).filter(tells)
}

/// Prints a row of the table.
pub(crate) async fn measure(
    name: &str,
    cluster: &impl Cluster,
    preset: Preset,
) -> Result<(), String> {
    let (down, gap) = measure_one(cluster, preset).await?;
    let units = |time: Duration| time.as_secs_f64() / cluster.election_timeout().as_secs_f64();
    let down = down.map_or(format!("none in {WATCHED}"), |down| format!("{:.2}", units(down)));
    println!("| {name} | {} | {preset} | {down} | {:.2} |", cluster.size(), units(gap));
    Ok(())
}

/// Returns the time from the cut until a command sent after it commits, and the longest gap between
/// commits after that.
async fn measure_one(
    cluster: &impl Cluster,
    preset: Preset,
) -> Result<(Option<Duration>, Duration), String> {
    let timeout = cluster.election_timeout();
    let leader = settle(cluster).await?;
    let row: Vec<usize> =
        (0..cluster.size()).map(|place| (leader + place) % cluster.size()).collect();
    let answers = Shared::default();
    let mut askers = JoinSet::new();
    for place in 0..cluster.size() {
        askers.spawn(keep_asking(cluster.clone(), place, Arc::clone(&answers)));
    }
    sleep(timeout * 2).await;
    if preset == Preset::Constrained {
        // Make the only node that will reach a quorum miss the end of the log.
        cluster.cut(&[(row[0], row[1]), (row[1], row[0])], true)?;
        sleep(timeout / 3).await;
    }
    let edges = preset.edges(&row);
    cluster.cut(&edges, true)?;
    let cut = Instant::now();
    let mut down = None;
    while cut.elapsed() < timeout * WATCHED {
        if down.is_none() && locked(&answers).newest >= Some(cut) {
            let mut answers = locked(&answers);
            down = answers.last.map(|last| last.duration_since(cut));
            answers.gap = Duration::ZERO;
        }
        sleep(PAUSE).await;
    }
    let gap = {
        let answers = locked(&answers);
        answers.gap.max(answers.last.map_or(Duration::ZERO, |last| last.elapsed()))
    };
    askers.shutdown().await;
    cluster.cut(&edges, false)?;
    Ok((down, gap))
}

/// Waits until there is a leader and every node commits a command. Returns the leader.
async fn settle(cluster: &impl Cluster) -> Result<usize, String> {
    let begin = Instant::now();
    loop {
        let mut serve = true;
        for place in 0..cluster.size() {
            let asked = tokio::time::timeout(cluster.election_timeout(), cluster.ask(place)).await;
            serve &= asked.unwrap_or(false);
        }
        if let (true, Some(leader)) = (serve, cluster.leader().await) {
            return Ok(leader);
        }
        if begin.elapsed() > SETTLE {
            return Err("the nodes do not serve even though no link is cut".to_owned());
        }
        sleep(PAUSE * 10).await;
    }
}

async fn keep_asking(cluster: impl Cluster, place: usize, answers: Shared) {
    let patience = cluster.election_timeout() * 2 / 5;
    loop {
        let sent = Instant::now();
        if tokio::time::timeout(patience, cluster.ask(place)).await.unwrap_or(false) {
            let now = Instant::now();
            let mut answers = locked(&answers);
            answers.newest = answers.newest.max(Some(sent));
            let since = answers.last.map_or(Duration::ZERO, |last| now - last);
            answers.gap = answers.gap.max(since);
            answers.last = Some(now);
        }
        sleep(PAUSE).await;
    }
}
