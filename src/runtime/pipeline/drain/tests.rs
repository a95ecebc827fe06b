//! The controller in front of a model: one log, a link that commits it, and a state machine.

use testkit::Rng;

use super::*;
use crate::types::metrics::apply_time::Work;

const TIMEOUT: Duration = Duration::from_secs(5);
const MILLI: Duration = Duration::from_millis(1);
const SEEDS: u64 = 16;

/// What the cluster can do.
#[derive(Clone, Copy, Debug)]
struct Speeds {
    nodes: usize,
    latency: Duration,
    per_batch: Duration,
    /// Whether the node knows that a batch costs nothing.
    applies_singly: bool,
    command_bytes: u64,
    bytes_per_second: u64,
}

const FAST: Speeds = Speeds {
    nodes: 1,
    latency: MILLI,
    per_batch: Duration::ZERO,
    applies_singly: false,
    command_bytes: 50,
    bytes_per_second: 1 << 30,
};

#[derive(Clone, Copy)]
struct Call {
    cost: Duration,
    deadline: Time,
}

struct Node {
    drain: Drain,
    queue: VecDeque<Call>,
    answered_bytes: u64,
    work: OwnWork,
    counts: Counts,
}

struct Entry {
    node: usize,
    /// Those whose callers still wait.
    calls: Vec<Call>,
    work: Work,
    committed_at: Time,
    applied_at: Time,
}

#[derive(Debug, Default)]
struct Counts {
    acknowledged: u64,
    refused: u64,
    timed_out: u64,
    /// The longest time from a commit until it was applied, which a read would wait for.
    backlog_max: Duration,
}

struct Model {
    speeds: Speeds,
    now: Time,
    nodes: Vec<Node>,
    log: Vec<Entry>,
    committed: usize,
    applied: usize,
    link_free_at: Time,
    /// The time that the state machine has worked.
    busy: Duration,
    backlog_max: Duration,
}

impl Model {
    fn new(speeds: Speeds) -> Self {
        let node = |_| {
            let mut drain = Drain::new();
            drain.set_timeout(TIMEOUT, speeds.latency * 2);
            drain.set_applies_singly(speeds.applies_singly);
            Node {
                drain,
                queue: VecDeque::new(),
                answered_bytes: 0,
                work: OwnWork::default(),
                counts: Counts::default(),
            }
        };
        Self {
            speeds,
            now: Time::ZERO,
            nodes: (0..speeds.nodes).map(node).collect(),
            log: Vec::new(),
            committed: 0,
            applied: 0,
            link_free_at: Time::ZERO,
            busy: Duration::ZERO,
            backlog_max: Duration::ZERO,
        }
    }

    fn amount(&self, commands: usize) -> Amount {
        Amount { bytes: self.speeds.command_bytes * commands as u64, commands: commands as u64 }
    }

    fn offer(&mut self, index: usize, cost: Duration) {
        let queued = self.amount(self.nodes[index].queue.len() + 1);
        let deadline = self.now.after(TIMEOUT);

        let node = &mut self.nodes[index];
        node.drain.on_arrival(deadline, self.now);
        if node.drain.is_too_late(queued.bytes, deadline, self.now) {
            node.counts.refused += 1;
        } else {
            node.queue.push_back(Call { cost, deadline });
        }
    }

    fn tick(&mut self) {
        for index in 0..self.nodes.len() {
            while self.send_batch(index) {}
        }

        self.now = self.now.after(MILLI);
        let now = self.now;
        self.committed = self.log.partition_point(|entry| entry.committed_at <= now);
        self.answer();

        for node in &mut self.nodes {
            node.drain.on_applied(Slot::new(self.applied as u64), node.work);
            node.drain.on_answered(node.answered_bytes, now);
            node.drain.on_committed(Slot::new(self.committed as u64));
            while node.queue.front().is_some_and(|call| call.deadline <= now) {
                node.queue.pop_front();
                node.drain.on_expired(TIMEOUT, now);
                node.counts.refused += 1;
            }
            if node.queue.is_empty() {
                node.drain.on_queue_empty(now);
            }
        }
    }

