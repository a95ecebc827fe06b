"""Measures `bench`, topics and NATS JetStream side by side.

The load generators repeat prepared bytes, so that the servers get nearly all of the CPU.
"""

import json
import os
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from operator import truediv
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event

import jetstream
import wire
from cluster import Cluster, running
from servers import Servers
from wire import Connection, Partition, Retriable

RECORD_BYTES = 1024
WARM_UP_SECONDS = 2
Figures = dict[str, float]


def produce(
    cluster: Cluster, partition: Partition, values: list[bytes], window: int
) -> Iterator[int]:
    """Keeps `window` batches in flight, and yields counts of acknowledged records."""
    frame = wire.produce_frame(partition, wire.batch(values))
    while True:
        with suppress(Retriable), Connection(cluster.leader(partition)) as connection:
            for _ in range(window - 1):
                connection.socket.sendall(frame)
            while True:
                connection.socket.sendall(frame)
                connection.receive_offset()
                yield len(values)
        yield 0


def consume(cluster: Cluster, partition: Partition) -> Iterator[int]:
    """Fetches from offset 0 as fast as it can, and yields counts of records."""
    position = 0
    while True:
        with suppress(Retriable), Connection(cluster.leader(partition)) as connection:
            while True:
                batches = wire.split_batches(connection.fetch(partition, position, 500))
                end = max((end for end, _ in batches), default=position)
                yield end - position
                position = end
        yield 0


@contextmanager
def counting(clients: Sequence[Iterator[int]]) -> Iterator[list[int]]:
    """Runs each client on a thread, and keeps the sum of its counts."""
    totals = [0] * len(clients)
    stop = Event()

    def drive(index: int) -> None:
        while not stop.is_set():
            totals[index] += next(clients[index])

    with ThreadPoolExecutor(len(clients)) as pool:
        results = pool.map(drive, range(len(clients)))
        try:
            yield totals
        finally:
            stop.set()
        list(results)


def measure(name: str, servers: Servers, totals: list[int], seconds: float) -> Figures:
    def sample() -> Figures:
        return {
            f"{name}: records/s": sum(totals),
            f"{name}: servers' CPU, % of a core": 100 * servers.cpu_seconds(),
            f"{name}: clients' CPU, % of a core": 100 * time.process_time(),
        }

    start = time.monotonic()
    before = sample()
    time.sleep(seconds)
    return {
        key: (value - before[key]) / (time.monotonic() - start) for key, value in sample().items()
    }


def measure_bench(bench: Path, seconds: float) -> Figures:
    with TemporaryDirectory() as scratch:
        report = Path(scratch, "report.json")
        flags = ["--storage=wal", "--transport=quic", "--payload=65536", "--clients=64,256"]
        flags += [f"--seconds={seconds}", f"--warm-up={WARM_UP_SECONDS}"]
        subprocess.check_output([bench, *flags, f"--dir={scratch}", f"--json={report}"])
        rows = json.loads(report.read_text())["rows"]
    return {"bench: MB/s": max(row["answers_per_second"] for row in rows) * 65536 / 1e6}


def measure_topics(
    cluster: Cluster, count: int, values: list[bytes], window: int, seconds: float
) -> Figures:
    topic = cluster.create(count)
    partitions = [Partition(topic, number) for number in range(count)]
    cluster.wait_for_stable_leaders()
    campaigns = cluster.total("campaigns_total")

    with counting([produce(cluster, each, values, window) for each in partitions]) as produced:
        time.sleep(WARM_UP_SECONDS)
        before = measure("topics", cluster, produced, seconds)
        with counting([consume(cluster, each) for each in partitions]) as consumed:
            figures = measure("with a consumer", cluster, produced, seconds)
        after = measure("topics", cluster, produced, seconds)
    assert sum(len(cluster.offsets(each)) for each in partitions) >= sum(produced)
    assert all(consumed), "a consumer got no records"

    figures["with a consumer: records read/s"] = sum(consumed) / seconds
    figures |= {key: (before[key] + after[key]) / 2 for key in before}
    figures["topics: MB/s"] = figures["topics: records/s"] * RECORD_BYTES / 1e6
    figures["topics: elections"] = cluster.total("campaigns_total") - campaigns
    return figures


def measure_jetstream(
    port: int, count: int, values: list[bytes], window: int, seconds: float
) -> Figures:
    with jetstream.JetStream(port) as servers:
        servers.start()
        streams = [f"s{number}" for number in range(count)]
        clients = [
            jetstream.publish(servers.create(each), each, values, window) for each in streams
        ]
        with counting(clients) as published:
            time.sleep(WARM_UP_SECONDS)
            figures = measure("JetStream", servers, published, seconds)
        assert sum(map(servers.stored, streams)) >= sum(published)
    return figures


def run(
    program: Path,
    port: int,
    bench: Path = Path("target/release/bench"),
    rounds: int = 3,
    seconds: float = 8.0,
    partitions: int = 3,
    batch_records: int = 512,
    window: int = 5,
) -> None:
    """Compares throughput with `bench` and JetStream, and measures a consumer's cost."""
    values = [os.urandom(RECORD_BYTES) for _ in range(batch_records)]
    samples = defaultdict[str, list[float]](list)
    print(subprocess.check_output(["nats-server", "--version"], text=True))
    for _ in range(rounds):
        os.sync()
        figures = measure_bench(bench.resolve(), seconds)
        os.sync()
        with running(program, port) as cluster:
            figures |= measure_topics(cluster, partitions, values, window, seconds)
        os.sync()
        # JetStream gets the better of two windows, in case the longer queue slows it down.
        runs = [measure_jetstream(port, partitions, values, size, seconds) for size in {1, window}]
        figures |= max(runs, key=lambda each: each["JetStream: records/s"])
        for name, figure in figures.items():
            samples[name].append(figure)
    report(samples)


def report(samples: dict[str, list[float]]) -> None:
    print("| Figure | Median | Lowest | Highest |\n|---|---|---|---|")
    for name, figures in sorted(samples.items()):
        print(f"| {name} | {median(figures):,.0f} | {min(figures):,.0f} | {max(figures):,.0f} |")

    is_met = True
    for ours, reference, target in (
        ("topics: MB/s", "bench: MB/s", 0.5),
        ("topics: records/s", "JetStream: records/s", 1.0),
        ("with a consumer: records/s", "topics: records/s", 0.8),
    ):
        ratio = median(map(truediv, samples[ours], samples[reference]))
        print(f"({ours}) / ({reference}) = {ratio:.2f}; the target is above {target}")
        is_met &= ratio > target
    if not is_met:
        raise SystemExit("a target was missed")
