//! Groups that return to hosts that they have left. `RETURN_ROUNDS` sets the number of rounds.

mod faults;

use std::cell::Cell;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{join_all, ready as at_once};
use paxos_core::ids::{ReplicaId, Slot};

use self::faults::Disk;
use super::groups::all_moved_to;
use super::support::groups::{Counter, add, create, group, kinds, settled, sum_of, total};
use super::*;
use crate::low_level::memory_transport::MemoryNetwork;
use crate::service::{HostService, Kinds, Opener};
use crate::types::error::ClientError;
use crate::types::machine::{Batch, StateMachine};

fn rounds(default: u64) -> u64 {
    std::env::var("RETURN_ROUNDS").map_or(default, |rounds| rounds.parse().unwrap())
}

async fn ready_host(settings: Settings) -> HostService {
    let host = Opener::new(settings).kinds(kinds()).host().await.unwrap();
    timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
    host
}

/// Increments groups 1 to `groups` while `work` runs, and checks that every reply counts each
/// acknowledged increment once.
async fn under_load(host: &HostService, groups: u64, work: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let write = async |number| {
        let sum = settled(async || host.group::<Counter>(group(number)).await).await.unwrap();
        let mut last = number;
        let mut unknown = 0;
        let mut increment = async || match sum.execute(1).await {
            Ok(reply) => {
                assert!((last + 1..=last + 1 + unknown).contains(&reply), "{reply} after {last}");
                unknown -= reply - last - 1;
                last = reply;
                Some(())
            }
            Err(error) => {
                unknown += u64::from(!matches!(error, ClientError::Rejected(_)));
                None
            }
        };

        while !is_done.get() {
            increment().await;
            sleep(Duration::from_millis(20)).await;
        }
        eventually("a last increment", increment).await;
    };
    futures::join!(join_all((1..=groups).map(write)), Box::pin(work).map(|()| is_done.set(true)));
}

/// Moves a replica of group 1, and waits until that is done.
async fn shift(host: &HostService, from: ReplicaId, to: ReplicaId) {
    settled(async || host.move_replica(group(1), from, to).await).await.unwrap();
    all_moved_to(host, &[1, 2, 3, 4]).await;
}

fn stored_id(host: &HostService) -> Option<ReplicaId> {
    host.host()?.replica_of(group(1))
}

#[test]
#[ignore = "slow"]
fn three_hosts_grow_to_five_and_shrink_again_under_load() {
    simulate(async {
        const GROUPS: u64 = 5;
        let site = Site::new().await;
        let founders = site.ready_hosts([0, 1, 2]).await;
        let first = &founders[0];
        create(first, 1..=GROUPS, "sum").await;

        let cycle = async |round| {
            let joiners = join_all([3, 4].map(|host| {
                let dir = Some(site.dir(host).with_extension(format!("{round}")));
                ready_host(Settings { dir, ..site.settings(host) })
            }));
            let joiners = joiners.await;
            eventually("the joiners' shares", async || {
                drop(first.rebalance().await);
                let has_share = |host: &HostService| host.host().unwrap().groups().len() > 3;
                let is_still = first.placements().iter().all(|placement| !placement.is_moving);
                (is_still && joiners.iter().all(has_share)).then_some(())
            })
            .await;

            for joiner in joiners {
                let id = joiner.id().unwrap();
                eventually("the removal", async || {
                    drop(first.remove_host(id).await);
                    (!first.hosts()?.contains(id)).then_some(())
                })
                .await;
                drop(joiner.shutdown().await);
            }
            all_moved_to(first, &[1, 2, 3]).await;
        };
        let cycles = async {
            for round in 0..rounds(1) {
                cycle(round).await;
            }
        };
        under_load(first, GROUPS, cycles).await;

        // Every quorum now needs both of the others.
        let totals = join_all((1..=GROUPS).map(|number| total(first, number))).await;
        first.shutdown().await.unwrap();
        for (number, expected) in (1..).zip(totals) {
            assert!(total(&founders[1], number).await >= expected && expected > number);
        }
    });
}

/// Moves a replica between two hosts while old frames keep arriving. If `crashes`, a host loses
/// power at some step of each creation and retirement.
async fn move_back_and_forth(crashes: bool) {
    let site = Site::new().await;
    let network = MemoryNetwork::new();
    let disks = [(); 4].map(|()| Disk::default());
    let settings = |host: usize| faults::inject(site.settings(host), &network, &disks[host]);
    let mut hosts = join_all((0..3).map(|host| ready_host(settings(host)))).await;
    let first = hosts[0].clone();
    create(&first, [1], "sum").await;
    eventually("the replica", async || stored_id(&hosts[2])).await;
    hosts.push(ready_host(settings(3)).await);
    let host_ids: Vec<_> = hosts.iter().map(|host| host.id().unwrap()).collect();

    let moves = async {
        let mut used = vec![host_ids[2]];
        for step in 0..2 * rounds(2) {
            let [from, to] = if step % 2 == 0 { [2, 3] } else { [3, 2] };
            if crashes {
                disks[to].cut_power_in_next_change(step * 2 % 9);
                disks[from].cut_power_in_next_change(step * 2 % 13);
            }

            let restart = async {
                for host in [to, from].into_iter().filter(|_| crashes) {
                    timeout(PATIENCE, hosts[host].stopped()).await.unwrap();
                    disks[host].restore_power(step);
                    hosts[host] = ready_host(settings(host)).await;
                }
            };
            futures::join!(shift(&first, host_ids[from], host_ids[to]), restart);
            let is_retired = async || stored_id(&hosts[from]).is_none().then_some(());
            eventually("the retirement", is_retired).await;

            let id = stored_id(&hosts[to]).unwrap();
            assert!(!used.contains(&id), "{id} is used again");
            used.push(id);

            let acknowledged = total(&first, 1).await;
            assert!(total(&hosts[to], 1).await >= acknowledged);
            // The next replica on this host must not find this snapshot.
            sum_of(&hosts[to], 1).await.node().unwrap().snapshot().await.unwrap();
        }
    };
    under_load(&first, 1, moves).await;
}

