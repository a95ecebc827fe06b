"""Faults that were reported in other Kafka-compatible brokers. Each check cites its report."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import wire
from clients import pipe
from cluster import Cluster, persist_call, take
from confluent_kafka import OFFSET_BEGINNING, OFFSET_INVALID, Consumer, TopicPartition
from servers import PATIENCE, wait_until
from wire import Connection, Partition, Refused, Retriable
from workload import Workload


class Writer:
    """An idempotent producer whose batches the check sends itself."""

    def __init__(self, cluster: Cluster, partition: Partition) -> None:
        self.id = cluster.at_leader(partition, Connection.producer_id)
        self.values: list[bytes] = []

    def batch(self, records: int, **options: Any) -> bytes:
        first = len(self.values)
        self.values += [b"%01024d" % number for number in range(first, first + records)]
        return wire.batch(self.values[first:], self.id, first, **options)


def error_of(request: Callable[[], object]) -> int:
    try:
        request()
    except Refused as error:
        return int(error.args[0])
    return 0


def retries_after_a_leader_kill_return_their_offsets(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/3039

    A retry was refused as out of order, so clients sent it again in a new epoch, as a duplicate.
    """
    partition = Partition(cluster.create())
    writer = Writer(cluster, partition)
    batches = [writer.batch(2) for _ in range(6)]
    assert [cluster.append(partition, batch) for batch in batches[:5]] == [0, 2, 4, 6, 8]

    with cluster.killed(cluster.leader(partition)):
        assert [cluster.append(partition, batch) for batch in batches] == [0, 2, 4, 6, 8, 10]
    assert cluster.read(partition) == dict(enumerate(writer.values))


def producer_continues_after_its_state_expires(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/22670

    After a pause, librdkafka's next sequence number was refused as out of order.
    """
    partition = Partition(cluster.create())
    producer = cluster.producer()
    producer.produce(partition.topic, b"before")
    assert producer.flush(PATIENCE) == 0

    # A later producer may skip sequence numbers only once its state has expired too.
    probe = Writer(cluster, partition)
    cluster.append(partition, probe.batch(1))
    gap = wire.batch([b"gap"], probe.id, 100)
    wait_until("the expiry", lambda: not error_of(lambda: cluster.append(partition, gap)))

    producer.produce(partition.topic, b"after")
    assert producer.flush(PATIENCE) == 0
    values = list(dict.fromkeys(cluster.read(partition).values()))
    assert values == [b"before", *probe.values, b"gap", b"after"], values


def leader_changes_never_reset_a_consumer(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/6301

    After NOT_LEADER_FOR_PARTITION, consumers were reset and missed records.
    """
    partition = Partition(cluster.create())
    writer = Writer(cluster, partition)
    with cluster.consumer() as consumer:
        consumer.assign([TopicPartition(*partition, 0)])
        cluster.append(partition, writer.batch(5))
        records = take(consumer, 5)

        old = cluster.leader(partition)
        with Connection(old) as stale:
            with cluster.paused(old):
                cluster.append(partition, writer.batch(5))
                stale.send_fetch(partition, 10)
            # The old leader has yet to learn of offset 10, but must not call it out of range.
            with suppress(Retriable):
                stale.receive_batches()
        records += take(consumer, 5)

        with cluster.killed(cluster.leader(partition)):
            cluster.append(partition, writer.batch(5))
            records += take(consumer, 5)
    assert [(each.offset(), each.value()) for each in records] == list(enumerate(writer.values))


def retention_never_shifts_offsets(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/2326

    Deleting old segments lowered all offsets by one.
    """
    partition = Partition(cluster.create(1, {"segment.bytes": 2**16, "retention.bytes": 2**18}))
    writer = Writer(cluster, partition)
    for offset in range(0, 600, 50):
        assert cluster.append(partition, writer.batch(50)) == offset
    wait_until("retention", lambda: cluster.offsets(partition).start >= 250)

    assert cluster.offsets(partition).stop == 600
    assert error_of(lambda: cluster.fetch(partition, 0)) == wire.OFFSET_OUT_OF_RANGE
    assert cluster.append(partition, writer.batch(1)) == 600
    assert list(cluster.read(partition, range(400, 601)).values()) == writer.values[400:]


def consuming_works_after_expiry_and_a_restart(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/2140

    Once all records had expired, a restarted broker read before the start of its log.
    """
    partition = Partition(cluster.create(1, {"retention.ms": 500}))
    writer = Writer(cluster, partition)
    cluster.append(partition, writer.batch(10))
    wait_until("retention", lambda: cluster.offsets(partition).start == 10)

    # The next record must last until it is read.
    cluster.configure(partition.topic, "retention.ms", -1)
    cluster.restart_all()
    offsets = cluster.offsets(partition)
    assert offsets.start == offsets.stop == 10, offsets

    with cluster.consumer() as consumer:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING)])
        assert cluster.append(partition, writer.batch(1)) == 10
        [record] = take(consumer, 1)
    assert (record.offset(), record.value()) == (10, writer.values[10])


