"""A cluster of `topics run` processes, with the requests that most checks need."""

import logging
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from servers import PATIENCE, Servers, T, persist, wait_until
from wire import EARLIEST, LATEST, RETRIABLE, Connection, Partition, Retriable

# The clients log each lost connection, which the checks cause on purpose.
logging.getLogger().addHandler(logging.NullHandler())

TRANSIENT = RETRIABLE | {
    KafkaError._TIMED_OUT,
    KafkaError._TRANSPORT,
    KafkaError._WAIT_COORD,
    KafkaError.NOT_CONTROLLER,
}


def check_error(error: KafkaError | None) -> None:
    if error is not None:
        raise Retriable(error) if error.code() in TRANSIENT else KafkaException(error)


def persist_call(call: Callable[[], T]) -> T:
    """Like `persist`, for a call of confluent-kafka."""

    def attempt() -> T:
        try:
            return call()
        except KafkaException as error:
            check_error(error.args[0])
            raise

    return persist(attempt)


def take(consumer: Consumer, wanted: int) -> list[Any]:
    """Returns a consumer's next records."""
    deadline = time.monotonic() + PATIENCE
    records: list[Any] = []
    while len(records) < wanted:
        assert time.monotonic() < deadline, f"got {len(records)} of {wanted} records"
        if (record := consumer.poll(0.1)) is not None:
            assert not record.error(), record.error()
            records.append(record)
    return records


