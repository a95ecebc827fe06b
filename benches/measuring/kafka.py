"""The rows of `topics`, under kcat."""

from . import nodes
from .processes import address, start_servers
from .programs import Build, find, shared
from .rows import Figure, Reference, Row, Section

PARTITIONS = 3
# By default, librdkafka pauses for a second once it has fetched 100,000 records or 64 MiB.
FETCHING = ["-Xqueued.min.messages=10000000", "-Xqueued.max.messages.kbytes=2000000"]


@shared
def produce_and_consume(build: Build, record_bytes: int, records: int) -> tuple[Figure, Figure]:
    kcat = find("kcat")
    count = build.size(records)
    home = build.scratch()
    (home / "first").write_text("x\n")
    (home / "records").write_bytes((b"x" * record_bytes + b"\n") * count)

    cluster = start_servers(build, "topics", "--default-partitions", str(PARTITIONS))
    command = [kcat, "-b", address(cluster.servers[0].port), "-t", "measure", "-q"]
    # kcat fails unless every record is acknowledged.
    produce = [*command, "-P", "-Xacks=all", "-l"]
    for partition in range(PARTITIONS):
        build.run(*produce, "-p", partition, home / "first")

    def consume() -> None:
        output = build.run(*command, "-C", *FETCHING, "-o", 1, "-c", count, "-f", ".")
        if len(output) != count:
            raise RuntimeError(f"kcat read {len(output)} of {count} records")

    produced = cluster.timed(count, lambda: build.run(*produce, home / "records"))
    consumed = cluster.timed(count, consume)
    for server in cluster.servers:
        server.kill()
    return produced, consumed


def rows(size: str, record_bytes: int, records: int, clients: int, target: float) -> Section:
    def produce(build: Build) -> Figure:
        return produce_and_consume(build, record_bytes, records)[0]

    def consume(build: Build) -> Figure:
        return produce_and_consume(build, record_bytes, records)[1]

    node = nodes.bench(f"{nodes.NODE} --payload {record_bytes} --clients {clients}")
    return [
        Row("`topics`: producing", size, "records/s", produce, Reference("a `Node`", node, target)),
        Row("`topics`: consuming", size, "records/s", consume),
    ]


def sections() -> list[Section]:
    return [rows("100 B", 100, 1_000_000, 1024, 1), rows("64 KiB", 65536, 5000, 64, 0.5)]
