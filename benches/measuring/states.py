"""The rows that handle a whole state: scans, indexes, migrations, timers, backups and restores."""

import contextlib
import os
import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path

from . import nodes
from .processes import Cluster
from .programs import Build, shared
from .rows import Figure, Load, Reference, Row, Section, rate

SIZES = [100_000, 1_000_000]
SQLITE = f"SQLite {sqlite3.sqlite_version}"


@shared
def sqlite_steps(build: Build, entries: int) -> dict[str, Figure]:
    """Does the work of `bench --next-release`, and a backup, in one database without replicas."""
    count = build.size(entries)
    home = build.scratch()
    statements = {
        "insert": "CREATE TABLE records (key INTEGER PRIMARY KEY, owner, text, version); "
        f"WITH keys(key) AS (SELECT 1 UNION ALL SELECT key + 1 FROM keys LIMIT {count}) "
        f"INSERT INTO records SELECT key, 'accounting', '{'x' * 40}', key FROM keys",
        "scan": "SELECT sum(length(owner) + length(text) + version) FROM records",
        "backup": "VACUUM INTO '{}'".format(str(home / "backup").replace("'", "''")),
        "index": "CREATE INDEX by_hash ON records (version * 2654435761 % 4294967296)",
        "migration": "UPDATE records SET text = text || 'x'",
    }

    figures = {}
    with contextlib.closing(sqlite3.connect(home / "records")) as database:
        database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")
        for name, statement in statements.items():
            begin = time.monotonic()
            cpu_before = time.process_time()
            database.executescript(statement)
            if name == "backup":
                with (home / "backup").open("rb") as backup:
                    os.fsync(backup.fileno())
            figures[name] = rate(count, time.monotonic() - begin, time.process_time() - cpu_before)
    return figures


def sqlite(name: str, entries: int, target: float) -> Reference:
    title = f"inserts in {SQLITE}" if name == "insert" else SQLITE
    return Reference(title, lambda build: sqlite_steps(build, entries)[name], target)


def step(name: str, entries: int) -> Load:
    def load(build: Build) -> Figure:
        arguments = f"{nodes.APP} --next-release --entries {build.size(entries)}"
        # Each node builds its own index.
        steps = [each for each in release_steps(build, arguments) if each["name"] == name]
        fields = ("rows", "seconds", "processor_seconds")
        return rate(*(sum(float(each[field]) for each in steps) for field in fields))

    return load


@shared
def release_steps(build: Build, arguments: str) -> list[dict[str, str | float]]:
    arguments += f" --dir {build.scratch()}"
    return list(build.report([build.program("bench")], arguments)["steps"])


def releases() -> Iterator[Row]:
    lone = Reference("1 client's writes", nodes.bench(f"{nodes.TABLES} --clients 1"), 0.8)
    for entries in SIZES:
        size = f"{entries:,} rows"
        for feature, name, target in [
            ("scan", "scan", 0.5),
            ("restart with a new index", "index", 0.5),
            ("migration", "migration", 0.25),
        ]:
            beside = sqlite(name, entries, target)
            yield Row(f"Tables: {feature}", size, "rows/s", step(name, entries), beside)
        yield Row("Tables: timers", f"{entries:,} due", "timers/s", step("timers", entries), lone)


@shared
def back_up(build: Build, state: str, entries: int) -> tuple[Figure, Path]:
    count = build.size(entries)
    command = [build.program("bench"), *state.split(), "--serve"]
    paxosctl = build.program("paxosctl")
    destination = build.scratch()

    cluster = Cluster(build)
    cluster.start_services(lambda _: command)
    first = cluster.servers[0]
    fill = f"{state} --connect --entries {count} --clients 1 --warm-up 0.1"
    build.report(command[:1], fill, 0, **cluster.client_variables())

    figure = cluster.timed(count, lambda: build.run(paxosctl, "backup", first.dir, destination))
    for server in cluster.servers:
        server.kill()
    return figure, destination


def restore(build: Build, state: str, entries: int) -> Figure:
    """Times a restore until three new nodes are ready."""
    _, backup = back_up(build, state, entries)
    command = [build.program("bench"), *state.split(), "--serve"]
    cluster = Cluster(build)
    first = cluster.servers[0]

    def work() -> None:
        build.run(build.program("paxosctl"), "restore", backup, first.dir, "--address", first.peer)
        cluster.start_services(lambda _: command)

    return cluster.timed(build.size(entries), work)


def backups(kind: str, state: str, entries: int) -> Section:
    size = f"{entries:,} records"
    return [
        Row(
            f"{kind}: backup",
            size,
            "records/s",
            lambda build: back_up(build, state, entries)[0],
            sqlite("backup", entries, 0.5),
        ),
        Row(
            f"{kind}: restore on three nodes",
            size,
            "records/s",
            lambda build: restore(build, state, entries),
            sqlite("insert", entries, 0.1),
        ),
    ]


def sections() -> list[Section]:
    kinds = [("`App`", nodes.APP), ("Tables", nodes.TABLES)]
    return [list(releases()), *(backups(*kind, entries) for kind in kinds for entries in SIZES)]
