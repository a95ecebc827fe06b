//! A watch's copy is always a state that has existed, and ends equal to the tables.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Bound;
use std::time::{Duration, SystemTime};

use futures::future::{join, join_all, try_join_all};
use paxos::sim::{Rng, simulate};
use paxos::tables::{
    AnyTable, ForEachRow, Key, MoveRows, Table, TableApp, Tables, Transaction, Update, Value, Watch,
};
use paxos::{AppClient, AppNode, Context, GroupId, HostService, Kinds, Opener, TestCluster};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

use super::cluster::{assert_mentions, restore, wipe};
use super::hotel::{
    self, EMILE, FAULTY, FIRST, FIXED, Hotel, INITIALS, MOVED, ROOMS, Release, book, found,
    restart, roll_out,
};

type Id = (u8, u16);
/// A number, and padding.
type Row = (u64, String);
type Write = (Id, Option<Row>);

const ROWS: Table<Id, Row> = Table::new("rows");
/// Has the same numbers, under keys that are not stored in their order.
const REVERSED: Table<Reverse<u16>, u64> = Table::new("reversed");
const ALARMS: Table<u8, SystemTime> = Table::new("alarms");

/// Longer than a long poll.
const QUIET: Duration = Duration::from_secs(4);

struct Sheet;

#[derive(Deserialize, Serialize)]
enum Command {
    Write(Vec<Write>),
    WriteAndFail(Vec<Write>),
    /// Gives so many rows of group 0 this number and so much padding.
    Fill(u16, u64, usize),
    /// Has a timer remove all rows.
    SetAlarm,
    Ring,
}

impl TableApp for Sheet {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&ROWS, &REVERSED, &ALARMS];
    const WATCHED: &[&dyn AnyTable] = &[&ROWS, &REVERSED];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), ()> {
        match command {
            Command::Write(writes) => write(tx, writes),
            Command::WriteAndFail(writes) => {
                write(tx, writes);
                return Err(());
            }
            Command::Fill(count, number, bytes) => {
                (0..count).for_each(|id| tx.insert(ROWS, &(0, id), &(number, "x".repeat(bytes))));
            }
            Command::SetAlarm => tx.insert(ALARMS, &0, &(cx.now() + Duration::from_secs(1))),
            Command::Ring => {
                tx.remove(ALARMS, &0);
                tx.remove_range(ROWS, ..);
            }
        }
        Ok(())
    }

    fn next_timer(view: &paxos::tables::View) -> Option<(SystemTime, Command)> {
        Some((view.get(ALARMS, &0)?, Command::Ring))
    }
}

fn write(tx: &mut Transaction, writes: Vec<Write>) {
    for (id, row) in writes {
        if let Some(row) = row {
            tx.insert(ROWS, &id, &row);
            tx.insert(REVERSED, &Reverse(id.1), &row.0);
        } else {
            tx.remove(ROWS, &id);
        }
    }
}

type SheetNode = AppNode<Tables<Sheet>>;

fn set(id: Id, number: u64) -> Write {
    (id, Some((number, String::new())))
}

async fn run(node: &SheetNode, command: Command) {
    node.execute(command).await.unwrap().unwrap();
}

async fn start(size: usize) -> (TestCluster, Vec<SheetNode>, AppClient<Tables<Sheet>>) {
    let cluster = TestCluster::new(size).unwrap();
    let nodes = cluster.start_tables::<Sheet>().await.unwrap();
    let client = paxos::connect(cluster.settings(0)).await.unwrap();
    (cluster, nodes, client)
}

async fn next<K: Key, V: Value>(watch: &mut Watch<K, V>) -> Update<K, V> {
    timeout(PATIENCE, watch.next()).await.expect("an update arrives").unwrap()
}

async fn assert_quiet<K: Key + Debug, V: Value + Debug>(watch: &mut Watch<K, V>) {
    timeout(QUIET, watch.next()).await.unwrap_err();
}

