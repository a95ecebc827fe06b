//! What health and the charts say while state machines lag, and while nodes catch up or restart.

use futures::future::{join, join_all};
use tokio::time::sleep;

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member, SLOW, Texts, logging_world, start_hosts};
use super::nodes::{add_machines, settings};
use crate::GroupId;
use crate::operations::admin::{Activity, Answer, ClusterReport, ClusterState, Probes, Request};
use crate::sim::cluster::world::Process;
use crate::sim::{ask_node, spend};

async fn survey(process: &Process, probes: Probes) -> ClusterReport {
    let answer = process.scope(ask_node(probes, &Request::Survey)).await;
    let Some(Ok(Answer::Cluster(report))) = answer else { panic!("{answer:?}") };
    *report
}

impl Member {
    async fn survey(&self) -> ClusterReport {
        survey(&self.process, self.node.probes()).await
    }

    fn can_stop(&self) -> bool {
        self.process.enter(|| self.node.probes().report()).can_stop
    }

    /// Keeps the state machine busy with a query.
    async fn hold_up(&self, seconds: u32) {
        let _timed_out = self.process.scope(self.node.read(move |_| spend(SECOND * seconds))).await;
    }

    async fn write(&self, count: usize) {
        assert!(join_all((0..count).map(|_| self.add(1))).await.iter().all(Result::is_ok));
    }
}

/// Returns a cluster whose first member leads.
fn led_by_first() -> Cluster {
    let mut cluster = Cluster::ready(FAST);
    cluster.world.run_for(2 * SECOND).unwrap();
    cluster.members.sort_by_key(|member| member.ballot_as_leader().is_none());
    cluster
}

#[test]
fn only_node_that_answers_may_not_stop_although_the_others_vote() {
    for (problem, commands, seconds) in [("apply_stuck", 1, 24), ("behind", 6, 4)] {
        let cluster = led_by_first();
        let [leader, followers @ ..] = &cluster.members[..] else { unreachable!() };
        let text = format!("{SLOW}{seconds} {}", leader.process.machine().name());
        for _ in 0..commands {
            cluster.run(leader.process.scope(leader.node.execute(text.clone()))).unwrap().unwrap();
        }
        cluster.world.run_for(10 * SECOND).unwrap();

        assert!(followers.iter().all(|of| of.problem(problem).is_some() && of.can_stop()));
        assert!(!leader.can_stop());
        let ClusterReport { state, tolerates, summary, .. } = cluster.run(leader.survey());
        assert_eq!((state, tolerates), (ClusterState::Degraded, Some(0)), "{summary}");
        assert!(summary.starts_with("voting, but not ready: replicas"), "{summary}");

        cluster.world.run_for(17 * SECOND).unwrap();
        assert!(leader.can_stop());
        assert_eq!(cluster.run(leader.survey()).tolerates, Some(1));
    }
}

#[test]
fn any_node_may_stop_if_none_answers() {
    let cluster = led_by_first();
    cluster.run(join_all(cluster.members.iter().map(|member| member.hold_up(20))));
    cluster.world.run_for(4 * SECOND).unwrap();

    assert!(cluster.members.iter().all(Member::can_stop));
    let report = cluster.run(cluster.members[0].survey());
    assert_eq!(report.state, ClusterState::Unavailable);
    assert!(report.summary.starts_with("there is a quorum, but no member serves"), "{report:?}");
}

#[test]
#[ignore = "slow"]
fn group_is_unavailable_once_none_of_its_replicas_answers() {
    let world = logging_world();
    let hosts = start_hosts(&world, &add_machines(&world), 2);
    let (last, last_process) = &hosts[2];
    let hold_up = async |index: usize| {
        let (host, process) = &hosts[index];
        let holding = async {
            let group = host.group::<Texts>(GroupId::new(1)).await.unwrap();
            group.read(|_| spend(60 * SECOND)).await
        };
        let _timed_out = process.scope(holding).await;
    };
    let verdict = async || {
        sleep(4 * SECOND).await;
        let report = survey(last_process, last.probes()).await;
        (report.state, last_process.enter(|| last.probes().report()).can_stop)
    };

    let verdicts = world.block_on(async {
        sleep(3 * SECOND).await;
        join(hold_up(0), hold_up(1)).await;
        let with_one = verdict().await;
        hold_up(2).await;
        [with_one, verdict().await]
    });
    let expected = [(ClusterState::Degraded, false), (ClusterState::Unavailable, true)];
    assert_eq!(verdicts.unwrap(), expected);
}

/// Returns the commands and the elections in each member's charts, once the last period has ended.
fn charted(cluster: &Cluster) -> Vec<(u64, u64)> {
    cluster.world.run_for(Activity::PERIOD + SECOND).unwrap();
    let sums = |report: ClusterReport| {
        let sum = |field: fn(&Activity) -> u64| report.history.iter().map(field).sum::<u64>();
        (sum(|period| period.proposed), sum(|period| period.elections))
    };
    cluster
        .run(join_all(cluster.members.iter().map(Member::survey)))
        .into_iter()
        .map(sums)
        .collect()
}

fn restart(cluster: &mut Cluster, old: &Member) {
    old.process.kill();
    let new = cluster.run(Member::start(old.process.machine(), settings()));
    cluster.run(new.ready());
    cluster.members.push(new);
    cluster.world.run_for(2 * SECOND).unwrap();
}

#[test]
#[ignore = "slow"]
fn charts_count_each_write_and_election_once_through_a_catch_up_and_restarts() {
    let mut cluster = led_by_first();
    cluster.run(cluster.members[0].write(1));
    let (before, elections) = charted(&cluster)[0];

    // Nobody asks for a survey until all three have restarted.
    let follower = cluster.members.remove(2);
    follower.process.kill();
    cluster.run(cluster.members[0].write(300));
    restart(&mut cluster, &follower);

    let leader = cluster.members.remove(0);
    cluster.run(leader.write(200));
    cluster.run(leader.process.scope(leader.node.shutdown())).unwrap().unwrap();
    restart(&mut cluster, &leader);

    let last = cluster.members.remove(0);
    let has_led = last.ballot_as_leader().is_some();
    restart(&mut cluster, &last);

    let expected = (before + 500, elections + 1 + u64::from(has_led));
    assert_eq!(charted(&cluster), [expected; 3]);
    let events = cluster.run(cluster.members[0].survey()).events;
    let listed = events.iter().filter(|event| event.what.ends_with("became leader"));
    assert_eq!(listed.count() as u64, expected.1, "{events:?}");
}