#[test]
#[ignore = "slow"]
fn replica_moves_back_and_forth_among_delayed_frames() {
    simulate(async {
        Box::pin(move_back_and_forth(false)).await;
    });
}

#[test]
#[ignore = "slow"]
fn replica_moves_back_and_forth_with_a_crash_at_each_change_of_meta() {
    simulate(async {
        Box::pin(move_back_and_forth(true)).await;
    });
}

#[test]
#[ignore = "slow"]
fn offline_host_sees_departure_and_return_together_and_is_called_by_either_id() {
    simulate(async {
        let site = Site::new().await;
        let start = async |host| {
            let mut settings = site.settings(host);
            settings.host.balance_leaders = false;
            let node = Opener::new(settings).kinds(kinds()).app(Words::default()).await.unwrap();
            ready(&node).await;
            node.host().clone()
        };
        let mut hosts = join_all((0..3).map(start)).await;
        create(&hosts[0], [1], "sum").await;
        assert_eq!(add(&hosts[2], 1, 10).await, 11);
        sum_of(&hosts[2], 1).await.node().unwrap().snapshot().await.unwrap();
        hosts.push(start(3).await);
        let [third, fourth] = [2, 3].map(|host| hosts[host].id().unwrap());

        hosts[2].shutdown().await.unwrap();
        shift(&hosts[0], third, fourth).await;
        // The next replica needs a snapshot.
        for host in [0, 1, 3] {
            let sum = sum_of(&hosts[host], 1).await;
            eventually("a snapshot", async || sum.node().unwrap().snapshot().await.ok()).await;
            sum.node().unwrap().trim(None).await.unwrap();
        }
        settled(async || hosts[0].move_replica(group(1), fourth, third).await).await.unwrap();
        hosts[2] = start(2).await;
        all_moved_to(&hosts[0], &[1, 2, 3]).await;

        // This start replays a catalog in which the host's replica is obsolete at first.
        hosts[2].shutdown().await.unwrap();
        hosts[2] = start(2).await;
        assert_eq!(total(&hosts[2], 1).await, 11);
        let returned = stored_id(&hosts[2]).unwrap();
        assert!(returned != third && hosts[0].host_of(returned) == third);

        let others = join_all(hosts[..2].iter().map(|host| sum_of(host, 1))).await;
        let others: Vec<_> = others.iter().map(|sum| sum.node().unwrap()).collect();
        let routed = settled(async || hosts[0].group::<Counter>(group(1)).await).await.unwrap();
        eventually("the returned replica to lead", async || {
            join_all(others.iter().map(|node| node.transfer(third))).await;
            let ballot = others[0].watch().borrow().leader?;
            (ballot.leader() == returned && routed.leader() == Some(third)).then_some(())
        })
        .await;

        hosts[2].serve_calls(|_, _| at_once(Bytes::from("third")).boxed());
        let call = async || hosts[0].call(returned, Bytes::new(), PATIENCE).await.ok();
        assert_eq!(eventually("a reply", call).await, "third");
    });
}

/// Counts commands in a state that outlives its replica, as one in files would.
#[derive(Clone, Default)]
struct Lasting(Arc<Mutex<(Slot, usize)>>);

#[async_trait::async_trait]
impl StateMachine for Lasting {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = usize;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        let mut state = self.0.lock().unwrap();
        *state = (batch.slot, state.1 + batch.commands.len());
        batch.commands
    }

    async fn query(&self, (): ()) -> usize {
        self.0.lock().unwrap().1
    }

    fn applied(&self) -> Slot {
        self.0.lock().unwrap().0
    }
}

#[test]
fn durable_state_machine_continues_from_the_state_of_the_earlier_replica() {
    simulate(async {
        let site = Site::new().await;
        let start = async |host| {
            let machine = Lasting::default();
            let kinds = Kinds::new().machine("lasting", move |_| machine.clone());
            let host = Opener::new(site.settings(host)).kinds(kinds).host().await.unwrap();
            timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
            host
        };
        let mut hosts = join_all((0..3).map(start)).await;
        create(&hosts[0], [1], "lasting").await;
        hosts.push(start(3).await);

        let client = async |host: usize| {
            settled(async || hosts[host].node::<Lasting>(group(1)).await).await.unwrap().client()
        };
        for [from, to] in [[2, 3], [3, 2]] {
            let old = client(from).await;
            eventually("a reply", async || old.execute(()).await.ok()).await;
            shift(&hosts[0], hosts[from].id().unwrap(), hosts[to].id().unwrap()).await;
        }

        let stayed = client(0).await;
        let returned = client(2).await;
        let expected = eventually("a count", async || stayed.query(()).await.ok()).await;
        assert_eq!(eventually("a count", async || returned.query(()).await.ok()).await, expected);
        assert!(expected >= 2);
    });
}
