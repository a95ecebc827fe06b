"""Single Kafka requests, for what client libraries hide: retries, error replies and batches."""

import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, Self

from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder

PRODUCE = 0
FETCH = 1
LIST_OFFSETS = 2
METADATA = 3
INIT_PRODUCER_ID = 22

OFFSET_OUT_OF_RANGE = 1
# An unknown topic, no or another leader or coordinator, a timeout, or too few replicas.
RETRIABLE = {3, 5, 6, 7, 14, 15, 16, 19}

LATEST = -1
EARLIEST = -2
# In the order of their numbers in a batch.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


class Retriable(Exception):
    """A reply after which a client tries again."""


class Refused(Exception):
    """Any other error reply. The argument is its code."""


class Partition(NamedTuple):
    topic: str
    number: int = 0

    def encode(self) -> bytes:
        """Returns the start of a list of one topic with one partition."""
        return struct.pack(">i", 1) + string(self.topic) + struct.pack(">ii", 1, self.number)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode("ascii")


def check_code(code: int) -> None:
    if code:
        raise Retriable(code) if code in RETRIABLE else Refused(code)


def batch(
    values: Sequence[bytes],
    producer: int = -1,
    sequence: int = -1,
    codec: str = "none",
    times: Sequence[int] = (),
) -> bytes:
    epoch = min(producer, 0)
    builder = DefaultRecordBatchBuilder(2, CODECS.index(codec), 0, producer, epoch, sequence, 2**30)
    for index, value in enumerate(values):
        builder.append(index, times[index] if times else None, None, value, [])
    return bytes(builder.build())


def split_batches(data: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yields each whole batch, after the offset that follows it."""
    header = struct.Struct(">qi11xi")
    while len(data) >= header.size:
        base, length, last_delta = header.unpack_from(data)
        if len(data) < 12 + length:
            return
        yield base + last_delta + 1, data[: 12 + length]
        data = data[12 + length :]


def codecs_of(data: memoryview) -> set[str]:
    return {CODECS[DefaultRecordBatch(each).compression_type] for _, each in split_batches(data)}


def frame(api: int, version: int, body: bytes) -> bytes:
    header = struct.pack(">hhi", api, version, 0) + string("acceptance")
    return struct.pack(">i", len(header) + len(body)) + header + body


def produce_frame(partition: Partition, records: bytes, timeout_ms: int = 30_000) -> bytes:
    head = struct.pack(">hhi", -1, -1, timeout_ms) + partition.encode()
    return frame(PRODUCE, 7, head + struct.pack(">i", len(records)) + records)


class Reply:
    def __init__(self, data: bytes) -> None:
        self.rest = memoryview(data)

    def take(self, layout: str) -> tuple[Any, ...]:
        fields = struct.unpack_from(f">{layout}", self.rest)
        self.rest = self.rest[struct.calcsize(f">{layout}") :]
        return fields

    def number(self, layout: str = "i") -> int:
        return int(self.take(layout)[0])

    def skip_string(self) -> None:
        self.take(f"{max(self.number('h'), 0)}x")

    def skip_array(self, item_bytes: int) -> None:
        self.take(f"{max(self.number(), 0) * item_bytes}x")

    def only_partition(self, layout: str) -> tuple[Any, ...]:
        """Returns the fields after the number of the reply's only partition."""
        assert self.number() == 1
        self.skip_string()
        assert self.number() == 1
        return self.take(f"4x{layout}")


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stream.close()
        self.socket.close()

    def read(self, length: int) -> bytes:
        data = self.stream.read(length)
        if len(data) < length:
            raise ConnectionError("the broker closed the connection")
        return data

    def receive(self) -> Reply:
        length, _correlation_id = struct.unpack(">ii", self.read(8))
        return Reply(self.read(length - 4))

    def call(self, api: int, version: int, body: bytes) -> Reply:
        self.socket.sendall(frame(api, version, body))
        return self.receive()

    def leaders(self, topic: str) -> list[int]:
        """Returns the port of each partition's leader. Never creates the topic."""
        reply = self.call(METADATA, 4, struct.pack(">i", 1) + string(topic) + b"\0")
        ports = {}
        for _ in range(reply.number("4xi")):
            broker = reply.number()
            reply.skip_string()
            ports[broker] = reply.number()
            reply.skip_string()

        reply.skip_string()
        check_code(reply.number("8xh"))
        reply.skip_string()

        leaders = {}
        for _ in range(reply.number("xi")):
            code, number, leader = reply.take("hii")
            check_code(code)
            leaders[number] = ports[leader]
            reply.skip_array(4)
            reply.skip_array(4)
        return [leaders[number] for number in range(len(leaders))]

    def producer_id(self) -> int:
        code, producer = self.call(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 0)).take("4xhq")
        check_code(code)
        return int(producer)

    def produce(self, partition: Partition, records: bytes, timeout_ms: int = 30_000) -> int:
        self.socket.sendall(produce_frame(partition, records, timeout_ms))
        return self.receive_offset()

    def receive_offset(self) -> int:
        code, offset = self.receive().only_partition("hq")
        assert code == 0 or offset == -1, f"error {code} came with offset {offset}"
        check_code(code)
        return int(offset)

    def fetch(self, partition: Partition, offset: int, wait_ms: int = 0) -> memoryview:
        self.send_fetch(partition, offset, wait_ms)
        return self.receive_batches()

    def send_fetch(self, partition: Partition, offset: int, wait_ms: int = 0) -> None:
        """Asks for up to 1 MiB of batches, which is the clients' default limit."""
        head = struct.pack(">iiiibii", -1, wait_ms, 1, 2**20, 0, 0, -1) + partition.encode()
        position = struct.pack(">iqqii", -1, offset, -1, 2**20, 0)
        self.socket.sendall(frame(FETCH, 10, head + position))

    def receive_batches(self) -> memoryview:
        reply = self.receive()
        check_code(reply.number("4xh4x"))

        code, watermark = reply.only_partition("hq16x")
        assert code == 0 or watermark == -1, f"error {code} came with watermark {watermark}"
        check_code(code)
        reply.skip_array(16)
        return reply.rest[4:]

    def offset_at(self, partition: Partition, time_ms: int) -> int:
        body = struct.pack(">i", -1) + partition.encode() + struct.pack(">q", time_ms)
        code, offset = self.call(LIST_OFFSETS, 1, body).only_partition("h8xq")
        check_code(code)
        return int(offset)
