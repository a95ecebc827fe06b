//! The cost of a write to a quiet created group.

use super::support::groups::{create, sum_of};
use super::*;

const GROUPS: u64 = 10;
const ROUNDS: u64 = 2;

#[test]
fn rare_write_is_compared_and_costs_at_most_24_frames_and_4_syncs() {
    simulate(async {
        let site = Site::new().await;
        let hosts = site.ready_hosts([0, 1, 2]).await;
        create(&hosts[0], 1..=GROUPS, "sum").await;
        // Ordered by host, then by group.
        let mut groups = Vec::new();
        for host in &hosts {
            for number in 1..=GROUPS {
                groups.push(sum_of(host, number).await);
            }
        }
        let at_first_host = &groups[..GROUPS as usize];
        for group in at_first_host {
            eventually("a reply", async || group.execute(1).await.ok()).await;
        }
        sleep(Duration::from_secs(6)).await;

        let replicas: Vec<_> = groups.iter().map(|group| group.node().unwrap().shared()).collect();
        let counts = || {
            let frames = replicas.iter().map(|replica| replica.metrics().transport.frames_sent);
            // A host's groups share its count of syncs.
            let hosts = replicas.iter().step_by(GROUPS as usize);
            [frames.sum::<u64>(), hosts.map(|replica| replica.metrics().sync.count).sum()]
        };

        let before = counts();
        for _ in 0..ROUNDS {
            for (group, replica) in at_first_host.iter().zip(&replicas) {
                let slot = group.execute_at(1).await.unwrap().slot;
                sleep(Duration::from_millis(200)).await;
                assert!(replica.status().comparison.confirmed > Some(slot));
            }
            sleep(Duration::from_secs(2)).await;
        }
        sleep(Duration::from_secs(2)).await;

        let after = counts();
        let [frames, syncs] = [0, 1].map(|index| after[index] - before[index]);
        let writes = GROUPS * ROUNDS;
        assert!(frames <= 24 * writes && syncs <= 4 * writes, "{frames} frames, {syncs} syncs");
    });
}
