"""The rows that run `bench`, with three nodes and their clients in one process."""

import dataclasses
import random
from collections.abc import Callable, Iterator
from typing import Any

from . import hiqlite, rows
from .processes import Cluster
from .programs import Build, Missing, find, shared
from .rows import FRAMES, MILLISECONDS, SYNCS, Figure, Load, Reference, Row, Section, limit, local

NODE = "--storage wal --transport quic"
APP = "--app record"
TABLES = "--app record --state tables"
READS = "--reads 100"
STALE = "--reads 100 --consistency stale:1000"
LARGE = "--clients 64 --payload 65536"
FAR = f"{NODE} --round-trip 20"
MILLION = 1_000_000
# The default of `bench`.
BUSY = local(1024)


@shared
def report(build: Build, arguments: str, length: float, entries: int, mtu: int = 0) -> Any:
    if entries:
        arguments += f" --entries {build.size(entries)}"
    arguments = f"--dir {build.scratch()} --payload 256 {arguments}"
    prefix = namespace(build, mtu) if mtu else []
    return build.report([*prefix, build.program("bench")], arguments, length)


def namespace(build: Build, mtu: int) -> list[str]:
    """Returns the start of a command that runs the rest on a loopback device of its own."""
    script = f'"$0" link set lo mtu {mtu} up && exec "$@"'
    prefix = [find("unshare"), "--map-root-user", "--net", "sh", "-c", script, find("ip")]
    try:
        build.run(*prefix, "true")
    except RuntimeError as error:
        raise Missing(f"there is no network namespace: {error}") from None
    return prefix


def figure(row: Any, *, may_fail: bool = False, **costs_max: float) -> Figure:
    """Reads a row of `bench --json`. `costs_max` limits the fields of `paxos::bench::Costs`."""
    if not row["answers_per_second"]:
        raise RuntimeError(f"no request was answered in time: {row['error']}")

    faults = [
        f"{name} is {row['costs'][name]:.3g}, above {most}"
        for name, most in costs_max.items()
        if row["costs"] and row["costs"][name] > most
    ]
    if row.get("errors") and not may_fail:
        faults.append(f"{row['errors']} requests failed: {row['error']}")
    if row.get("delays") and row["delays"]["elections"]:
        faults.append(f"{row['delays']['elections']} elections")

    p50, p99 = (row["latency"][percentile] / 1e3 for percentile in ("p50", "p99"))
    return Figure(row["answers_per_second"], row.get("processor_us"), p50, p99, ", ".join(faults))


def served(cluster: Cluster, run: Callable[[], Any]) -> Figure:
    """Reads the last row of the report that `run` returns, with the CPU time of the servers."""
    output, cores = cluster.cores_under(run)
    result = figure(output["rows"][-1])
    return dataclasses.replace(result, cpu_us=1e6 * cores / result.value or None)


def bench(arguments: str, length: float = 1, entries: int = 0, **costs_max: float) -> Load:
    """Returns the load of the report's last row."""
    return lambda build: figure(
        report(build, arguments, length, entries)["rows"][-1], may_fail=False, **costs_max
    )


def over_ethernet(arguments: str) -> Load:
    return lambda build: figure(report(build, arguments, 1, 0, 1500)["rows"][0])


def writes() -> Iterator[Row]:
    feature = "`App`: writes"
    for name, load, target in [(BUSY, "", 0.8), (f"{local(64)}, 64 KiB", LARGE, 0.6)]:
        app = bench(f"{APP} {load}".strip())
        node = Reference("a `Node`", bench(f"{NODE} {load}"), target)
        yield Row(feature, name, "writes/s", app, node, rows.WRITES)

        ethernet = over_ethernet(f"{APP} {load}")
        loopback = Reference("loopback's MTU", app)
        yield Row(f"{feature}, MTU of 1,500", name, "writes/s", ethernet, loopback, rows.WRITES)

    node = Reference("a `Node`", bench(f"{NODE} --clients 1"), 0.8)
    yield Row(feature, local(1), "writes/s", bench(f"{APP} --clients 1"), node)

    for count in (1, 64):
        load = f"--clients {count} --together 64"
        node = Reference("a `Node`", bench(f"{NODE} {load}"), 0.8)
        name = f"{local(count)}, 64 at a time"
        yield Row("`App`: `execute_all`", name, "writes/s", bench(f"{APP} {load}"), node)