class Cluster(Servers):
    def __init__(
        self, program: Path, base: int, flags: list[str], settings: dict[str, str]
    ) -> None:
        super().__init__(base)
        self.command = [str(program), "run", *flags]
        inherited = {key: value for key, value in os.environ.items() if key == "TOPICS_LOG"}
        self.variables = {**inherited, **settings, "PAXOS_SECRET": os.urandom(32).hex()}
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.paused_ports: tuple[int, ...] = ()
        self.topic_numbers = count()
        self.client_settings: dict[str, Any] = {
            "bootstrap.servers": self.bootstrap,
            "logger": logging.getLogger("librdkafka"),
            "reconnect.backoff.max.ms": 500,
        }

    def start(self, *ports: int) -> None:
        peers = ",".join(f"127.0.0.1:{port + self.PEER_OFFSET}" for port in self.ports)
        for port in ports:
            flags = [
                f"--dir={self.data(port)}",
                f"--peers={peers}",
                f"--clients=127.0.0.1:{port}",
                f"--listen=127.0.0.1:{port + self.PEER_OFFSET}",
                f"--status=127.0.0.1:{port + self.STATUS_OFFSET}",
            ]
            self.spawn(port, self.command + flags, self.variables)

    def restart_all(self) -> None:
        self.kill(*self.ports)
        self.start(*self.ports)
        self.wait_healthy()

    @contextmanager
    def killed(self, *ports: int) -> Iterator[None]:
        self.kill(*ports)
        yield
        self.start(*ports)

    @contextmanager
    def paused(self, *ports: int) -> Iterator[None]:
        for port in ports:
            self.processes[port].send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self.processes[port].pid, os.WSTOPPED)
        self.paused_ports = ports
        try:
            yield
        finally:
            self.paused_ports = ()
            for port in ports:
                self.processes[port].send_signal(signal.SIGCONT)

    def metrics(self, port: int) -> dict[str, int]:
        """Returns a broker's metrics without their prefix, summed over their labels."""
        self.assert_running()
        with closing(HTTPConnection("127.0.0.1", port + self.STATUS_OFFSET, 30)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()

        sums = Counter[str]()
        for line in lines:
            name, _, value = line.rpartition(" ")
            if name.startswith("paxos_") and value.isdigit():
                sums[name.removeprefix("paxos_").partition("{")[0]] += int(value)
        return dict(sums)

    def total(self, metric: str) -> int:
        return persist(lambda: sum(self.metrics(port)[metric] for port in self.processes))

    def wait_healthy(self) -> None:
        """Waits until every group has three voters that have caught up."""

        def is_healthy(port: int) -> bool:
            metrics = self.metrics(port)
            if not (metrics["ready"] and metrics["can_stop"]):
                return False
            faults = ("moving", "degraded", "under_replicated")
            return not any(metrics[f"catalog_groups_{fault}"] for fault in faults)

        wait_until("healthy brokers", lambda: all(map(is_healthy, self.ports)))

    def wait_for_stable_leaders(self) -> None:
        """Waits until the leaders of new groups have been elected and balanced."""

        def is_stable() -> bool:
            campaigns = self.total("campaigns_total")
            time.sleep(3)
            return self.total("campaigns_total") == campaigns

        self.wait_healthy()
        wait_until("stable leaders", is_stable)

    def topic_name(self) -> str:
        return f"topic-{next(self.topic_numbers)}"

    def create(self, partitions: int = 1, config: dict[str, int] | None = None) -> str:
        """Creates a topic, and waits until every broker knows its leaders."""
        topic = self.topic_name()
        texts = {key: str(value) for key, value in (config or {}).items()}
        request = [NewTopic(topic, partitions, 3, config=texts)]
        admin = AdminClient(self.client_settings)
        try:
            persist_call(lambda: admin.create_topics(request)[topic].result())
        except KafkaException as error:
            # An attempt that timed out may have created it.
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise

        for port in self.processes:
            assert len(self.leaders(topic, port)) == partitions
        return topic

    def configure(self, topic: str, key: str, value: int) -> None:
        entry = ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        admin = AdminClient(self.client_settings)
        persist_call(lambda: admin.incremental_alter_configs([resource])[resource].result())

    def leaders(self, topic: str, asked: int | None = None) -> list[int]:
        """Returns each partition's leader, once all of them are running."""

        def attempt() -> list[int]:
            live = [port for port in self.processes if port not in self.paused_ports]
            with Connection(asked or live[0]) as connection:
                leaders = connection.leaders(topic)
            if not set(leaders).issubset(live):
                raise Retriable(f"a leader is down: {leaders}")
            return leaders

        return persist(attempt)

    def leader(self, partition: Partition) -> int:
        return self.leaders(partition.topic)[partition.number]

    def at_leader(self, partition: Partition, request: Callable[[Connection], T]) -> T:
        def attempt() -> T:
            with Connection(self.leader(partition)) as connection:
                return request(connection)

        return persist(attempt)

    def append(self, partition: Partition, batch: bytes) -> int:
        return self.at_leader(partition, lambda leader: leader.produce(partition, batch))

    def fetch(self, partition: Partition, offset: int) -> memoryview:
        return self.at_leader(partition, lambda leader: leader.fetch(partition, offset, 10_000))

    def offset_at(self, partition: Partition, time_ms: int) -> int:
        return self.at_leader(partition, lambda leader: leader.offset_at(partition, time_ms))

    def offsets(self, partition: Partition) -> range:
        return range(self.offset_at(partition, EARLIEST), self.offset_at(partition, LATEST))

    def producer(self, settings: dict[str, Any] | None = None) -> Producer:
        """Returns an idempotent producer that never gives up."""
        own = {"enable.idempotence": True, "message.timeout.ms": 0}
        return Producer(self.client_settings | own | (settings or {}))

    def consumer(self, group: str = "unused", reset: str = "error") -> closing[Consumer]:
        """Returns a consumer that by default reports a reset as an error."""
        own = {
            "group.id": group,
            "auto.offset.reset": reset,
            "enable.auto.commit": False,
            "check.crcs": True,
            "heartbeat.interval.ms": 500,
            "fetch.error.backoff.ms": 100,
        }
        return closing(Consumer(self.client_settings | own))

    def read(self, partition: Partition, offsets: range | None = None) -> dict[int, bytes]:
        """Returns the values at these offsets, or at all, as a new consumer sees them."""
        if offsets is None:
            offsets = self.offsets(partition)
        with self.consumer() as consumer:
            consumer.assign([TopicPartition(*partition, offsets.start)])
            values = {record.offset(): record.value() for record in take(consumer, len(offsets))}
        assert list(values) == list(offsets), f"{partition} does not have exactly {offsets}"
        return values


@contextmanager
def running(program: Path, base: int, *flags: str, **settings: str) -> Iterator[Cluster]:
    """Runs a new cluster. The settings are the brokers' environment variables."""
    with Cluster(program, base, list(flags), settings) as cluster:
        cluster.start(*cluster.ports)
        cluster.wait_healthy()
        yield cluster

        cluster.assert_running()
        for log in cluster.dir.glob("*.log"):
            assert b"panicked" not in log.read_bytes(), f"{log} has a panic"
