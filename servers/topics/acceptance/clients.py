"""Five clients produce, consume in a group, commit and resume.

They keep their defaults, except that a new group starts at the earliest offset. A group has
the name of its topic.
"""

import asyncio
import subprocess
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka
from cluster import Cluster, take
from servers import PATIENCE
from wire import Partition

Produce = Callable[[str, list[bytes]], object]
Consume = Callable[[str, int], list[bytes]]


def pipe(command: list[str], lines: Sequence[bytes] = ()) -> list[bytes]:
    text = b"".join(line + b"\n" for line in lines)
    done = subprocess.run(command, input=text, capture_output=True, timeout=PATIENCE, check=False)
    if done.returncode:
        raise RuntimeError(f"{command} failed: {done.stderr.decode()}")
    return done.stdout.splitlines()


def check_resumes(cluster: Cluster, produce: Produce, consume: Consume, topic: str = "") -> None:
    """Without a topic, the producer's first request creates one."""
    topic = topic or cluster.topic_name()
    consumed = Counter[bytes]()
    for first in (0, 100):
        values = [b"%d" % number for number in range(first, first + 100)]
        produce(topic, values)

        # Most clients are not idempotent by default, so a retry may store a value twice.
        stored = Counter[bytes]()
        for number in range(len(cluster.leaders(topic))):
            stored.update(cluster.read(Partition(topic, number)).values())
        unread = stored - consumed
        assert set(unread) == set(values), unread

        received = Counter(consume(topic, unread.total()))
        assert received == unread, received
        consumed = stored


def kcat_resumes(cluster: Cluster) -> None:
    kcat = ["kcat", "-b", cluster.bootstrap]
    earliest = "-Xauto.offset.reset=earliest"
    check_resumes(
        cluster,
        lambda topic, values: pipe([*kcat, "-P", "-t", topic], values),
        lambda topic, count: pipe([*kcat, earliest, f"-c{count}", "-G", topic, topic]),
    )


def kafkajs_resumes(cluster: Cluster) -> None:
    client = ["node", str(Path(__file__).parent / "kafkajs/client.js"), cluster.bootstrap]
    check_resumes(
        cluster,
        lambda topic, values: pipe([*client, topic], values),
        lambda topic, count: pipe([*client, topic, str(count)]),
        # On a slow machine, its five retries could end before a new topic has leaders.
        cluster.create(2),
    )


def confluent_kafka_resumes(cluster: Cluster) -> None:
    brokers = {"bootstrap.servers": cluster.bootstrap}

    def produce(topic: str, values: list[bytes]) -> None:
        producer = confluent_kafka.Producer(brokers)
        for value in values:
            producer.produce(topic, value, key=value)
        assert producer.flush(PATIENCE) == 0

    def consume(topic: str, count: int) -> list[bytes]:
        settings = brokers | {"group.id": topic, "auto.offset.reset": "earliest"}
        with closing(confluent_kafka.Consumer(settings)) as consumer:
            consumer.subscribe([topic])
            records = take(consumer, count)
            consumer.commit(asynchronous=False)
        return [record.value() for record in records]

    check_resumes(cluster, produce, consume)


def kafka_python_resumes(cluster: Cluster) -> None:
    def produce(topic: str, values: list[bytes]) -> None:
        with closing(kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap)) as producer:
            for sent in [producer.send(topic, value) for value in values]:
                sent.get(PATIENCE)

    def consume(topic: str, count: int) -> list[bytes]:
        consumer = kafka.KafkaConsumer(
            topic,
            bootstrap_servers=cluster.bootstrap,
            group_id=topic,
            auto_offset_reset="earliest",
            consumer_timeout_ms=PATIENCE * 1000,
        )
        with closing(consumer):
            values = [record.value for record in islice(consumer, count)]
            consumer.commit()
        return values

    check_resumes(cluster, produce, consume)


def aiokafka_resumes(cluster: Cluster) -> None:
    async def produce(topic: str, values: list[bytes]) -> None:
        producer = aiokafka.AIOKafkaProducer(bootstrap_servers=cluster.bootstrap)
        async with asyncio.timeout(PATIENCE), producer:
            await asyncio.gather(*[await producer.send(topic, value) for value in values])

    async def consume(topic: str, count: int) -> list[bytes]:
        consumer = aiokafka.AIOKafkaConsumer(
            topic, bootstrap_servers=cluster.bootstrap, group_id=topic, auto_offset_reset="earliest"
        )
        async with asyncio.timeout(PATIENCE), consumer:
            values = [(await consumer.getone()).value for _ in range(count)]
            await consumer.commit()
        return values

    check_resumes(
        cluster,
        lambda topic, values: asyncio.run(produce(topic, values)),
        lambda topic, count: asyncio.run(consume(topic, count)),
    )
