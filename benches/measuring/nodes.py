"""The sections that run `bench`, with three nodes in one process."""

import math
from collections.abc import Iterator

from .programs import Build
from .tables import SUMMED, Table, with_ratio

DURABLE = "--storage wal --transport quic"
LARGE_ENTRIES = 1_000_000
LARGE = f"--entries {LARGE_ENTRIES} --keys uniform"
LARGE_COLUMNS = ["Per second", "p50 ms", "p99 ms", "Longest ms"]


def client_names(counts: list[int]) -> list[str]:
    return ["1 client" if count == 1 else f"{count:,} clients" for count in counts]


def large(build: Build) -> Iterator[Table]:
    for arguments, name in [
        ("--clients 1024", "`App`, 1,024 clients"),
        ("--rate 2000", "`App`, 2,000 a second"),
        ("--rate 2000 --state rpds", "`App` that forks an rpds map, 2,000 a second"),
        ("--rate 2000 --fork", "`App` that forks 4,096 shared maps, 2,000 a second"),
        ("--state tables", "Tables, 1,024 clients"),
        ("--state tables --rate 2000", "Tables, 2,000 a second"),
    ]:
        columns = [*LARGE_COLUMNS, "Failed"]
        yield build.rows(f"--app record {LARGE} {arguments}", [name], columns, build.minute())


def app(build: Build) -> Iterator[Table]:
    for arguments, *names in [
        ("record --clients 1,64,1024", "1 client", "64 clients", "1,024 clients"),
        ("record --transport tcp", "1,024 clients, over TCP"),
        ("record --spread", "1,024 clients, at all three nodes"),
        ("record --reads 100", "1,024 clients, linearizable reads"),
        ("bytes", "1,024 clients, `Bytes` of 256 B"),
        ("vec --payload 4096 --clients 128", "128 clients, `Vec<u8>` of 4 KiB"),
    ]:
        yield build.rows(
            "--app " + arguments, names, ["Per second", "p50 ms", "p99 ms", "Per slot", "Failed"]
        )


def fairness(build: Build) -> Iterator[Table]:
    names = ["1,024 clients, alone", "1,024 clients, beside the light writer", "The light writer"]
    yield build.rows("--app bytes --light-writer 10", names, ["Per second", "p50 ms", "Per slot"])


def curve(build: Build) -> Iterator[Table]:
    counts = [1, 4, 16, 64, 256, 1024, 4096]
    arguments = "--app record --clients " + ",".join(map(str, counts))
    yield build.rows(arguments, client_names(counts), ["Per second", "p50 ms", "p99 ms", "Failed"])


def follower(build: Build) -> Iterator[Table]:
    arguments = f"{DURABLE} --round-trip 20 --clients 1"
    names = ["1 client at the leader", "1 client at a follower"]
    columns = ["p50 ms", "Fsyncs", "Frames", *SUMMED]

    table: Table = {}
    for offset, name in enumerate(names):
        table |= build.rows(f"{arguments} --at {offset}", [name], columns)
        yield (
            with_ratio(table, "Times the leader's", "p50 ms", table[names[0]]["p50 ms"])
            if table
            else {}
        )


def reads(build: Build) -> Iterator[Table]:
    columns = [
        "Per second",
        "Write p50 ms",
        "Read p50 ms",
        "Per slot",
        "Fsyncs per write",
        "Failed",
    ]

    table: Table = {}
    for percent, name in [(0, "Only writes"), (100, "Only reads"), (90, "90 % reads")]:
        table |= build.rows(f"--app record --reads {percent}", [name], columns)
        yield table

    if table:
        # The time of a mean request, if each costs what it does in a pure load.
        seconds = 0.1 / table["Only writes"]["Per second"] + 0.9 / table["Only reads"]["Per second"]
        yield {"90 % reads": {"Of implied rate": table["90 % reads"]["Per second"] * seconds}}


def remote(build: Build) -> Iterator[Table]:
    columns = ["Per second", "p50 ms", "CPU µs", "Allocations", "Per slot", "UDP sends", "Failed"]
    for kind, arguments in [("`Node`", DURABLE), ("`App`", "--app record")]:
        local = build.rows(arguments, [f"{kind}, local clients"], columns)
        yield local

        for reference in local.values():
            table = build.rows(arguments + " --remote", [f"{kind}, remote clients"], columns)
            yield with_ratio(local | table, "Of local", "Per second", reference["Per second"])


def overload(build: Build) -> Iterator[Table]:
    names = [
        "Closed loop, 1,024 clients",
        "Open loop, half that rate",
        "Open loop, 3 times that rate",
    ]
    columns = ["Per second", "p50 ms", "p99 ms", "Elections", "Busy or failed"]
    arguments = "--app record --clients 1024 --in-flight 1000000"
    table = build.rows(arguments + " --overload 0.5,3", names, columns)
    if not table:
        return
    yield table

    # The limit that docs/performance.md recommends.
    closed = table[names[0]]
    limit = math.ceil(3 * closed["p50 ms"])
    arguments += f" --rate {3 * closed['Per second']:.0f} --queue-delay-max {limit}"
    table |= build.rows(arguments, ["The same, with `queue_delay_max`"], columns)

    table = with_ratio(table, "Of peak", "Per second", closed["Per second"])
    yield with_ratio(table, "Times closed p50", "p50 ms", closed["p50 ms"])


def slow(build: Build) -> Iterator[Table]:
    loads = ["Peak", "At 1.2 times the peak", "At 3 times", "At 10 times"]
    # The queue takes longer than a request's timeout to settle.
    arguments = "--app record --clients 64 --overload 1.2,3,10 --warm-up 6"
    for kind, state in [("`App`", ""), ("Tables", "--state tables")]:
        for millis in (1, 20):
            costly = f"{arguments} {state} --command-micros {millis * 1000}"
            table = build.rows(costly, loads, ["Per second"], 5)
            rates = {load: row["Per second"] for load, row in table.items()}
            if rates:
                share = min(rates.values()) / rates["Peak"]
                yield {f"{kind}, commands of {millis} ms": rates | {"Of peak": share}}


def distance(build: Build) -> Iterator[Table]:
    arguments = (
        f"{DURABLE} --groups 1 --round-trip 20 --clients 256 --warm-up 1 --payload 256,65536"
    )
    yield build.rows(
        arguments,
        ["256 clients, 256 B", "256 clients, 64 KiB"],
        ["Per second", "MB/s", "p50 ms", *SUMMED],
    )


def failover(build: Build) -> Iterator[Table]:
    dip = build.bench(f"{DURABLE} --fault kill-leader --clients 64 --warm-up 0.1", 2)["dip"]
    yield {"64 clients at the followers": {"Longest time without an answer, ms": dip["silence_ms"]}}


def groups(build: Build) -> Iterator[Table]:
    columns = ["Per second", "p99 ms", "Per slot", "Fsyncs", "UDP sends", *SUMMED]
    for count in (1, 16, 256, 1000):
        name = "1 group" if count == 1 else f"{count:,} groups"
        yield build.rows(f"{DURABLE} --groups {count}", [name], columns)
