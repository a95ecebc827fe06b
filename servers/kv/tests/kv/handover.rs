//! Leadership transfers and orderly shutdowns of `kv serve` log no warning.

use std::time::Duration;

use testkit::wait_for;

use crate::paxosctl::{done, everybody, settled};
use crate::support::cluster::Cluster;

/// Longer than an election timeout, and than a handshake that gets no answer.
const AFTERMATH: Duration = Duration::from_secs(3);

fn stop(cluster: &mut Cluster, id: u16) {
    cluster.servers[id].stop();
}

/// Returns the warnings that any replica logs during a transfer, a leader's shutdown and a
/// follower's shutdown.
fn warnings_of_handovers(transport: &str) -> Vec<String> {
    let mut cluster = Cluster::laid_out(5);
    let ids: Vec<u16> = cluster.ids().collect();
    for id in &ids {
        cluster.start_with(*id, &["--transport", transport]);
    }
    for id in &ids {
        wait_for("all peers", || (cluster.info(*id, "connected_peers")? == "4").then_some(()));
    }
    let target = settled(&cluster) as u16 % 5 + 1;
    let before: Vec<_> = ids.iter().map(|id| cluster.servers[*id].output().len()).collect();
    done("transfer-leader", &everybody(&cluster), &["--to", &target.to_string()]);
    stop(&mut cluster, target);
    let is_follower = |id: &&u16| cluster.info(**id, "role").as_deref() == Some("follower");
    let follower = *ids.iter().filter(|id| **id != target).find(is_follower).unwrap();
    stop(&mut cluster, follower);
    std::thread::sleep(AFTERMATH);
    let mut warnings = Vec::new();
    for (id, before) in ids.iter().zip(before) {
        let output = cluster.servers[*id].output();
        let loud = |line: &&str| line.contains("WARN") || line.contains("ERROR");
        let lines = output[before..].lines().filter(loud);
        // A busy machine has slow disks.
        warnings.extend(lines.filter(|line| !line.contains("slow storage")).map(str::to_owned));
    }
    warnings
}

#[test]
fn clean_handovers_over_quic_log_no_warning() {
    assert_eq!(warnings_of_handovers("quic"), [""; 0]);
}

#[test]
fn clean_handovers_over_tcp_log_no_warning() {
    assert_eq!(warnings_of_handovers("tcp"), [""; 0]);
}