def time_lookups_are_exact_inside_compressed_batches(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/25769

    ListOffsets answered with the first offset of a compressed batch.
    """
    partition = Partition(cluster.create())
    writer = Writer(cluster, partition)
    now = int(time.time() * 1000)
    times: list[int] = []
    for index, codec in enumerate(wire.CODECS):
        times += [now + 8 * index + delta for delta in (0, 2, 2, 1, 5)]
        cluster.append(partition, writer.batch(5, codec=codec, times=times[-5:]))
    assert wire.codecs_of(cluster.fetch(partition, 0)) == set(wire.CODECS)

    for wanted in range(now - 1, max(times) + 2):
        expected = next((offset for offset, at in enumerate(times) if at >= wanted), -1)
        assert cluster.offset_at(partition, wanted) == expected, wanted - now


def offsets_of_abandoned_groups_expire(cluster: Cluster) -> None:
    """https://github.com/redpanda-data/redpanda/issues/7624

    The offsets of groups without members were kept forever.
    """
    partition = Partition(cluster.create())
    cluster.append(partition, wire.batch([b"value"]))

    def committed(consumer: Consumer) -> int:
        [result] = persist_call(lambda: consumer.committed([TopicPartition(*partition)], PATIENCE))
        assert not result.error, result.error
        return result.offset

    def join_and_commit(consumer: Consumer) -> None:
        consumer.subscribe([partition.topic])
        [record] = take(consumer, 1)
        persist_call(lambda: consumer.commit(message=record, asynchronous=False))
        assert committed(consumer) == 1

    with cluster.consumer("active", "earliest") as active:
        join_and_commit(active)
        with cluster.consumer("abandoned", "earliest") as leaving:
            join_and_commit(leaving)
        with cluster.consumer("abandoned") as observer:
            wait_until("the expiry", lambda: committed(observer) == OFFSET_INVALID)
        assert committed(active) == 1, "an older offset of a group with a member must stay"


def each_offset_has_one_value_under_pauses_and_kills(cluster: Cluster) -> None:
    """https://jepsen.io/analyses/redpanda-21.10.1

    Clients disagreed about the offsets of records. chaos.py is the long form of this check.
    """
    with Workload(cluster, partitions=2, rate=60) as load:
        partition = Partition(load.topic, 1)
        load.wait_for_progress()
        for fault in (cluster.paused, cluster.killed):
            with fault(cluster.leader(partition)):
                # This returns once another broker leads.
                cluster.offsets(partition)
            load.wait_for_progress()
        load.finish()
        load.verify()


def failed_write_has_no_offset_and_blocks_no_consumer(cluster: Cluster) -> None:
    """https://jepsen.io/analyses/bufstream-0.1.0

    Writes were acknowledged with a spurious offset 0, and consumers stayed stuck.
    """
    partition = Partition(cluster.create())
    writer = Writer(cluster, partition)
    cluster.append(partition, writer.batch(1))
    with cluster.consumer() as consumer:
        consumer.assign([TopicPartition(*partition, 0)])
        records = take(consumer, 1)

        leader = cluster.leader(partition)
        followers = set(cluster.ports) - {leader}
        batch = writer.batch(1)
        with Connection(leader) as connection, cluster.paused(*followers), suppress(Retriable):
            # The connection checks that an error comes with offset -1.
            offset = connection.produce(partition, batch, timeout_ms=1000)
            raise AssertionError(f"a write got offset {offset} without a quorum")

        # No later write wakes the consumer.
        assert cluster.append(partition, batch) == 1
        records += take(consumer, 1)
    assert [record.value() for record in records] == writer.values
    assert cluster.offsets(partition) == range(2)


def kcat_compresses(cluster: Cluster) -> None:
    """https://github.com/apache/kafka/pull/18727

    librdkafka sends plain batches unless the broker advertises version 0 of Produce.
    """
    topic = cluster.create(len(wire.CODECS))
    value = b"compressible " * 100
    for number, codec in enumerate(wire.CODECS):
        kcat = ["kcat", "-b", cluster.bootstrap, "-t", topic, f"-p{number}"]
        pipe([*kcat, "-P", f"-Xcompression.codec={codec}"], [value])
        assert wire.codecs_of(cluster.fetch(Partition(topic, number), 0)) == {codec}
        assert pipe([*kcat, "-C", "-c1", "-o0"]) == [value]
