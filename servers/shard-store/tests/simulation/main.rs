//! Simulates the store's real gateways, shards and placement loop under faults, from a seed.
//!
//! `SEEDS` sets the number of seeds and `FIRST_SEED` the first one.

mod backups;
mod contention;
mod current_reads;
mod executor;
mod spans;
mod workload;
mod world;

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use paxos::core::sim::Rng;
use paxos::sharding::placement::MapCommand;
use paxos::sim::transactions::{Isolation, Outcome, check_appends, check_bank};
use shard_store::{Environment as _, Layout, Placer, Store, key};

use self::executor::Executor;
use self::workload::{Client, History, TOTAL};
use self::world::{HOSTS, Host, World};

const SECOND: Duration = Duration::from_secs(1);
const UNLOCKED_WITHIN: Duration = Duration::from_secs(10);

/// One seed's cluster.
struct Run {
    rng: Rng,
    hosts: [Host; HOSTS],
    stores: Vec<Store<Host>>,
    history: Arc<Mutex<History>>,
    layout: Layout,
    lists: u64,
    think: Duration,
    faults_end: Duration,
    /// Further time after the faults, before the cluster must be clean.
    settling: Duration,
    /// The largest clock error, in microseconds.
    error_max: u64,
}

impl Run {
    /// Draws a cluster whose clocks err by up to `skew` times their bound.
    fn new(seed: u64, skew: u64) -> Self {
        let (mut rng, executor) = (Rng::new(seed), Executor::default());
        let bound = Duration::from_millis(*rng.pick(&[1, 10, 40]));
        let mut world = World::new(rng.fork(), bound);
        world.fault_rate = *rng.pick(&[0, 3, 10, 40]);
        world.latency = Duration::from_millis(*rng.pick(&[2, 10, 40]));
        let pace = world.latency.max(bound);
        if seed.is_multiple_of(3) {
            world.raised_at = [0, 100, 300].map(|paces| SECOND + pace * paces);
        }
        let world = Arc::new(Mutex::new(world));
        let host = |id| Host { id, executor: executor.clone(), world: Arc::clone(&world) };
        let boundaries = key::even_boundaries(rng.between(1, 3) as u16);
        // About 80 requests per client, either close together or spread over many timeouts.
        let think = *rng.pick(&[pace * 20, SECOND * 3]);
        Self {
            hosts: std::array::from_fn(host),
            stores: Vec::new(),
            history: Arc::default(),
            layout: Layout { boundaries, split_bytes: *rng.pick(&[30, 100, 300, 600]) },
            lists: rng.between(2, 8),
            think,
            faults_end: SECOND + pace * 300 + think * 4,
            settling: Duration::ZERO,
            error_max: bound.as_micros() as u64 * skew,
            rng,
        }
    }

    /// Starts a cluster of 16 shards without faults or clients.
    fn quiet() -> Self {
        let mut run = Self::new(0, 0);
        *run.hosts[0].world() = World::new(run.rng.fork(), Duration::from_millis(1));
        run.layout = Layout { boundaries: key::even_boundaries(16), split_bytes: usize::MAX };
        run.faults_end = Duration::ZERO;
        run.stores = (0..HOSTS).map(|id| run.start(id)).collect();
        run.run_for(SECOND * 5);
        run
    }

    fn client(&mut self, store: &Store<Host>) -> Client {
        let (history, rng) = (Arc::clone(&self.history), self.rng.fork());
        Client { store: store.clone(), history, rng, lists: self.lists, pipelines: false }
    }

    fn start(&mut self, id: usize) -> Store<Host> {
        let (host, store) = (self.hosts[id].clone(), Store::new(self.hosts[id].clone()));
        host.spawn(store.clone().maintain().boxed());
        host.spawn(Placer::run(store.clone(), self.layout.clone()).boxed());
        let keeps_bound = u128::from(self.error_max) <= host.world().bound.as_micros();
        for pipelines in [false, false, keeps_bound] {
            let client = Client { pipelines, ..self.client(&store) };
            host.spawn(client.run(self.think, self.faults_end).boxed());
        }
        self.set_clock(id);
        store
    }

    fn set_clock(&mut self, id: usize) {
        let random = self.rng.between(0, self.error_max * 2);
        let error = *self.rng.pick(&[0, self.error_max * 2, random]);
        self.hosts[id].world().errors[id] = error.cast_signed() - self.error_max.cast_signed();
    }

    fn run_for(&mut self, span: Duration) {
        self.hosts[0].executor.run_for(span, &mut self.rng);
    }