def transports() -> Iterator[Row]:
    for name, load, messages_target in [(BUSY, "", 0.9), (f"{local(64)}, 64 KiB", LARGE, 0.7)]:
        quic = bench(f"{APP} {load} --transport quic")
        for title, transport, target in [
            ("a carrier of messages", "messages", messages_target),
            ("TCP", "tcp", 1),
            ("gRPC", "grpc", None),
            ("WebSocket", "websocket", None),
        ]:
            ours = bench(f"{APP} {load} --transport {transport}")
            beside = Reference("QUIC", quic, target)
            feature = f"`App`: writes over {title}"
            yield Row(feature, name, "writes/s", ours, beside, rows.TRANSPORTS)


def implied_by_pure_loads(build: Build) -> Figure:
    """The rate of 90 % reads, if each request costs what it does alone."""
    write = bench(APP)(build)
    read = bench(f"{APP} {READS}")(build)
    return Figure(1 / (0.1 / write.value + 0.9 / read.value))


def reads() -> Iterator[Row]:
    for feature, load in [("`App`: reads", READS), ("`App`: stale reads", STALE)]:
        yield Row(feature, local(1), "reads/s", bench(f"{APP} {load} --clients 1"))
        yield Row(feature, BUSY, "reads/s", bench(f"{APP} {load}"), topic=rows.READS)

    mix = bench(f"{APP} --reads 90", syncs_per_command=0.08)
    pure = Reference("each alone", implied_by_pure_loads, 0.6)
    yield Row("`App`: reads", f"{BUSY}, 10 % writes", "requests/s", mix, pure)


def tables() -> Iterator[Row]:
    for count, entries in [(1, 1000), (1024, 100_000)]:
        name = f"{local(count)}, {entries:,} rows"
        load = f"--clients {count} --keys uniform"
        for feature, unit, flags, request, topic in [
            ("writes", "writes/s", "", "write", rows.WRITES),
            ("lookups", "reads/s", READS, "lookup", rows.READS),
            ("stale lookups", "reads/s", STALE, "stale-lookup", ""),
        ]:
            ours = bench(f"{TABLES} {load} {flags}", 1, entries)
            peer = hiqlite.reference(f"{load} --request {request}", entries)
            yield Row(f"Tables: {feature}", name, unit, ours, peer, topic if count > 1 else "")

    for entries in (10_000, 300_000):
        ours = bench(f"{APP} --state indexed --keys uniform", 1, entries)
        plain = Reference("no index, keys in order", bench(TABLES, 1, entries), 0.25)
        name = f"{BUSY}, {entries:,} rows"
        yield Row("Tables: writes with two indexes", name, "writes/s", ours, plain)


def large_states() -> Iterator[Row]:
    # Long enough for a snapshot of an `App`.
    length = 3
    size = f"{MILLION:,} records"

    def longest(arguments: str) -> Load:
        def load(build: Build) -> Figure:
            row = report(build, arguments, length, MILLION)["rows"][-1]
            micros = max(row["latency"]["max"], row.get("longest_failure_us") or 0)
            return Figure(micros / 1e3, fault=figure(row).fault)

        return load

    plain = f"{APP} --keys uniform"
    name = f"{BUSY}, {size}"
    yield Row("`App`: writes", name, "writes/s", bench(plain, length, MILLION), topic=rows.WRITES)
    # One pass over that state takes most of this time.
    aim = limit("our aim", 200, 1)
    yield Row("`App`: longest answer", name, MILLISECONDS, longest(plain), aim, rows.PAUSES)

    # At their peak rate, the wait in the queue would hide a pause.
    for kind, state in [("`App` that forks", f"{APP} --state rpds"), ("Tables", TABLES)]:
        half = longest(f"{state} --keys uniform --overload 0.5")
        name = f"half the peak rate, {size}"
        yield Row(f"{kind}: longest answer", name, MILLISECONDS, half, limit("our aim", 50, 1))


