"""The sections that measure other systems beside ours."""

import json
import re
import sys
import tempfile
from collections.abc import Iterator

from .nodes import LARGE, LARGE_COLUMNS, LARGE_ENTRIES, client_names
from .programs import COLUMNS, Build, find, run
from .tables import ROOT, Table

# The rows of `peers` that become columns, by their names without a version.
CONTENDERS = {
    "this library": "Ours",
    "this library, through its codec": "Ours, with codec",
    "omnipaxos": "omnipaxos",
    "raft": "raft",
    "openraft": "openraft",
}


def durable(build: Build, store: str, cases: str, length: int = 1, entries: str = "") -> str:
    return run(
        ROOT / "benches/durable",
        store,
        timeout=1800,
        CORE=build.program("consistent-core"),
        PEERS=find(build.peers),
        DIR=str(build.dir.resolve()),
        PORT=str(build.first_port),
        ROUNDS="1",
        SECONDS_EACH=str(build.seconds * length),
        CASES=cases,
        ENTRIES=entries,
    )


def store_rates(build: Build, store: str) -> dict[str, int]:
    output = durable(build, store, "leader|256")

    rates = {}
    for case, rate, failed in re.findall(
        rf"^{store}\|(.*?)\|(\d+) .* (\d+) failed", output, re.MULTILINE
    ):
        if int(failed):
            raise RuntimeError(f"{failed} requests failed: {store}, {case}")
        rates[case.capitalize()] = int(rate)
    return rates


def etcd(build: Build) -> Iterator[Table]:
    theirs = {} if build.is_baseline else store_rates(build, "etcd")
    yield {case: {"etcd": rate} for case, rate in theirs.items()}

    ours = store_rates(build, "core")
    yield {case: {"`consistent-core`": rate} for case, rate in ours.items()}
    yield {case: {"Ratio": ours[case] / rate} for case, rate in theirs.items()}


def large_etcd(build: Build) -> Iterator[Table]:
    for store, name in [("core", "`consistent-core`"), ("etcd", "etcd")]:
        output = durable(build, store, "puts, 256", build.minute(), str(LARGE_ENTRIES))
        found = re.search(
            r"(\d+) puts/s, p50 (\S+) ms, p99 (\S+) ms, (\d+) failed.* longest (\S+) ms", output
        )
        if not found:
            raise RuntimeError(f"benches/durable printed no result for {store}: {output}")

        figures = map(float, found.group(1, 2, 3, 5, 4))
        yield {name: dict(zip([*LARGE_COLUMNS, "Failed"], figures, strict=True))}
        if build.is_baseline:
            return


def large_hiqlite(build: Build) -> Iterator[Table]:
    if build.is_baseline:
        return

    for flag, name in [("", "hiqlite"), ("--default-sync", "hiqlite, default sync")]:
        rows = hiqlite_rows(build, f"{LARGE} --clients 1024 {flag}", [name], build.minute())
        yield {name: {column: COLUMNS[column](rows[name]) for column in LARGE_COLUMNS}}


def hiqlite(build: Build) -> Iterator[Table]:
    yield from beside_hiqlite(build, "--clients 1,64,1024", client_names([1, 64, 1024]))
    # These rows do not fit in the tables' write buffer.
    yield from beside_hiqlite(
        build, "--entries 100000 --clients 1024", ["1,024 clients, 100,000 rows"]
    )


def hiqlite_rows(build: Build, load: str, names: list[str], length: int = 1) -> Table:
    with tempfile.TemporaryDirectory(dir=build.dir) as scratch:
        arguments = f"{load} --payload 256 --seconds {build.seconds * length}".split()
        arguments += ["--dir", f"{scratch}/nodes"]
        output = run(find(build.hiqlite), *arguments, timeout=build.timeout(length))

    # hiqlite prints its progress when a follower installs a snapshot.
    report = re.sub(r"Database restore remaining: \d+\n", "", output)
    return dict(zip(names, json.loads(report)["rows"], strict=True))


def lookups(build: Build) -> Iterator[Table]:
    counts = [1, 64, 1024]
    load = "--entries 100000 --clients " + ",".join(map(str, counts))
    for kind, consistency, request in [
        ("Linearizable", "linearizable", "lookup"),
        ("Stale", "stale:1000", "stale-lookup"),
    ]:
        names = [f"{kind}, {clients}" for clients in client_names(counts)]
        arguments = f"--app record --state tables --reads 100 --consistency {consistency} {load}"
        ours = build.rows(arguments, names, ["Per second", "Failed"])
        yield {name: {"Tables": row["Per second"]} for name, row in ours.items()}
        if build.is_baseline:
            continue

        theirs = hiqlite_rows(build, f"{load} --request {request}", names)
        yield {
            name: {
                "hiqlite": theirs[name]["answers_per_second"],
                "Ratio": row["Per second"] / theirs[name]["answers_per_second"],
                "Failed": row["Failed"],
            }
            for name, row in ours.items()
        }


def beside_hiqlite(build: Build, load: str, names: list[str]) -> Iterator[Table]:
    # With 1,024 clients, a write to hiqlite waits for as many syncs.
    length = 3

    ours = build.rows(
        f"--app record --state tables {load}", names, ["Per second", "p50 ms", "Failed"], length
    )
    yield {name: {"Tables": row["Per second"]} for name, row in ours.items()}
    if build.is_baseline:
        return

    synced = hiqlite_rows(build, load, names, length)
    unsynced = hiqlite_rows(build, f"{load} --default-sync", names, length)
    yield {
        name: {
            "hiqlite": synced[name]["answers_per_second"],
            "Ratio": row["Per second"] / synced[name]["answers_per_second"],
            "hiqlite, default sync": unsynced[name]["answers_per_second"],
            "Tables p50 ms": row["p50 ms"],
            "hiqlite p50 ms": COLUMNS["p50 ms"](synced[name]),
            "Failed": row["Failed"],
        }
        for name, row in ours.items()
    }


def libraries(build: Build, command: str, load_name: str) -> Table:
    """Runs one round of `peers`, and transposes its table. The ratio is to the fastest other."""
    program = build.programs / "peers" if build.is_baseline else build.peers
    if build.is_baseline and not program.is_file():
        print(f"skipped: {program} is missing", file=sys.stderr)
        return {}

    output = run(find(program), command, "--quick")
    head, _, *lines = (
        [cell.strip() for cell in line.split("|")[1:-1]] for line in output.splitlines()
    )

    table: Table = {}
    for payload, contender, _durability, *rates in lines:
        if column := CONTENDERS.get(re.sub(r" \d\S+$", "", contender)):
            for level, rate in zip(head[3:], rates, strict=True):
                count, comma, rest = level.partition(",")
                name = load_name.format(
                    payload=payload, count=int(count), clients=client_names([int(count)])[0]
                )
                row = table.setdefault(name + comma + rest, {})
                row[column] = float(rate.replace(" k", "e3").replace(" M", "e6"))

    for row in table.values():
        others = [rate for column, rate in row.items() if not column.startswith("Ours")]
        row["Ratio"] = row["Ours"] / max(others)
    return table


def cores(build: Build) -> Iterator[Table]:
    yield libraries(build, "core", "{payload}, batches of {count:,}")


def hosts(build: Build) -> Iterator[Table]:
    yield libraries(build, "host", "{clients}")