    fn answer(&mut self) {
        for entry in &mut self.log[self.applied..] {
            let is_applied = entry.applied_at <= self.now;
            let expired = entry.calls.partition_point(|call| call.deadline < self.now);
            let answered = if is_applied { entry.calls.len() } else { expired };
            entry.calls.drain(..answered);
            let node = &mut self.nodes[entry.node];
            node.answered_bytes += answered as u64 * self.speeds.command_bytes;
            node.counts.timed_out += expired as u64;
            node.counts.acknowledged += (answered - expired) as u64;

            if is_applied {
                self.backlog_max = self.backlog_max.max(entry.applied_at.since(entry.committed_at));
                self.busy += Duration::from_nanos(entry.work.nanos);
                self.applied += 1;
                node.work.total.nanos += entry.work.nanos;
                node.work.total.batches += 1;
                node.work.total.commands += entry.work.commands;
                node.work.ended = self.now;
            }
        }
    }

    fn send_batch(&mut self, index: usize) -> bool {
        let own = self.amount(1);
        let now = self.now;
        let Node { drain, queue, counts, .. } = &mut self.nodes[index];
        let mut calls = Vec::new();
        while let Some(&call) = queue.front()
            && drain.has_room(1, Variant::default(), call.deadline, now)
        {
            queue.pop_front();
            if drain.misses_deadline(own, call.deadline, now) {
                counts.refused += 1;
            } else {
                drain.on_sent(own, Variant::default(), call.deadline);
                calls.push(call);
            }
        }
        if calls.is_empty() {
            return false;
        }

        let slot = self.log.len() as u64 + 1;
        drain.on_batch(slot, now);
        drain.on_proposed(slot, Slot::new(slot));

        let commands = calls.len() as u64;
        let transfer = Duration::from_secs(own.bytes * commands);
        let transfer = transfer / self.speeds.bytes_per_second as u32;
        self.link_free_at = self.link_free_at.max(now).after(transfer);
        let committed_at = self.link_free_at.after(self.speeds.latency);

        let time = self.speeds.per_batch + calls.iter().map(|call| call.cost).sum::<Duration>();
        let idle_at = self.log.last().map_or(Time::ZERO, |entry| entry.applied_at);
        let applied_at = idle_at.max(committed_at).after(time);
        let work = Work { nanos: time.as_nanos() as u64, batches: 1, commands };
        self.log.push(Entry { node: index, calls, work, committed_at, applied_at });
        true
    }

    /// Offers `per_second` commands at random times and nodes, and returns what ended meanwhile.
    fn load(
        &mut self,
        rng: &mut Rng,
        seconds: u64,
        per_second: u64,
        cost: impl Fn(&mut Rng) -> Duration,
    ) -> Counts {
        for _ in 0..seconds * 1000 {
            for _ in 0..(per_second + rng.below(1000)) / 1000 {
                self.offer(rng.below(self.nodes.len() as u64) as usize, cost(rng));
            }
            self.tick();
        }
        self.take_counts()
    }

    /// Offers `count` commands at once at each node, and waits until no work is left.
    fn burst(&mut self, count: u64, cost: Duration) -> Counts {
        for index in 0..self.nodes.len() {
            (0..count).for_each(|_| self.offer(index, cost));
        }
        while self.applied < self.log.len() || self.nodes.iter().any(|node| !node.queue.is_empty())
        {
            self.tick();
        }
        self.take_counts()
    }

    /// Keeps so many commands waiting at node 0. Returns the median time for which a read would wait.
    fn job(
        &mut self,
        seconds: u64,
        callers: usize,
        mut cost: impl FnMut() -> Duration,
    ) -> Duration {
        let mut waits = Vec::new();
        for _ in 0..seconds * 1000 {
            let sent = self.log[self.applied..].iter().map(|entry| entry.calls.len());
            for _ in sent.sum::<usize>() + self.nodes[0].queue.len()..callers {
                self.offer(0, cost());
            }
            self.tick();
            let last = self.log[..self.committed].last();
            waits.push(last.map_or_default(|entry| entry.applied_at.since(self.now)));
        }

        waits.sort();
        waits[waits.len() / 2]
    }

    /// Returns what has ended at all nodes since the last call.
    fn take_counts(&mut self) -> Counts {
        let backlog_max = core::mem::take(&mut self.backlog_max);
        let mut sum = Counts { backlog_max, ..Counts::default() };
        for node in &mut self.nodes {
            let counts = core::mem::take(&mut node.counts);
            sum.acknowledged += counts.acknowledged;
            sum.refused += counts.refused;
            sum.timed_out += counts.timed_out;
        }
        sum
    }

