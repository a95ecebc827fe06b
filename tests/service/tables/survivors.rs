//! Recoveries from survivors whose tables have damage that they have not noticed.

use paxos::operations::backup::{Progress, survey};
use paxos::service::Survivors;
use paxos_env::fs::File;

use super::cluster::{Tally, cluster, say, state_dir, times, wipe};
use super::map::FILE;
use crate::support::simulation::simulate;

#[test]
fn intact_tables_are_preferred_and_get_the_later_writes_of_the_damaged_survivor() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        nodes[0].execute(say("word")).await.unwrap().unwrap();
        for node in &nodes {
            assert_eq!(times(node, "word").await, 1);
            node.node().unwrap().snapshot().await.unwrap();
        }
        cluster.stop(1).await;
        nodes[0].execute(say("word")).await.unwrap().unwrap();
        cluster.stop(0).await;
        wipe(&cluster, 2).await;

        let log = cluster.dir(0).join("replica/data");
        assert_eq!(survey(&log).unwrap().state_damage(), [""; 0]);
        let file = File::options().write(true).open(state_dir(&cluster, 0).join(FILE)).unwrap();
        file.write_all_at(&[7; 4096], 4096).unwrap();
        assert!(survey(&log).unwrap().words().contains("tables.db cannot be read"));

        let progress = Progress::default();
        let survivors = Survivors::inspect(&cluster.dir(0), &[cluster.dir(1)], &progress).unwrap();
        assert!(survivors.groups()[0].damage[0].ends_with("it is not used"));
        survivors.recover(cluster.settings(0).wal, false, &progress).unwrap();

        wipe(&cluster, 1).await;
        for node in cluster.start_tables().await.unwrap() {
            assert_eq!(times(&node, "word").await, 2);
        }
    });
}
