"""Idempotent producers, consumers and a consumer group, which record their histories."""

import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import shake_128
from itertools import count, islice
from random import Random
from threading import Event, Thread
from typing import Any, Self

from cluster import Cluster, check_error, persist_call
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from history import History, Reading, anomalies
from servers import PATIENCE, wait_until
from wire import Partition, Retriable

# Each producer is named after its compression.
PRODUCERS = ("none", "lz4")
SUBSCRIBERS = ("consumer", "group")


class Workload:
    """Runs each client on a thread while the context is open."""

    def __init__(self, cluster: Cluster, partitions: int, rate: int, seed: int = 0) -> None:
        self.cluster = cluster
        self.topic = cluster.create(partitions, {"segment.bytes": 2**16})
        self.numbers = range(partitions)
        self.interval = partitions * len(PRODUCERS) / rate
        self.random = Random(seed)
        self.histories = [History(subscribers=SUBSCRIBERS) for _ in self.numbers]

        # The next offset, by consumer and partition. For the group, the highest commit.
        self.positions = Counter[tuple[str, int]]()
        self.failures: list[str] = []
        self.stop_producing = Event()
        self.stop_consuming = Event()
        # Makes one member leave the group and join again.
        self.rejoin = Event()

    def __enter__(self) -> Self:
        # With an initial commit, the group reports lost offsets as an error.
        with self.cluster.consumer(self.topic) as consumer:
            persist_call(lambda: consumer.commit(offsets=self.beginning(), asynchronous=False))

        self.producers = [self.spawn(partial(self.produce, name)) for name in PRODUCERS]
        self.consumers = [self.spawn(self.follow), self.spawn(self.reread)]
        for rejoin in (self.rejoin, Event()):
            self.consumers.append(self.spawn(partial(self.be_member, rejoin)))
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_producing.set()
        self.stop_consuming.set()

    def spawn(self, client: Callable[[], None]) -> Thread:
        def run() -> None:
            try:
                client()
            except BaseException as error:
                self.failures.append(repr(error))
                raise

        thread = Thread(target=run, daemon=True)
        thread.start()
        return thread

    def beginning(self) -> list[TopicPartition]:
        return [TopicPartition(self.topic, number, 0) for number in self.numbers]

    def produce(self, name: str) -> None:
        # Short timeouts cause retries of requests that a broker is still working on.
        timeouts = {"request.timeout.ms": 1000, "socket.timeout.ms": 2000}
        producer = self.cluster.producer({"compression.type": name, **timeouts})
        for sequence in count():
            for number, history in enumerate(self.histories):
                label = f"{name}/{number}/{sequence}"
                value = sys.intern(f"{label} {shake_128(label.encode()).hexdigest(50) * 2}")
                history.sent.setdefault(name, []).append(value)
                producer.produce(self.topic, value, partition=number, on_delivery=self.on_delivery)
            producer.poll(0)
            if self.stop_producing.wait(self.interval):
                break
        assert producer.flush(PATIENCE) == 0, f"producer {name} is stuck"

    def on_delivery(self, error: KafkaError | None, record: Any) -> None:
        assert error is None, error
        value = sys.intern(record.value().decode())
        self.histories[record.partition()].acknowledged[value] = record.offset()

    def begin_reading(self, consumer: str, number: int, start: int) -> Reading:
        reading = Reading(consumer, start)
        self.histories[number].readings.append(reading)
        return reading

    def poll(self, consumer: Consumer, readings: dict[int, Reading]) -> dict[int, int]:
        """Records what arrives in 0.2 seconds, and returns the position in each partition."""
        deadline = time.monotonic() + 0.2
        while time.monotonic() < deadline:
            record: Any = consumer.poll(0.1)
            if record is not None:
                check_error(record.error())
                value = sys.intern(record.value().decode())
                readings[record.partition()].records.append((record.offset(), value))
        return {
            number: each.records[-1][0] + 1 for number, each in readings.items() if each.records
        }

    def follow(self) -> None:
        readings = {number: self.begin_reading("consumer", number, 0) for number in self.numbers}
        with self.cluster.consumer() as consumer:
            consumer.assign(self.beginning())
            while not self.stop_consuming.is_set():
                for number, position in self.poll(consumer, readings).items():
                    self.positions["consumer", number] = position

    def reread(self) -> None:
        """Reads old records again, often from another replica than the one that served them."""
        while not self.stop_consuming.wait(1):
            # Partition 0 is left out because `delete_records` moves its start.
            number = self.random.choice(self.numbers[1:])
            end = self.positions["consumer", number]
            start = self.random.randint(0, end)
            offsets = range(start, min(start + 200, end))
            values = self.cluster.read(Partition(self.topic, number), offsets)
            reading = self.begin_reading("rereader", number, start)
            reading.records = [(offset, sys.intern(values[offset].decode())) for offset in offsets]

    def be_member(self, rejoin: Event) -> None:
        readings: dict[int, Reading] = {}

        def on_assign(_: Consumer, assigned: list[TopicPartition]) -> None:
            for number in (each.partition for each in assigned):
                committed = self.positions["group", number]
                readings[number] = self.begin_reading("group", number, committed)

        while not self.stop_consuming.is_set():
            rejoin.clear()
            readings.clear()
            # librdkafka gives up on fetching offsets if the coordinator keeps changing.
            with suppress(Retriable), self.cluster.consumer(self.topic) as consumer:
                consumer.subscribe([self.topic], on_assign, lambda *_: readings.clear())
                while not (self.stop_consuming.is_set() or rejoin.is_set()):
                    if positions := self.poll(consumer, readings):
                        self.commit(consumer, positions)

    def commit(self, consumer: Consumer, positions: dict[int, int]) -> None:
        offsets = [TopicPartition(self.topic, *position) for position in positions.items()]
        try:
            results = consumer.commit(offsets=offsets, asynchronous=False)
        except KafkaException:
            # Faults and rebalances fail commits. `wait_for_progress` notices if none succeeds.
            return
        for result in results:
            if not result.error:
                key = ("group", result.partition)
                self.positions[key] = max(self.positions[key], result.offset)

    def delete_records(self) -> None:
        """Deletes half of the records of partition 0 that all consumers have passed."""
        offset = min(self.positions[name, 0] for name in SUBSCRIBERS) // 2
        admin = AdminClient(self.cluster.client_settings)
        request = [TopicPartition(self.topic, 0, offset)]
        persist_call(lambda: [each.result() for each in admin.delete_records(request).values()])
        self.histories[0].deleted = offset

    def wait_for_progress(self, further: int = 1) -> None:
        """Waits until the records sent so far, and `further` more, are acknowledged and read."""

        def has_reached(number: int, end: int) -> bool:
            assert not self.failures, self.failures
            self.cluster.assert_running()
            positions = [self.positions[name, number] for name in SUBSCRIBERS]
            return min(len(self.histories[number].acknowledged), *positions) >= end

        sent = [sum(len(each.sent.get(name, ())) for name in PRODUCERS) for each in self.histories]
        for number, total in enumerate(sent):
            try:
                wait_until("stuck clients", partial(has_reached, number, total + further))
            except AssertionError as error:
                acknowledged = [len(each.acknowledged) for each in self.histories]
                error.add_note(f"{sent=}, {acknowledged=}, positions={dict(self.positions)}")
                raise

    def finish(self) -> None:
        self.stop_producing.set()
        wait_until("the producers to stop", lambda: not any(map(Thread.is_alive, self.producers)))
        self.wait_for_progress(further=0)

        self.stop_consuming.set()
        wait_until("the consumers to stop", lambda: not any(map(Thread.is_alive, self.consumers)))

    def verify(self) -> None:
        """Reads each partition, and fails on any anomaly."""
        for number, history in enumerate(self.histories):
            values = self.cluster.read(Partition(self.topic, number))
            history.final = {offset: sys.intern(value.decode()) for offset, value in values.items()}
            for kind, details in islice(anomalies(history), 10):
                self.failures.append(f"partition {number}: {kind}: {details}")
        assert not self.failures, "\n".join(self.failures)