    fn rest(&mut self, seconds: u64) {
        (0..seconds * 1000).for_each(|_| self.tick());
    }
}

fn draw_speeds(rng: &mut Rng) -> Speeds {
    let nodes = rng.pick(&[1, 3]);
    let latency = MILLI * rng.pick(&[1, 5, 20, 100]);
    Speeds { nodes, latency, applies_singly: rng.permille(500), ..FAST }
}

/// **F7** A node refuses a command as `Busy` only if its deadline has passed in the queue, or
/// cannot be met at the observed delay. For bytes, that is the rate of two measurements under a
/// full load, of which the second is at most half as high again, and four fifths of the command's
/// remaining time. For commands, it holds only from when one has missed its deadline while the
/// window was full, until none waits: a command is then refused at its turn, if it has less than
/// twice the longest delay since.
#[test]
fn overload_keeps_the_peak_rate_and_a_short_backlog() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed, 0);
        let speeds = draw_speeds(rng);
        let millis = rng.pick(&[1, 4, 20, 50]);
        let peak = u64::from(1000 / millis);
        let rate = peak * rng.pick(&[12, 30, 100]) / 10;

        let mut model = Model::new(speeds);
        for (seconds, timeouts_max) in [(30, peak * 2), (30, peak)] {
            let counts = model.load(rng, seconds, rate, |_| MILLI * millis);
            let story = format!("seed {seed}: {rate} of {millis} ms, {speeds:?}, {counts:?}");
            assert!(counts.acknowledged >= peak * seconds * 9 / 10, "{story}");
            assert!(counts.timed_out <= timeouts_max, "{story}");
            assert!(counts.backlog_max < TIMEOUT / 2, "{story}");
        }
    }
}

#[test]
fn mixed_costs_keep_the_state_machine_busy_and_the_backlog_bounded() {
    let mut sum = Counts::default();
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed, 0);
        let speeds = draw_speeds(rng);
        // The mean is 10 ms.
        let one_in = rng.pick(&[2, 10, 30]);
        let cost = |rng: &mut Rng| MILLI * 10 * one_in * u32::from(rng.below(one_in.into()) == 0);

        let mut model = Model::new(speeds);
        let counts = model.load(rng, 30, 300, cost);
        let story = format!("seed {seed}: one in {one_in}, {speeds:?}, {counts:?}");
        assert!(model.busy >= Duration::from_secs(21), "{:?}, {story}", model.busy);
        assert!(counts.backlog_max < 2 * TIMEOUT, "{story}");
        sum.acknowledged += counts.acknowledged;
        sum.timed_out += counts.timed_out;
    }

    // One unlucky batch decides a single run.
    assert!(sum.timed_out <= sum.acknowledged / 5, "{sum:?}");
}

#[test]
fn slow_burst_ends_with_its_deadline_whatever_came_before() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed, 0);
        let speeds = draw_speeds(rng);
        let mut model = Model::new(speeds);
        model.burst(rng.pick(&[0, 5000]), Duration::ZERO);
        model.rest(1);
        let seconds = rng.pick(&[0, 2]);
        model.load(rng, seconds, 50, |_| Duration::ZERO);

        let began = model.now;
        let counts = model.burst(1500, 20 * MILLI);
        let story = format!("seed {seed}: {speeds:?}, {counts:?}");
        assert!(model.now.since(began) < TIMEOUT + 1000 * MILLI, "{story}");
        // The state machine idles during the commits of the first rounds.
        assert!(counts.acknowledged >= 225 - speeds.latency.as_millis() as u64 / 20, "{story}");
    }
}

