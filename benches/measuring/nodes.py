"""The rows that run `bench`, with three nodes and their clients in one process."""

import math
from collections.abc import Iterator
from statistics import fmean
from typing import Any

from . import libraries
from .programs import Build, shared
from .rows import MILLISECONDS, Figure, Load, Reference, Row, Section, clients, limit

NODE = "--storage wal --transport quic"
APP = "--app record"
TABLES = "--app record --state tables"
READS = "--reads 100"
STALE = "--reads 100 --consistency stale:1000"
FAR = f"{NODE} --round-trip 20"
ENDS = [1, 1024]
MILLION = 1_000_000


@shared
def report(build: Build, arguments: str, length: float = 1, entries: int = 0) -> Any:
    if entries:
        arguments += f" --entries {build.size(entries)}"
    arguments = f"--dir {build.scratch()} --payload 256 {arguments}"
    return build.report(build.program("bench"), arguments, length)


def figure(row: Any, *, may_fail: bool = False, **costs_max: float) -> Figure:
    """Reads a row of `bench --json`. `costs_max` limits the fields of `paxos::bench::Costs`."""
    if not row["answers_per_second"]:
        raise RuntimeError(f"no request was answered in time: {row['error']}")

    faults = [
        f"{name} is {row['costs'][name]:.3g}, above {most}"
        for name, most in costs_max.items()
        if row["costs"] and row["costs"][name] > most
    ]
    if row["errors"] and not may_fail:
        faults.append(f"{row['errors']} requests failed: {row['error']}")
    if row["delays"] and row["delays"]["elections"]:
        faults.append(f"{row['delays']['elections']} elections")

    return Figure(
        row["answers_per_second"],
        1e6 / row["processor_us"] if row["processor_us"] else None,
        row["latency"]["p50"] / 1e3,
        row["latency"]["p99"] / 1e3,
        ", ".join(faults),
    )


def bench(arguments: str, length: float = 1, entries: int = 0, **costs_max: float) -> Load:
    """Returns the load of the report's last row."""
    return lambda build: figure(
        report(build, arguments, length, entries)["rows"][-1], may_fail=False, **costs_max
    )


def disk_limit(arguments: str) -> Reference:
    def load(build: Build) -> Figure:
        return Figure(report(build, arguments, 1, 0)["rows"][0]["commit_limit"])

    return Reference("one log on this disk", load, 0.25)


def writes() -> Iterator[Row]:
    for name, load, target, sends_max in [
        ("1 client", "--clients 1", 0.8, math.inf),
        ("1,024 clients", "--clients 1024", 0.8, 0.5),
        ("64 clients, 64 KiB", "--clients 64 --payload 65536", 0.6, math.inf),
    ]:
        node = bench(f"{NODE} {load}")
        app = bench(f"{APP} {load}")
        yield Row("`Node`: writes", name, "writes/s", node, disk_limit(f"{NODE} {load}"))
        yield Row("`App`: writes", name, "writes/s", app, Reference("a `Node`", node, target))

        remote = bench(f"{APP} {load} --remote", udp_sends_per_command=sends_max)
        yield Row("`App`: remote writes", name, "writes/s", remote, Reference("local", app, 0.6))

        tcp = bench(f"{APP} {load} --transport tcp")
        yield Row("`App`: writes over TCP", name, "writes/s", tcp, Reference("QUIC", app, 1))

    for count in (1, 64):
        load = f"--clients {count} --together 64"
        node_reference = Reference("a `Node`", bench(f"{NODE} {load}"), 0.8)
        name = f"{clients(count)}, 64 at a time"
        yield Row("`App`: `execute_all`", name, "writes/s", bench(f"{APP} {load}"), node_reference)


def implied_by_pure_loads(build: Build) -> Figure:
    """The rate of 90 % reads, if each request costs what it does alone."""
    write = bench(f"{APP} --clients 1024")(build)
    read = bench(f"{APP} {READS} --clients 1024")(build)
    return Figure(1 / (0.1 / write.value + 0.9 / read.value))


def reads() -> Iterator[Row]:
    for count in ENDS:
        load = f"{READS} --clients {count}"
        app = bench(f"{APP} {load}")
        node = Reference("a `Node`", bench(f"{NODE} {load}"), 0.8)
        yield Row("`App`: reads", clients(count), "reads/s", app, node)

        remote = bench(f"{APP} {load} --remote")
        local = Reference("local", app, 0.6)
        yield Row("`App`: remote reads", clients(count), "reads/s", remote, local)

    mix = bench(f"{APP} --reads 90", syncs_per_command=0.08)
    pure = Reference("each alone", implied_by_pure_loads, 0.6)
    yield Row("`App`: reads", "1,024 clients, 10 % writes", "requests/s", mix, pure)