    fn inject_fault(&mut self) {
        let id = self.rng.below(HOSTS as u64) as usize;
        let host = self.hosts[id].clone();
        match self.rng.below(8) {
            0 | 1 => {
                host.executor.kill(|owner| owner == Some(id));
                host.world().restart(id);
                self.stores[id] = self.start(id);
            }
            2 => {
                let span = self.rng.duration(Duration::ZERO, self.faults_end / 3);
                host.executor.pause(id, span);
                host.world().disturb_until(host.elapsed() + span);
            }
            3 => host.world().is_cut_off[id] = true,
            4 => host.world().rotation[id] += 1,
            5 => self.set_clock(id),
            _ => {
                let mut world = host.world();
                (world.rotation, world.is_cut_off) = ([self.rng.below(3); HOSTS], [false; HOSTS]);
            }
        }
    }

    /// Plans to merge any shard, as a delayed command may. A large one is soon split again, often
    /// at the same key.
    fn merge_a_shard(&mut self) {
        let host = self.hosts[0].clone();
        let shards: Vec<_> = self.stores[0].map().shards().map(|(group, _)| group).collect();
        if shards.len() > 1 && host.allows_current_reads() {
            let merge = MapCommand::Merge(*self.rng.pick(&shards[1..]));
            self.hosts[0].spawn(async move { drop(host.map(Some(merge)).await) }.boxed());
        }
    }

    fn locks_and_decisions(&self) -> (usize, usize) {
        let world = self.hosts[0].world();
        let map = world.maps.last().expect("there is a map");
        let groups = world
            .groups
            .iter()
            .filter(|(id, _)| !map.merges().any(|of| of.is_published && of.source == **id));
        let usages = groups.map(|(_, group)| group.newest.usage());
        usages.fold((0, 0), |sum, usage| (sum.0 + usage.locks, sum.1 + usage.decisions))
    }