#[test]
fn burst_that_fits_is_not_refused() {
    let distant = Speeds { latency: 400 * MILLI, ..FAST };
    let syncing = Speeds { per_batch: 200 * MILLI, ..FAST };
    for (speeds, count, cost) in [
        (FAST, 60_000, Duration::ZERO),
        (FAST, 245, 20 * MILLI),
        (FAST, 4, 1200 * MILLI),
        (Speeds { nodes: 3, ..FAST }, 80, 20 * MILLI),
        (distant, 60_000, Duration::ZERO),
        (distant, 3500, MILLI),
        (Speeds { latency: 1000 * MILLI, ..FAST }, 1024, Duration::ZERO),
        (syncing, 1024, Duration::ZERO),
    ] {
        let mut model = Model::new(speeds);
        for earlier in [0, 1500] {
            model.burst(earlier, 20 * MILLI);
            model.rest(3);
            let counts = model.burst(count, cost);
            let expected = count * speeds.nodes as u64;
            assert_eq!(counts.acknowledged, expected, "{speeds:?}, after {earlier}: {counts:?}");
        }
    }
}

#[test]
fn caller_with_a_short_timeout_gets_no_other_command_refused() {
    let mut model = Model::new(FAST);
    (0..220).for_each(|_| model.offer(0, 20 * MILLI));
    model.rest(1);

    model.nodes[0].drain.on_expired(500 * MILLI, model.now);

    assert_eq!(model.burst(0, Duration::ZERO).acknowledged, 220);
}

#[test]
fn cheap_commands_behind_a_slow_one_are_not_refused() {
    for seconds in [1, 3, 7] {
        let mut model = Model::new(FAST);
        model.offer(0, Duration::from_secs(seconds));
        model.tick();
        model.rest(seconds - 1);

        let counts = model.burst(1024, Duration::ZERO);
        assert_eq!((counts.refused, counts.timed_out), (0, u64::from(seconds > 5)));
    }
}

#[test]
fn overhead_of_a_batch_is_not_taken_for_the_cost_of_commands() {
    for millis in [10, 100, 300] {
        let rng = &mut Rng::new(0, 0);
        let mut model = Model::new(Speeds { per_batch: MILLI * millis, ..FAST });
        model.load(rng, 10, 1000, |_| Duration::ZERO);

        let counts = model.load(rng, 10, 1000, |_| Duration::ZERO);
        assert!(counts.acknowledged >= 9000 && counts.refused == 0, "{millis} ms: {counts:?}");
    }
}

/// The callers start within 100 ms, and the node expects commits to be slower than they are.
#[test]
fn burst_on_such_a_machine_succeeds_with_slow_commits() {
    for (latency, expected) in
        [(1, 1), (1, 200), (1, 400), (30, 30), (100, 100), (100, 200), (200, 200)]
    {
        let speeds = Speeds { per_batch: 350 * MILLI, latency: MILLI * latency, ..FAST };
        let mut model = Model::new(speeds);
        model.nodes[0].drain.set_timeout(TIMEOUT, MILLI * expected * 2);
        for earlier in [0, 1] {
            model.burst(earlier, Duration::ZERO);
            model.rest(3);
            for _ in 0..100 {
                (0..30).for_each(|_| model.offer(0, Duration::ZERO));
                model.tick();
            }

            let counts = model.burst(0, Duration::ZERO);
            assert_eq!(counts.acknowledged, 3000, "{latency} of {expected} ms: {counts:?}");
        }
    }
}

#[test]
fn burst_on_a_machine_that_pays_for_each_batch_succeeds() {
    for (millis, count) in [(20, 50_000), (350, 3000), (350, 20_000), (700, 3000), (1000, 100)] {
        let mut model = Model::new(Speeds { per_batch: MILLI * millis, ..FAST });
        for _ in 0..2 {
            let counts = model.burst(count, Duration::ZERO);
            assert_eq!(counts.acknowledged, count, "{millis} ms: {counts:?}");
            model.rest(3);
        }
    }
}

/// The job has this many callers, each of which sends one command after another.
#[test]
fn slow_job_costs_no_cheap_command_at_any_node() {
    for (callers, millis) in [(1, 500), (1, 1500), (4, 300), (150, 20), (2000, 20)] {
        for (job_node, per_second) in [(0, 50), (0, 1000), (1, 50), (1, 1000)] {
            // Commands of one node share its queue, so an overload there is theirs too.
            if job_node == 0 && callers > 4 {
                continue;
            }

            let mut model = Model::new(Speeds { nodes: 2, ..FAST });
            for tick in 0..20_000 {
                let is_slow = |call: &&Call| !call.cost.is_zero();
                let sent = model.log[model.applied..].iter().flat_map(|entry| &entry.calls);
                let waiting = sent.chain(&model.nodes[job_node].queue).filter(is_slow).count();
                (waiting..callers).for_each(|_| model.offer(job_node, MILLI * millis));
                if tick % (1000 / per_second) == 0 {
                    model.offer(0, Duration::ZERO);
                }
                model.tick();
            }

            let cheap = &model.nodes[0].counts;
            let story = format!("{callers} of {millis} ms at {job_node}, {per_second}: {cheap:?}");
            assert_eq!((cheap.refused, cheap.timed_out), (0, 0), "{story}");
            assert!(model.busy >= Duration::from_secs(17), "{story}");
        }
    }
}