def groups() -> Iterator[Row]:
    def row_of(build: Build, arguments: str) -> Any:
        # Only so many groups wake at a time.
        arguments += f" --groups {build.size(1000)} --warm-up {2 * build.warm_up}"
        return report(build, arguments, 1, 0)["rows"][0]

    def per_write(cost: str) -> Load:
        def load(build: Build) -> Figure:
            # `bench` divides by all commands, which can include the library's own.
            row = row_of(build, created)
            written = figure(row).value * row["seconds"]
            return Figure(row["costs"][cost] * row["costs"]["commands"] / written)

        return load

    created = f"{APP} --entries 10"
    name = f"{BUSY}, 1,000 groups"
    for feature, unit, load in [
        ("Groups of an `App`: writes", "writes/s", lambda build: figure(row_of(build, created))),
        ("Groups of an `App`: frames per write", FRAMES, per_write("frames_per_command")),
        ("Groups of an `App`: syncs per write", SYNCS, per_write("syncs_per_command")),
        ("Groups of a `Node`: writes", "writes/s", lambda build: figure(row_of(build, NODE))),
    ]:
        yield Row(feature, name, unit, load, topic=rows.GROUPS)


def distance() -> Iterator[Row]:
    feature = "`Node`: writes, 20 ms apart"
    follower = bench(f"{FAR} --clients 1 --at 1", syncs_per_command=4)
    leader = Reference("at the leader", bench(f"{FAR} --clients 1"), 0.8)
    yield Row(feature, f"{local(1)} at a follower", "writes/s", follower, leader)

    large = bench(f"{FAR} --groups 1 --clients 256 --payload 65536")
    window = limit("1 MiB per round trip", 16 / 0.020, 1.1)
    yield Row(feature, f"{local(256)}, 64 KiB", "writes/s", large, window)


def failover() -> Iterator[Row]:
    def silence(build: Build) -> Figure:
        # The silence depends on the time since the last heartbeat, so each run picks its own.
        warm_up = random.uniform(0.1, 0.2)
        arguments = f"{NODE} --fault kill-leader --seconds 2 --warm-up {warm_up:.3f}"
        return Figure(report(build, arguments, 1, 0)["dip"]["silence_ms"])

    timeout = limit("the election timeout", 750, 1)
    yield Row("`Node`: failover", BUSY, MILLISECONDS, silence, timeout, rows.PAUSES)


def overload() -> Iterator[Row]:
    def part(arguments: str, index: int) -> Load:
        arguments = f"{APP} --overload 3 --in-flight 1000000 {arguments}"
        return lambda build: figure(report(build, arguments, 1, 0)["rows"][index], may_fail=True)

    for name, arguments, target in [
        ("cheap commands", "", 0.8),
        ("cheap commands, `queue_delay_max`", "--queue-delay-max 20", 0.8),
        # The queue takes longer than a request's timeout to settle.
        ("commands of 20 ms", "--command-micros 20000 --clients 16 --warm-up 6", 0.9),
    ]:
        peak = Reference("the peak", part(arguments, 0), target)
        yield Row("`App`: 3 times the peak load", name, "writes/s", part(arguments, 1), peak)


def sections() -> list[Section]:
    requests = [*writes(), *reads()]
    others = (transports, large_states, tables, groups, distance, failover, overload)
    return [requests, *(list(each()) for each in others)]
