"""Scripts, locks and queues on three servers, under contention and through the deaths of leaders."""

import os
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, pairwise
from threading import Event
from typing import Any

import redis
from servers import Cluster, is_transient, persist, wait_until

INCREMENT = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"
LOCK_SECONDS = 1


def contended_scripts_succeed(cluster: Cluster) -> None:
    key = f"counter:{time.time()}"
    clients = int(os.environ.get("CLIENTS", "24"))

    def increment(number: int) -> list[int]:
        client = cluster.client(cluster.ports[number % 3])
        script = client.register_script(INCREMENT)
        return [script([key]) if number % 4 else client.incr(key) for _ in range(10)]

    with ThreadPoolExecutor(clients) as pool:
        counts = [value for values in pool.map(increment, range(clients)) for value in values]
    assert sorted(counts) == list(range(1, clients * 10 + 1))


class Workload:
    """The steps that clients repeat, and what they observed."""

    def __init__(self) -> None:
        self.stop = Event()
        self.held: list[list[float]] = []
        self.numbers = count()
        self.pushed: list[bytes] = []
        self.received: list[bytes] = []

    def repeat(self, step: Callable[[Any], None], client: Any) -> None:
        while not self.stop.wait(0.02):
            try:
                step(client)
            except redis.RedisError as error:
                if not is_transient(error):
                    raise

    def hold_lock(self, client: Any) -> None:
        """Records the period for which the lock was promised to this client."""
        lock = client.lock("lock", timeout=LOCK_SECONDS)
        asked = time.time()
        if not lock.acquire(blocking=False):
            return

        period = [time.time(), asked + LOCK_SECONDS]
        self.held.append(period)
        try:
            asked = time.time()
            lock.extend(LOCK_SECONDS, replace_ttl=True)
            period[1] = asked + LOCK_SECONDS
            time.sleep(0.05)
            period[1] = min(period[1], time.time())
            lock.release()
        except redis.exceptions.LockNotOwnedError:
            assert time.time() >= period[1], "the lock expired early"

    def produce(self, client: Any) -> None:
        item = b"%0200d" % next(self.numbers)
        client.lpush("queue", item)
        self.pushed.append(item)

    def consume(self, client: Any) -> None:
        """An item whose reply is lost stays in the list `working`."""
        if item := client.blmove("queue", "working", 0.2, "RIGHT", "LEFT"):
            self.received.append(item)
            persist(lambda: client.lrem("working", 1, item))

    def wait_for_progress(self, has_lists: bool) -> None:
        held = len(self.held)
        received = len(self.received)
        wait_until(lambda: len(self.held) > held + 2)
        wait_until(lambda: not has_lists or len(self.received) > received + 2)


def leader(cluster: Cluster, turn: int) -> int:
    """Returns kv's leader, or in turn each host of shard-store that leads shards."""
    for offset in range(3):
        port = cluster.ports[(turn + offset) % 3]
        info = cluster.client(port).info("all")
        if info.get("role") == "leader" or info.get("shards_led"):
            return port
    raise redis.ResponseError("NOLEADER")


def locks_and_queues_survive_kills(cluster: Cluster) -> None:
    work = Workload()
    steps = [work.hold_lock] + [work.produce, work.consume, work.consume] * cluster.has_lists
    kills = int(os.environ.get("KILLS", "1"))
    with ThreadPoolExecutor(3 * len(steps)) as pool:
        running = [
            pool.submit(work.repeat, step, cluster.client(port))
            for step in steps
            for port in cluster.ports
        ]
        try:
            for turn in range(kills):
                work.wait_for_progress(cluster.has_lists)
                victim = persist(partial(leader, cluster, turn))
                cluster.kill(victim)
                work.wait_for_progress(cluster.has_lists)
                cluster.start(victim)
                cluster.wait_for(victim)
        finally:
            work.stop.set()
    for worker in running:
        worker.result()

    periods = sorted(period for period in work.held if period[0] < period[1])
    assert all(first[1] <= second[0] for first, second in pairwise(periods)), "two holders"
    if cluster.has_lists:
        pipeline = cluster.client().pipeline
        left = persist(lambda: pipeline().lrange("queue", 0, -1).lrange("working", 0, -1).execute())
        seen = Counter(work.received + left[0] + left[1])
        assert set(seen.values()) == {1}, "an item was repeated"
        assert seen.keys() >= set(work.pushed), "an item was lost"
    print(f"  {kills} kills, {len(periods)} lock holders, {len(work.received)} items received")
