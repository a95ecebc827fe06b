"""Runs the programs of benches/peers and benches/hiqlite, which hold other libraries."""

import json
import re

from .programs import Build, Missing, find, shared
from .rows import Figure, Load, Reference, Row, Section, clients

# The packages pin these versions.
HIQLITE = "hiqlite 0.15.3"
OMNIPAXOS = "omnipaxos 0.2.4"
OPENRAFT = "openraft 0.10.2"


def hiqlite(arguments: str, entries: int) -> Reference:
    def load(build: Build) -> Figure:
        # With 1,024 clients, a write waits for as many syncs.
        seconds = max(1, round(2 * build.seconds))
        flags = f"{arguments} --entries {build.size(entries)} --seconds {seconds}".split()
        output = build.run(find(build.options.hiqlite), *flags, "--dir", build.scratch() / "nodes")

        # hiqlite prints its progress when a follower installs a snapshot.
        report = json.loads(re.sub(r"Database restore remaining: \d+\n", "", output))
        return Figure(report["rows"][0]["answers_per_second"])

    return Reference(HIQLITE, load, 2)


@shared
def rates(build: Build, command: str) -> dict[tuple[str, str, str], float]:
    """Runs one round of `peers`. Returns its table by payload, library and column."""
    if build.is_baseline:
        raise Missing("`peers` holds only one build")

    output = build.run(find(build.options.peers), command, "--quick")
    head, _, *lines = (
        [cell.strip() for cell in line.split("|")[1:-1]] for line in output.splitlines()
    )
    return {
        (payload, library, column): float(cell.replace(" k", "e3").replace(" M", "e6"))
        for payload, library, durability, *cells in lines
        if durability
        for column, cell in zip(head[3:], cells, strict=True)
    }


def peers(command: str, payload: str, library: str, column: int) -> Load:
    return lambda build: Figure(rates(build, command)[payload, library, str(column)])


def sections() -> list[Section]:
    cores = [
        Row(
            "Core: commands in memory",
            f"{payload}, batches of {count:,}",
            "commands/s",
            peers("core", payload, "this library", count),
            Reference(OMNIPAXOS, peers("core", payload, OMNIPAXOS, count), target),
        )
        for payload, count, target in [("16 B", 1, 1), ("1 KiB", 1024, 2)]
    ]
    hosts = [
        Row(
            "`Node`: commands in memory",
            clients(count),
            "commands/s",
            peers("host", "empty", "this library", count),
            Reference(OPENRAFT, peers("host", "empty", OPENRAFT, count), 2),
        )
        for count in (1, 1024, 4096)
    ]
    return [cores, hosts]