    /// Runs the faults and the recovery, and checks that the cluster becomes clean and serves.
    fn run(&mut self) -> Result<(), String> {
        let require = |holds: bool, what: &str| holds.then_some(()).ok_or_else(|| what.to_owned());
        self.stores = (0..HOSTS).map(|id| self.start(id)).collect();
        while self.hosts[0].elapsed() < self.faults_end {
            let gap = self.rng.duration(Duration::ZERO, self.faults_end / 5);
            self.run_for(gap);
            self.inject_fault();
            self.merge_a_shard();
        }
        let mut world = self.hosts[0].world();
        (world.fault_rate, world.rotation, world.is_cut_off) = (0, [0; HOSTS], [false; HOSTS]);
        // A delayed command may still take a lock, so the faults end only when it has arrived.
        let disturbed = world.disturbed_until.saturating_sub(self.hosts[0].elapsed());
        drop(world);
        self.run_for(disturbed + self.settling + UNLOCKED_WITHIN);
        require(self.locks_and_decisions().0 == 0, "a lock remains after the faults")?;
        self.run_for(SECOND * 8);
        require(self.locks_and_decisions().1 == 0, "a decision is never collected")?;
        let (host, store) = (self.hosts[0].clone(), self.stores[0].clone());
        let now = host.now().earliest.before(SECOND * 3);
        let has_garbage = host.world().groups.values().any(|group| group.newest.has_garbage(now));
        require(!has_garbage, "an old version is never collected")?;
        require(store.map().plans().next().is_none(), "a split never ends")?;
        require(store.map().merges().next().is_none(), "a merge never ends")?;
        let (requests, result) = self.client(&store).final_requests().remote_handle();
        host.spawn(requests.boxed());
        self.run_for(SECOND * 8);
        let result = result.now_or_never().ok_or("the last requests do not end")?;
        result.map_err(|error| format!("a request fails after the faults: {error}"))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.hosts[0].executor.kill(|_| true);
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs several seeds at a time, and yields each with its cluster and its result, in order.
fn run_seeds(seeds: Range<u64>, skew: u64) -> impl Iterator<Item = (u64, Run, Result<(), String>)> {
    const THREADS: usize = 8;

    let start = move |seed| {
        std::thread::spawn(move || {
            let mut run = Run::new(seed, skew);
            let recovered = run.run();
            (seed, run, recovered)
        })
    };

    let end = seeds.end;
    let batches = seeds.step_by(THREADS).map(move |first| (first..end).take(THREADS));
    let threads = batches.flat_map(move |batch| batch.map(start).collect::<Vec<_>>());
    threads.map(|thread| thread.join().expect("no seed panics"))
}

/// Runs the seeds, and returns the number whose history is not strictly serializable.
#[expect(clippy::print_stdout, reason = "the summary of a long run")]
fn simulate(skew: u64, isolation: Isolation, seeds: u64) -> usize {
    let first = setting("FIRST_SEED", 0);
    let (mut not_strict, mut commits, mut unknown, mut transfers, mut shards) = (0, 0, 0, 0, 0);
    let mut current_reads = 0;
    let mut merges = 0;
    for (seed, run, recovered) in run_seeds(first..first + setting("SEEDS", seeds), skew) {
        let history = run.history.lock().expect("no task has panicked");
        let checked = check_appends(&history.appends, isolation);
        let checked = checked.and_then(|()| check_bank(TOTAL, &history.balances));
        if let Err(what) = checked.map_err(|anomaly| anomaly.to_string()).and(recovered) {
            panic!("seed {seed}: {what}");
        }
        not_strict += usize::from(
            skew > 1 && check_appends(&history.appends, Isolation::StrictSerializable).is_err(),
        );
        let count = |outcome| history.appends.iter().filter(|of| of.outcome == outcome).count();
        commits += count(Outcome::Committed);
        unknown += count(Outcome::Unknown);
        current_reads += run.hosts[0].world().current_reads;
        merges += run.hosts[0].world().retired.len();
        transfers += history.transfers;
        shards += run.stores[0].map().shards().count();
    }
    println!(
        "skew {skew}: {commits} list transactions committed, {unknown} unknown, {transfers} \
         transfers, {current_reads} current reads, {shards} shards, {merges} merges, \
         {not_strict} seeds not strictly serializable"
    );
    assert!(commits > 0 && transfers > 0 && current_reads > 0, "the clients did nothing");
    assert!(merges > 0, "no shard was merged");
    not_strict
}

#[test]
fn histories_are_strictly_serializable_while_clocks_keep_their_bound() {
    simulate(1, Isolation::StrictSerializable, 30);
}

#[test]
#[ignore = "long: more seeds"]
fn histories_of_many_seeds_are_strictly_serializable() {
    simulate(1, Isolation::StrictSerializable, 200);
}

#[test]
fn skew_of_ten_times_the_bound_breaks_only_the_order_in_real_time() {
    assert!(simulate(10, Isolation::Serializable, 50) > 0, "the skew had no visible effect");
}

#[test]
fn lock_that_arrives_long_after_its_gateway_gave_up_is_released() {
    assert_eq!(Run::new(6544, 1).run(), Ok(()));
}

/// The schedule of docs/sharding.md that needs rule K8. Random seeds rarely reach it.
#[test]
fn get_that_misses_a_delayed_write_orders_it_after_a_slow_snapshot() {
    let mut run = Run::quiet();
    run.hosts[0].world().slowness = [SECOND / 2, SECOND, Duration::ZERO];
    let write_w = (0, &[(0, true)][..]);
    let snapshot = (1, &[(0, false), (1, false)][..]);
    let (write_x, get) = ((2, &[(1, true)][..]), (2, &[(0, false)][..]));
    for (host, steps) in [write_w, snapshot, write_x, get] {
        let mut client = run.client(&run.stores[host].clone());
        let request = async move { client.append_and_read(steps).await.expect("it commits") };
        run.hosts[host].spawn(request.boxed());
        run.run_for(SECOND / 20);
    }
    run.run_for(SECOND * 3);
    let last = run.client(&run.stores[2].clone()).final_requests();
    run.hosts[2].spawn(last.map(|result| result.expect("they commit")).boxed());
    run.run_for(SECOND);
    let history = run.history.lock().expect("no task has panicked");
    if let Err(anomaly) = check_appends(&history.appends, Isolation::StrictSerializable) {
        panic!("{anomaly}");
    }
    assert!(history.appends.iter().all(|of| of.outcome == Outcome::Committed), "{history:?}");
}

/// Rule K3. Random seeds rarely leave a committed attempt's lock in place for this long.
#[test]
fn commit_is_carried_out_although_all_hosts_were_down_past_its_deadline() {
    let mut run = Run::quiet();
    run.hosts[0].world().slowness[0] = SECOND / 10;
    for (host, steps) in [(0, &[(0, true), (1, true)][..]), (2, &[(0, true)])] {
        let mut client = run.client(&run.stores[host].clone());
        run.hosts[host].spawn(async move { drop(client.append_and_read(steps).await) }.boxed());
        run.run_for(SECOND * 3 / 20);
        run.hosts[0].executor.kill(|owner| owner.is_some());
        run.run_for(SECOND * 5);
    }
    assert_eq!(run.locks_and_decisions().0, 1);

    run.stores = (0..HOSTS).map(|id| run.start(id)).collect();
    run.run_for(SECOND * 5);
    let last = run.client(&run.stores[2].clone()).final_requests();
    run.complete(last).expect("they commit");
    let history = run.history.lock().expect("no task has panicked");
    if let Err(anomaly) = check_appends(&history.appends, Isolation::StrictSerializable) {
        panic!("{anomaly}");
    }
}

#[test]
fn one_seed_has_one_history() {
    let history = || {
        let mut run = Run::new(7, 1);
        run.run().expect("the seed passes");
        format!("{:?}", run.history.lock())
    };
    assert_eq!(history(), history());
}