/// Applies updates until the row `id` has this number.
async fn follow(watch: &mut Watch<Id, Row>, copy: &mut BTreeMap<Id, Row>, id: Id, number: u64) {
    while copy.get(&id).is_none_or(|row| row.0 != number) {
        next(watch).await.apply_to(copy);
    }
}

#[test]
fn watch_gets_its_rows_and_then_each_change_of_a_command_or_timer_that_succeeds() {
    simulate(async {
        let (_cluster, nodes, client) = start(3).await;
        run(&nodes[0], Command::Write(vec![set((1, 1), 1), set((2, 1), 2)])).await;

        let mut watches = [client.watch_prefix(ROWS, &1), nodes[2].watch_prefix(ROWS, &1)];
        for watch in &mut watches {
            assert_eq!(next(watch).await, Update::Reset([((1, 1), (1, String::new()))].into()));
        }

        let commands = vec![
            Command::Write(vec![set((1, 2), 99), set((1, 2), 3), set((2, 2), 99)]),
            Command::WriteAndFail(vec![set((1, 2), 99), ((1, 1), None)]),
            Command::Write(vec![set((1, 2), 99), set((1, 2), 4)]),
        ];
        nodes[1].execute_all(commands).await.unwrap();
        for watch in &mut watches {
            assert_eq!(next(watch).await, Update::Changes(vec![set((1, 2), 3), set((1, 2), 4)]));
        }

        let other = nodes[0].execute_at(Command::Write(vec![set((0, 0), 5)])).await.unwrap();
        for watch in &mut watches {
            assert_quiet(watch).await;
            assert!(watch.position().unwrap().slot() > other.slot);
        }

        run(&nodes[0], Command::SetAlarm).await;
        for watch in &mut watches {
            assert_eq!(next(watch).await, Update::Changes(vec![((1, 1), None), ((1, 2), None)]));
        }
        assert_mentions(&client.watch(ALARMS, ..).next().await.unwrap_err(), "`TableApp::WATCHED`");
    });
}

#[test]
fn copies_of_any_range_equal_a_model_at_their_positions() {
    simulate(async {
        let (_cluster, nodes, client) = start(1).await;
        let mut rng = Rng::new(1);
        let draw_id = |rng: &mut Rng| (rng.below(3) as u8, *rng.pick(&[0, 1, 255, 256, 65_535]));
        let mut draw_bound = || {
            let id = draw_id(&mut rng);
            *rng.pick(&[Bound::Included(id), Bound::Excluded(id), Bound::Unbounded])
        };
        let ranges: Vec<_> = (0..30).map(|_| (draw_bound(), draw_bound())).collect();
        let mut copies: Vec<_> =
            ranges.iter().map(|range| (client.watch(ROWS, *range), BTreeMap::new())).collect();

        let mut model = BTreeMap::new();
        for number in 0..25 {
            let mut draw_write = |_| {
                let id = draw_id(&mut rng);
                if rng.chance(700) { set(id, number) } else { (id, None) }
            };
            let writes: Vec<_> = (0..3).map(&mut draw_write).collect();
            Update::Changes(writes.clone()).apply_to(&mut model);

            // The watches wait, so the write must wake exactly those that it concerns.
            let updating = copies.iter_mut().map(async |(watch, copy)| {
                let following = async {
                    loop {
                        watch.next().await.unwrap().apply_to(copy);
                    }
                };
                let _elapsed: Result<(), _> = timeout(Duration::from_millis(600), following).await;
            });
            let writing = async {
                sleep(Duration::from_millis(100)).await;
                run(&nodes[0], Command::Write(writes)).await;
            };
            join(join_all(updating), writing).await;

            for (range, (_, copy)) in ranges.iter().zip(&copies) {
                let is_within = |id: &Id| std::ops::RangeBounds::contains(range, id);
                let expected = model.iter().filter(|(id, _)| is_within(id));
                assert!(copy.iter().eq(expected), "{range:?} has {copy:?} of {model:?}");
            }
        }

        let range = Reverse(256)..Reverse(0);
        let mut watch = client.watch(REVERSED, range.clone());
        let expected: BTreeMap<_, _> =
            nodes[0].read(|view| view.range(REVERSED, range).collect()).await.unwrap();
        assert_eq!(expected.len(), 3);
        assert_eq!(next(&mut watch).await, Update::Reset(expected));
    });
}