#[test]
fn job_waits_in_its_node_and_keeps_the_state_machine_busy() {
    for applies_singly in [true, false] {
        // The least and the most that a command takes, and the job's callers.
        for (least, most, callers) in [(1, 1, 2000), (20, 20, 70), (10, 30, 70), (50, 50, 40)] {
            for (latency, timeout) in [(1, 5), (1, 30), (20, 5), (100, 5)] {
                let rng = &mut Rng::new(0, 0);
                let latency = MILLI * latency;
                let mut model = Model::new(Speeds { latency, applies_singly, ..FAST });
                model.nodes[0].drain.set_timeout(1000 * MILLI * timeout, latency * 2);
                let wait =
                    model.job(12, callers, || Duration::from_millis(rng.within(least, most)));

                let story =
                    format!("{most} ms, {:?}: {wait:?}, busy {:?}", model.speeds, model.busy);
                // Any other machine gets longer batches now and then, which show their cost.
                let wait_max = MILLI * if applies_singly { 400 } else { 600 };
                assert!(wait < wait_max && model.busy >= 10_800 * MILLI, "{story}");
            }
        }
    }
}

#[test]
fn job_on_a_machine_that_pays_for_each_batch_keeps_its_rate() {
    for (per_batch, micros, callers) in
        [(5, 2000, 500), (30, 0, 500), (30, 1000, 1000), (60, 5000, 200), (100, 20_000, 70)]
    {
        let cost = Duration::from_micros(micros);
        let mut model = Model::new(Speeds { per_batch: MILLI * per_batch, ..FAST });
        model.job(2, callers, || cost);
        model.take_counts();
        model.job(15, callers, || cost);

        // No batch could be longer than one of all callers.
        let round = MILLI * (per_batch + 1) + cost * callers as u32;
        let most = 15_000_000 * callers as u128 / round.as_micros();
        let done = u128::from(model.take_counts().acknowledged);
        assert!(done >= most * 85 / 100, "{per_batch} ms, {cost:?}: {done} of {most}");
    }
}

#[test]
fn machine_whose_commits_vary_keeps_its_batches_long() {
    let mut commands = 0;
    let mut batches = 0;
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed, 0);
        let mut model = Model::new(FAST);
        for _ in 0..6000 {
            model.speeds.per_batch = Duration::from_millis(rng.within(75, 425));
            let sent = model.log[model.applied..].iter().map(|entry| entry.calls.len());
            let waiting = sent.sum::<usize>() + model.nodes[0].queue.len();
            (waiting..1024).for_each(|_| model.offer(0, Duration::ZERO));
            model.tick();
        }
        commands += model.take_counts().acknowledged;
        batches += model.applied as u64;
    }
    assert!(commands / batches >= 750, "{commands} commands in {batches} batches");
}

/// Half of the commands change nothing, and a batch of only those is not committed.
#[test]
fn machine_whose_commits_vary_or_are_skipped_is_refused_nothing() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed, 0);
        let millis = rng.pick(&[50, 100, 200, 400]);
        let mut model = Model::new(FAST);
        let seconds = rng.pick(&[0, 3]);
        model.load(rng, seconds, 45, |_| 20 * MILLI);
        model.rest(rng.pick(&[0, 2]));
        model.take_counts();

        for tick in 0..10_000 {
            let commit = Duration::from_millis(rng.within(millis / 2, millis * 3 / 2));
            let changes = (0..model.nodes[0].queue.len().clamp(1, 9)).any(|_| rng.permille(500));
            model.speeds.per_batch = commit * u32::from(changes);
            if tick % 10 == 0 {
                model.offer(0, Duration::ZERO);
            }
            model.tick();
        }
        let counts = model.burst(0, Duration::ZERO);
        assert_eq!((counts.refused, counts.timed_out), (0, 0), "seed {seed}, {millis} ms");
    }
}