def tables() -> Iterator[Row]:
    for count, entries in [(1, 1000), (1024, 100_000)]:
        name = f"{clients(count)}, {entries:,} rows"
        load = f"--clients {count} --keys uniform"
        for feature, unit, flags, request in [
            ("writes", "writes/s", "", "write"),
            ("lookups", "reads/s", READS, "lookup"),
            ("stale lookups", "reads/s", STALE, "stale-lookup"),
        ]:
            ours = bench(f"{TABLES} {load} {flags}", 1, entries)
            hiqlite = libraries.hiqlite(f"{load} --request {request}", entries)
            app = Reference("an `App`", bench(f"{APP} {load} {flags}", 1, entries), 0.25)
            yield Row(f"Tables: {feature}", name, unit, ours, hiqlite, app)

        local = Reference("local", bench(f"{TABLES} {load} {READS}", 1, entries), 0.6)
        remote = bench(f"{TABLES} {load} {READS} --remote", 1, entries)
        yield Row("Tables: remote lookups", name, "reads/s", remote, local)


def indexes() -> Iterator[Row]:
    for entries in (10_000, 300_000):
        ours = bench(f"{APP} --state indexed --keys uniform", 2, entries)
        plain = Reference("no index, keys in order", bench(TABLES, 2, entries), 0.25)
        name = f"1,024 clients, {entries:,} rows"
        yield Row("Tables: writes with two indexes", name, "writes/s", ours, plain)


def longest(arguments: str, length: float, entries: int) -> Load:
    def load(build: Build) -> Figure:
        row = report(build, arguments, length, entries)["rows"][0]
        return Figure(row["latency"]["max"] / 1e3, fault=figure(row).fault)

    return load


def large_states() -> Iterator[Row]:
    # Long enough for a snapshot of an `App`.
    length = 8
    pause = limit("50 ms", 50, 1)
    for kind, state, target in [
        ("`App`", APP, 0.5),
        ("`App` that forks", f"{APP} --state rpds", 0.5),
        ("Tables", TABLES, 0.25),
    ]:
        arguments = f"{state} --keys uniform"
        for entries, seconds in [(10_000, 2), (MILLION, length)]:
            name = f"1,024 clients, {entries:,} records"
            ours = longest(arguments, seconds, entries)
            yield Row(f"{kind}: longest answer", name, MILLISECONDS, ours, pause)

        small = Reference("10,000 records", bench(arguments, 2, 10_000), target)
        yield Row(f"{kind}: writes", name, "writes/s", bench(arguments, length, MILLION), small)


def groups() -> Iterator[Row]:
    def many(count: int, **costs_max: float) -> Load:
        return lambda build: bench(f"{NODE} --groups {build.size(count)}", 1, 0, **costs_max)(build)

    one = Reference("1 group", many(1), 0.25)
    shared_syncs = many(256, syncs_per_command=0.08, udp_sends_per_command=0.2)
    yield Row("Groups: writes", "1,024 clients, 256 groups", "writes/s", shared_syncs, one)
    yield Row("Groups: writes", "1,024 clients, 1,000 groups", "writes/s", many(1000), one)


def distance() -> Iterator[Row]:
    feature = "`Node`: writes, 20 ms apart"
    follower = bench(f"{FAR} --clients 1 --at 1", syncs_per_command=4)
    leader = Reference("at the leader", bench(f"{FAR} --clients 1"), 0.8)
    yield Row(feature, "1 client at a follower", "writes/s", follower, leader)

    large = bench(f"{FAR} --groups 1 --clients 256 --warm-up 1 --payload 65536")
    window = limit("1 MiB per round trip", 16 / 0.020, 1.1)
    yield Row(feature, "256 clients, 64 KiB", "writes/s", large, window)


def failover() -> Iterator[Row]:
    def silence(count: int) -> Load:
        # The silence depends on the time since the last heartbeat, so the faults cover its interval.
        arguments = f"{NODE} --fault kill-leader --clients {count} --seconds 2"
        runs = [f"{arguments} --warm-up {millis / 1000}" for millis in range(100, 200, 25)]
        return lambda build: Figure(fmean(report(build, run)["dip"]["silence_ms"] for run in runs))

    timeout = limit("the election timeout", 750, 1)
    for count in ENDS:
        yield Row("`Node`: failover", clients(count), MILLISECONDS, silence(count), timeout)


def overload() -> Iterator[Row]:
    def part(arguments: str, index: int) -> Load:
        arguments = f"{APP} --overload 3 --in-flight 1000000 {arguments}"
        return lambda build: figure(report(build, arguments)["rows"][index], may_fail=True)

    for name, arguments, target in [
        ("cheap commands", "", 0.8),
        ("cheap commands, `queue_delay_max`", "--queue-delay-max 20", 0.8),
        # The queue takes longer than a request's timeout to settle.
        ("commands of 20 ms", "--command-micros 20000 --clients 16 --warm-up 6 --seconds 2", 0.9),
    ]:
        peak = Reference("the peak", part(arguments, 0), target)
        yield Row("`App`: 3 times the peak load", name, "writes/s", part(arguments, 1), peak)


def sections() -> list[Section]:
    requests = [*writes(), *reads()]
    others = (tables, indexes, large_states, groups, distance, failover, overload)
    return [requests, *(list(rows()) for rows in others)]