#[test]
fn range_and_slots_of_several_pages_arrive_whole_under_steady_writes() {
    const COUNT: u16 = 30;
    const BYTES: usize = 40 << 10;

    simulate(async {
        let (_cluster, nodes, client) = start(1).await;
        run(&nodes[0], Command::Fill(COUNT, 0, BYTES)).await;

        // The first and the last row, which are on different pages, always have the same number.
        let updates = Cell::new(0);
        let writing = async {
            let mut number = 0;
            while updates.get() < 5 {
                number += 1;
                let writes = vec![set((0, 0), number), set((0, COUNT - 1), number)];
                run(&nodes[0], Command::Write(writes)).await;
            }
            run(&nodes[0], Command::Fill(COUNT, u64::MAX, BYTES)).await;
        };
        let watching = async {
            let mut watch = client.watch(ROWS, ..);
            let mut copy = BTreeMap::new();
            while copy.values().all(|row: &Row| row.0 != u64::MAX) {
                let update = next(&mut watch).await;
                assert_eq!(
                    matches!(update, Update::Reset(_)),
                    updates.replace(updates.get() + 1) == 0
                );
                update.apply_to(&mut copy);
                assert_eq!(copy.len(), usize::from(COUNT));
                assert_eq!(copy[&(0, 0)].0, copy[&(0, COUNT - 1)].0);
            }
            assert!(copy.values().all(|row| row.0 == u64::MAX && row.1.len() == BYTES));
        };
        Box::pin(join(writing, watching)).await;
    });
}

#[test]
fn absent_consumer_gets_its_rows_again_while_a_quiet_range_keeps_its_place() {
    simulate(async {
        let (_cluster, nodes, client) = start(1).await;
        let mut absent = client.watch_prefix(ROWS, &0);
        let mut quiet = client.watch_prefix(ROWS, &1);
        next(&mut absent).await;
        next(&mut quiet).await;

        let writing = async {
            for number in 0..34 {
                run(&nodes[0], Command::Fill(1, number, 1 << 20)).await;
            }
            run(&nodes[0], Command::Write(vec![set((1, 0), 1)])).await;
        };
        assert_eq!(join(next(&mut quiet), writing).await.0, Update::Changes(vec![set((1, 0), 1)]));
        assert!(matches!(next(&mut absent).await, Update::Reset(rows) if rows[&(0, 0)].0 == 33));

        run(&nodes[0], Command::Fill(1, 0, 2 << 20)).await;
        assert_mentions(&absent.next().await.unwrap_err(), "too large for a watch");
    });
}

#[test]
#[ignore = "slow"]
fn remote_watch_outlives_restarts_a_wiped_node_and_a_restore() {
    simulate(async {
        let (cluster, mut nodes, client) = start(3).await;
        let mut watch = client.watch(ROWS, ..);
        next(&mut watch).await;

        for index in 0..3 {
            cluster.stop(index).await;
            let write = set((0, index as u16), 1);
            run(&nodes[(index + 1) % 3], Command::Write(vec![write.clone()])).await;
            assert_eq!(next(&mut watch).await, Update::Changes(vec![write]));
            nodes[index] = cluster.restart_tables(index).await.unwrap();
            assert_quiet(&mut watch).await;
        }

        wipe(&cluster, 0).await;
        nodes[0] = cluster.restart_tables(0).await.unwrap();
        run(&nodes[0], Command::Write(vec![set((1, 0), 2)])).await;
        follow(&mut watch, &mut BTreeMap::new(), (1, 0), 2).await;

        restore(&cluster, nodes[0].node().unwrap()).await;
        let nodes = cluster.start_tables::<Sheet>().await.unwrap();
        assert!(matches!(next(&mut watch).await, Update::Reset(rows) if rows.len() == 4));
        run(&nodes[0], Command::Write(vec![set((1, 0), 3)])).await;
        assert_eq!(next(&mut watch).await, Update::Changes(vec![set((1, 0), 3)]));
    });
}