#[test]
fn narrow_link_carries_its_rate_and_the_excess_is_refused() {
    for (command_bytes, bytes_per_second) in
        [(500_000, 6_000_000), (500_000, 600_000), (100, 3000), (20_000, 20_000)]
    {
        let rng = &mut Rng::new(0, 0);
        let mut model = Model::new(Speeds { command_bytes, bytes_per_second, ..FAST });
        model.load(rng, 30, 100, |_| Duration::ZERO);

        let counts = model.load(rng, 30, 100, |_| Duration::ZERO);
        let capacity = 30 * bytes_per_second / command_bytes;
        let story = format!("{command_bytes} bytes, {bytes_per_second} a second: {counts:?}");
        assert!(counts.acknowledged >= capacity * 9 / 10, "{story}");
        assert!(counts.refused >= (3000 - capacity) * 9 / 10, "{story}");
        assert!(counts.timed_out <= capacity / 10, "{story}");
    }
}

#[test]
fn load_within_the_capacity_is_not_refused() {
    let large = Speeds { command_bytes: 500_000, bytes_per_second: 60_000_000, ..FAST };
    let distant = Speeds { latency: 400 * MILLI, ..FAST };
    for (speeds, cost) in [(large, Duration::ZERO), (FAST, 8 * MILLI), (distant, 8 * MILLI)] {
        let counts = Model::new(speeds).load(&mut Rng::new(0, 0), 30, 100, |_| cost);
        assert!(counts.acknowledged >= 2800, "{speeds:?}: {counts:?}");
        assert_eq!((counts.refused, counts.timed_out), (0, 0), "{speeds:?}");
    }
}

/// Forwards one batch as frame 7, and returns whether there is room `now`, after the `event`.
fn has_room_after(amount: Amount, event: impl Fn(&mut Drain), now: Time) -> bool {
    let deadline = Time::ZERO.after(MILLI);
    let mut drain = Drain::new();
    drain.set_timeout(Duration::MAX, Duration::ZERO);
    drain.on_sent(amount, Variant::default(), deadline);
    drain.on_batch(1, Time::ZERO);
    drain.on_forwarded(1, 7);

    event(&mut drain);
    drain.on_applied(Slot::new(3), OwnWork::default());
    drain.on_answered(amount.bytes, deadline);
    drain.has_room(1, Variant::default(), now.after(TIMEOUT), now)
}

/// **F6** A node proposes or forwards a command only while what it has in flight is below two
/// limits. Its bytes are fewer than it has seen complete within half of the request timeout, at
/// first 256 KiB. Its commands are fewer than it has seen complete within a third of that timeout,
/// and for each variant at most a multiple of what has just completed together, at first 4. A
/// command that has timed out stays in flight until its slot, or a later one of this node, is
/// applied. A node with nothing in flight may send one command. So may one whose last batch is not
/// committed after 1 s, or after 5 s if its bytes are at their limit.
#[test]
fn batch_that_has_timed_out_holds_others_back_until_it_ends_or_may_be_lost() {
    let soon = Time::ZERO.after(MILLI);
    let taken = |slot| move |drain: &mut Drain| drain.on_taken(7, Slot::new(slot));
    let committed = |drain: &mut Drain| {
        taken(4)(drain);
        drain.on_committed(Slot::new(4));
        drain.on_leader_change();
    };

    for (amount, lost_after) in [
        (Amount { bytes: BYTES.first as u64, commands: 1 }, LOST_AFTER),
        (Amount { bytes: 1, commands: 100 }, SMALL_LOST_AFTER),
    ] {
        let late = Time::ZERO.after(lost_after);
        assert!(!has_room_after(amount, |_| (), soon));
        assert!(!has_room_after(amount, taken(4), soon));
        assert!(has_room_after(amount, taken(3), soon));
        assert!(has_room_after(amount, |drain| drain.on_rejected(1), soon));
        assert!(has_room_after(amount, Drain::on_leader_change, soon));
        assert!(has_room_after(amount, |_| (), late));
        assert!(!has_room_after(amount, committed, late));
    }
}
