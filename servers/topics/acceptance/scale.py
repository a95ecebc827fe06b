"""Checks the brokers' disk, memory and elections under large loads, with default settings."""

import os
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import Cluster, running
from confluent_kafka import KafkaError
from servers import PATIENCE, wait_until
from wire import LATEST, Partition

PADDING = os.urandom(1016)


def value_at(offset: int) -> bytes:
    return offset.to_bytes(8) + PADDING


class Load:
    """An idempotent producer that fills all partitions evenly with records of 1 KiB."""

    def __init__(self, cluster: Cluster, partitions: int, config: dict[str, int]) -> None:
        self.cluster = cluster
        self.topic = cluster.create(partitions, config)
        self.partitions = [Partition(self.topic, number) for number in range(partitions)]
        self.end = 0
        self.producer = cluster.producer(
            {"delivery.report.only.error": True, "on_delivery": self.on_delivery}
        )

    def on_delivery(self, error: KafkaError | None, _: Any) -> None:
        assert error is None, error

    def append_to_each(self) -> None:
        if len(self.producer) > 50_000:
            wait_until("acknowledgements", lambda: self.producer.flush(0) < 50_000)
        value = value_at(self.end)
        for partition in self.partitions:
            self.producer.produce(self.topic, value, partition=partition.number)
        self.end += 1

    def flush(self) -> None:
        assert self.producer.flush(PATIENCE) == 0, "the producer is stuck"

    def verify(self) -> None:
        """Checks the length of every partition, and the last records of the first few."""
        for partition in self.partitions:
            assert self.cluster.offset_at(partition, LATEST) == self.end, partition

        last = range(max(self.end - 1000, 0), self.end)
        for partition in self.partitions[:8]:
            assert list(self.cluster.read(partition, last).values()) == list(map(value_at, last))


def disk_mib(cluster: Cluster, port: int) -> int:
    """Returns the space of a broker's files, including deleted ones that it keeps open."""
    blocks = {}
    for root in (cluster.data(port), Path(f"/proc/{cluster.processes[port].pid}/fd")):
        for directory, _, names in os.walk(root):
            for name in names:
                with suppress(FileNotFoundError):
                    status = Path(directory, name).stat()
                    blocks[status.st_dev, status.st_ino] = status.st_blocks
    return sum(blocks.values()) // 2048


def retention(
    program: Path,
    port: int,
    write_mib: int = 10240,
    retain_mib: int = 2048,
    partitions: int = 1,
    disk_mib_max: int = 4096,
    memory_mib_max: int = 1024,
) -> None:
    """Writes more than a topic retains, and checks each broker's peak disk and memory."""
    with running(program, port) as cluster:
        load = Load(cluster, partitions, {"retention.bytes": retain_mib * 2**20 // partitions})
        peaks = Counter[int]()
        start = time.monotonic()
        while load.end * partitions < write_mib * 1024:
            for _ in range(max(16 * 1024 // partitions, 1)):
                load.append_to_each()
            peaks |= Counter({broker: disk_mib(cluster, broker) for broker in cluster.ports})
        load.flush()
        peaks |= Counter({broker: disk_mib(cluster, broker) for broker in cluster.ports})
        print(f"wrote {write_mib:,} MiB at {write_mib / (time.monotonic() - start):.0f} MiB/s")

        wait_until("retention", lambda: cluster.offsets(load.partitions[0]).start > 0)
        load.verify()
        retained = sum(len(cluster.offsets(partition)) for partition in load.partitions) // 1024
        print(f"{retained:,} MiB of values remain")
        print(f"{cluster.total('snapshots_installed_total')} images were installed")
        for broker in cluster.ports:
            print(
                f"broker {broker}: disk {disk_mib(cluster, broker):,} MiB, peak disk "
                f"{peaks[broker]:,} MiB, peak memory {cluster.peak_memory_mib(broker):,} MiB"
            )

        # The limit also counts the headers of records and batches.
        assert retained >= 0.9 * retain_mib, "retention deleted too much"
        assert max(peaks.values()) < disk_mib_max, "a broker used too much disk"
        assert max(map(cluster.peak_memory_mib, cluster.ports)) < memory_mib_max, "too much memory"


def busy_partitions(program: Path, port: int, partitions: int = 1000, seconds: int = 60) -> None:
    """Writes to every partition at full speed, and checks that no election starts."""
    with running(program, port) as cluster:
        start = time.monotonic()
        load = Load(cluster, partitions, {})
        load.append_to_each()
        load.flush()
        print(f"created and wrote to {partitions:,} partitions in {time.monotonic() - start:.1f} s")

        cluster.wait_for_stable_leaders()
        campaigns = cluster.total("campaigns_total")
        start = time.monotonic()
        while time.monotonic() - start < seconds:
            load.append_to_each()
        load.flush()

        rate = (load.end - 1) * partitions / (time.monotonic() - start)
        elections = cluster.total("campaigns_total") - campaigns
        memory = max(map(cluster.peak_memory_mib, cluster.ports))
        print(f"{rate:,.0f} records/s, {elections} elections, peak memory {memory:,} MiB")
        assert elections == 0, "the load caused elections"
        assert rate >= partitions, "inconclusive: under one record per partition and second"
        load.verify()