/// Starts three hosts, and creates a group with one replica.
async fn start_hosts() -> (TestCluster, Vec<HostService>, GroupId) {
    let mut cluster = TestCluster::new(3).unwrap();
    cluster.settings_mut().group_replicas = 1;
    let open = |index| {
        let kinds = Kinds::new().tables::<Sheet>("sheet");
        Opener::new(cluster.settings(index)).kinds(kinds).host()
    };
    let hosts = try_join_all((0..3).map(open)).await.unwrap();
    try_join_all(hosts.iter().map(HostService::ready)).await.unwrap();
    hosts.iter().for_each(HostService::serve_clients);

    let id = GroupId::new(1);
    eventually("a group", async || hosts[0].create(id, "sheet").await.ok()).await;
    (cluster, hosts, id)
}

#[test]
#[ignore = "slow"]
fn more_forwarded_watches_than_a_host_holds_delay_no_command() {
    simulate(async {
        let (_cluster, hosts, id) = start_hosts().await;
        let holder = hosts[0].placement(id).unwrap().voters[0];
        let host = hosts.iter().find(|host| host.id() != Some(holder)).unwrap();
        let group = host.group::<Tables<Sheet>>(id).await.unwrap();
        let write = async || group.execute(Command::Write(vec![set((0, 0), 0)])).await;
        write().await.unwrap().unwrap();

        let has_rows = Cell::new(0);
        let follow = async |row| {
            let mut watch = group.watch(ROWS, (1, row)..=(1, row));
            next(&mut watch).await;
            has_rows.set(has_rows.get() + 1);
            watch.next().await
        };
        let writing = async {
            eventually("a full host", async || (has_rows.get() >= 32_768).then_some(())).await;
            timeout(Duration::from_millis(200), write()).await
        };
        tokio::select! {
            _ = join_all((0..33_000).map(follow)) => panic!("no watched row changes"),
            written = writing => assert_eq!(written, Ok(Ok(Ok(())))),
        }
    });
}

#[test]
fn watches_of_a_created_group_follow_its_replica_to_another_host() {
    simulate(async {
        let (cluster, hosts, id) = start_hosts().await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let remote = client.group::<Tables<Sheet>>(id).await.unwrap();
        let local = try_join_all(hosts.iter().map(|host| host.group::<Tables<Sheet>>(id))).await;
        let groups = local.unwrap().into_iter().chain([remote.clone()]);
        let mut copies: Vec<_> =
            groups.map(|group| (group.watch(ROWS, ..), BTreeMap::new())).collect();

        for number in 0..2 {
            let from = hosts[0].placement(id).unwrap().voters[0];
            let to = hosts.iter().filter_map(HostService::id).find(|host| *host != from).unwrap();
            eventually("an order", async || hosts[0].move_replica(id, from, to).await.ok()).await;
            let has_moved = async || (hosts[0].placement(id)?.voters == [to]).then_some(());
            eventually("the move", has_moved).await;

            remote.execute(Command::Write(vec![set((0, 0), number)])).await.unwrap().unwrap();
            for (watch, copy) in &mut copies {
                follow(watch, copy, (0, 0), number).await;
            }
        }
    });
}

