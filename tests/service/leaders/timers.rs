//! The timers of an `App`.

use std::time::{Duration, SystemTime};

use paxos::sim::simulate;
use paxos::{App, AppNode, Context, GroupId, Kinds, Opener, Service, TestCluster};
use serde::{Deserialize, Serialize};
use testkit::eventually;
use tokio::time::sleep;

#[derive(Default, Deserialize, Serialize)]
struct Alarm {
    due: Option<SystemTime>,
    is_stuck: bool,
    rings: u64,
    /// The rings that came early, or without a timer.
    wrong: u64,
}

#[derive(Deserialize, Serialize)]
enum Command {
    Set { millis: u64 },
    Jam(bool),
    Ring,
}

impl App for Alarm {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, cx: &Context, command: Command) {
        match command {
            Command::Set { millis } => self.due = Some(cx.now() + Duration::from_millis(millis)),
            Command::Jam(is_stuck) => self.is_stuck = is_stuck,
            Command::Ring => {
                self.rings += 1;
                self.wrong += u64::from(self.due.is_none_or(|due| cx.now() < due));
                self.due = self.due.filter(|_| self.is_stuck);
            }
        }
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        Some((self.due?, Command::Ring))
    }
}

fn has_problem(node: &AppNode<Alarm>, name: &str) -> bool {
    node.node().unwrap().problems().list().iter().any(|problem| problem.name == name)
}

/// **W1** A leader proposes a timer's command alone, in the slot after the state that named it, with a
/// clock at or after the timer's time. It never forwards that command, or proposes it again.
///
/// **W2** While a timer is due, the leader holds other commands back until all its slots are applied,
/// for at most four election timeouts.
#[test]
#[ignore = "slow"]
fn timer_that_clients_keep_moving_never_fires_early_or_twice_through_restarts() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = cluster.start(Alarm::default).await.unwrap();
        for restarted in [0, 1, 2, 0, 1, 2] {
            let move_timer = async |node: &AppNode<Alarm>| {
                for millis in (0..40).map(|round| round % 10 * 3) {
                    node.execute(Command::Set { millis }).await.unwrap();
                    sleep(Duration::from_millis(millis % 4)).await;
                }
            };
            tokio::join!(move_timer(&nodes[0]), move_timer(&nodes[1]), move_timer(&nodes[2]));

            nodes[0].execute(Command::Set { millis: 50 }).await.unwrap();
            nodes[restarted] = cluster.restart(restarted, Alarm::default()).await.unwrap();
            nodes[0].wait_until(|alarm| alarm.due.is_none().then_some(())).await.unwrap();
        }

        let (rings, wrong) = nodes[1].read(|alarm| (alarm.rings, alarm.wrong)).await.unwrap();
        assert!(rings > 12 && wrong == 0, "{wrong} of {rings} rings were wrong");
    });
}

/// **W3** If a timer has the time and the command of the previous one, or commands of timers fail or are rejected, the
/// next attempt follows after a pause that doubles from 10 ms to 30 s.
#[test]
fn timer_that_its_command_does_not_clear_slows_down_and_is_reported() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start(Alarm::default).await.unwrap();
        nodes[0].execute_all(vec![Command::Jam(true), Command::Set { millis: 0 }]).await.unwrap();

        sleep(Duration::from_secs(10)).await;
        let rings = nodes[0].read(|alarm| alarm.rings).await.unwrap();
        assert!((8..15).contains(&rings), "{rings}");
        let is_reported = || nodes.iter().any(|node| has_problem(node, "timer_stuck"));
        assert!(is_reported());

        nodes[0].execute(Command::Jam(false)).await.unwrap();
        eventually("the problem's end", async || (!is_reported()).then_some(())).await;
    });
}

#[test]
#[ignore = "slow"]
fn group_is_quiescent_until_its_timer_fires() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let open = |settings| async {
            let kinds = Kinds::new().app("alarm", |_| Alarm::default());
            Ok(Service::clone(&*Opener::new(settings).kinds(kinds).app(Alarm::default()).await?))
        };
        let hosts: Vec<_> =
            cluster.start_with(open).await.unwrap().iter().map(Service::host).collect();
        let id = GroupId::new(1);
        eventually("a group", async || hosts[0].create(id, "alarm").await.ok()).await;
        let group = hosts[0].group::<Alarm>(id).await.unwrap();
        group.execute(Command::Set { millis: 60_000 }).await.unwrap();

        let is_quiescent = |host: &paxos::HostService| {
            let status = host.host().unwrap().status();
            status.iter().any(|group| group.is_quiescent)
        };
        sleep(Duration::from_secs(30)).await;
        for _ in 0..25 {
            assert!(hosts.iter().all(is_quiescent));
            sleep(Duration::from_secs(1)).await;
        }

        sleep(Duration::from_secs(6)).await;
        let stale = paxos::Consistency::AtLeast(paxos::Slot::ZERO);
        assert_eq!(group.read_with(stale, |alarm| (alarm.rings, alarm.wrong)).await, Ok((1, 0)));
    });
}