fn texts<const N: usize>(rows: [(&str, &str); N]) -> BTreeMap<String, String> {
    rows.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

#[test]
fn migration_changes_rows_like_a_command_and_a_moved_table_shows_only_what_reads_see() {
    const MIGRATING: Release = Release {
        level: 1,
        migrations: &[
            &ForEachRow::new("fill", 1, ROOMS, |tx, room, guest| {
                tx.insert(INITIALS, &room, &hotel::initial::<FIXED>(&guest));
            }),
            &MoveRows::new("move", 1, ROOMS, MOVED, |room, guest| (room, guest)),
        ],
        ..FIRST
    };

    simulate(async {
        let (cluster, _first) = found::<FAULTY>(3, FIRST).await;
        let nodes = roll_out::<FAULTY>(&cluster, MIGRATING).await;
        let [mut rooms, mut initials, mut moved] =
            [ROOMS, INITIALS, MOVED].map(|table| nodes[0].watch_starting_with(table, "1"));
        assert_eq!(next(&mut rooms).await, Update::Reset(texts([("1", "Ada")])));
        assert_eq!(next(&mut initials).await, Update::Reset(texts([])));
        assert_quiet(&mut moved).await;

        eventually("the raise", async || nodes[0].node()?.raise_level(1).await.ok()).await;
        assert_eq!(
            next(&mut initials).await,
            Update::Changes(vec![("1".into(), Some("A".into()))])
        );
        assert_eq!(next(&mut moved).await, Update::Reset(texts([("1", "Ada")])));
        assert_mentions(&rooms.next().await.unwrap_err(), "has moved its rows away");
    });
}

#[test]
fn watch_shows_nothing_of_a_command_that_panics_or_that_only_one_build_accepts() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let client = paxos::connect::<Tables<Hotel<FAULTY>>>(cluster.settings(0)).await.unwrap();
        let mut watches = [nodes[0].watch(ROOMS, ..), client.watch(ROOMS, ..)];
        nodes[0].execute(hotel::Command::CheckIn("2".into(), EMILE.into())).await.unwrap_err();

        // Only the first node still accepts an empty name, so it differs and is repaired.
        let second = restart::<FIXED>(&cluster, 1, FIRST).await;
        let _third = restart::<FIXED>(&cluster, 2, FIRST).await;
        let writing = async {
            sleep(QUIET).await;
            let refused = second.execute(hotel::Command::Book("3".into(), String::new())).await;
            assert_eq!(refused, Ok(Err(())));
            book(&second, "4", "Bob").await;
        };
        let watching = watches.iter_mut().map(async |watch| {
            let mut copy = BTreeMap::new();
            while copy != texts([("1", "Ada"), ("4", "Bob")]) {
                assert!(copy.is_empty() || copy == texts([("1", "Ada")]), "{copy:?}");
                next(watch).await.apply_to(&mut copy);
            }
        });
        Box::pin(join(writing, join_all(watching))).await;
    });
}

#[test]
fn screened_client_watches_only_its_own_rows() {
    use paxos::service::screen::Request;

    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let opener = Opener::new(cluster.settings(0)).screen_clients(|_, _, request| {
            let is_own =
                matches!(request, Request::Watch(scope) if scope.is_within_prefix(ROWS, &1));
            is_own.then_some(()).ok_or_else(|| "not your rows".to_owned())
        });
        let node = opener.tables::<Sheet>().await.unwrap();
        node.ready().await.unwrap();
        let client = paxos::connect::<Tables<Sheet>>(cluster.settings(0)).await.unwrap();

        let mut own = client.watch_prefix(ROWS, &1);
        assert_eq!(next(&mut own).await, Update::Reset(BTreeMap::new()));
        run(&node, Command::Write(vec![set((1, 1), 1), set((2, 1), 2)])).await;
        assert_eq!(next(&mut own).await, Update::Changes(vec![set((1, 1), 1)]));

        for mut other in [client.watch_prefix(ROWS, &2), client.watch(ROWS, ..)] {
            let end = other.next().await.unwrap_err();
            assert!(end.to_string().contains("not your rows"), "{end}");
        }
    });
}
