"""The rows of an `App` as it is deployed, beside openraft: three processes, and remote clients."""

import json
import socket
from functools import partial

from . import nodes
from .processes import Cluster, Server
from .programs import Build, find, shared
from .rows import READS, WRITES, Figure, Reference, Row, Section, remote

# Its package pins this version.
OPENRAFT = "openraft 0.10.2"
# Our `snapshot_log_bytes`, and what an entry adds to its payload. Both sides then snapshot as often.
SNAPSHOT_LOG_BYTES = 64 << 20
ENTRY_BYTES = 64


@shared
def our_nodes(build: Build) -> Cluster:
    cluster = Cluster(build)
    cluster.start_services(lambda _: [build.program("bench"), *nodes.APP.split(), "--serve"])
    return cluster


def ours(build: Build, clients: int, payload: int, reads: int) -> Figure:
    cluster = our_nodes(build)
    arguments = f"{nodes.APP} --connect --clients {clients} --payload {payload} --reads {reads}"
    program = build.program("bench")
    variables = cluster.client_variables()
    return nodes.served(cluster, lambda: build.report([program], arguments, 1, **variables))


def listens(server: Server) -> bool:
    host, port = server.peer.split(":")
    with socket.socket() as link:
        return link.connect_ex((host, int(port))) == 0


def peers_of(cluster: Cluster) -> str:
    return f"--peers={','.join(server.peer for server in cluster.servers)}"


@shared
def their_nodes(build: Build, payload: int, sync_wait_micros: int) -> Cluster:
    program = find(build.options.openraft)
    cluster = Cluster(build)
    # The first asks for votes at once, and would wait for a timeout if the others did not listen.
    for server in reversed(cluster.servers):
        flags = {
            "listen": server.peer,
            "dir": server.dir,
            "snapshot-every": SNAPSHOT_LOG_BYTES // (payload + ENTRY_BYTES),
            "sync-wait-micros": sync_wait_micros,
        }
        server.command = [program, "serve", peers_of(cluster)]
        server.command += [f"--{flag}={value}" for flag, value in flags.items()]
        server.start()
        cluster.until(OPENRAFT, partial(listens, server))
    return cluster


def theirs(build: Build, clients: int, payload: int, reads: int) -> Figure:
    flags = f"--clients {clients} --payload {payload} --reads {reads}"
    flags += f" --warm-up {build.warm_up} --seconds {build.seconds}"

    def run(sync_wait_micros: int) -> Figure:
        cluster = their_nodes(build, payload, sync_wait_micros)
        command = [find(build.options.openraft), "load", peers_of(cluster), *flags.split()]
        return nodes.served(cluster, lambda: json.loads(build.run(*command)))

    # Its log collects appends for a fixed time before each sync, by default 1 ms. That only delays
    # a lone write. The best time for many depends on the disk, so the better of two counts.
    waits = [0] if clients == 1 or reads else [20, 1000]
    return max(map(run, waits), key=lambda figure: figure.value)


def row(kind: str, clients: int, payload: int = 256, size: str = "") -> Row:
    reads = 100 if kind == "reads" else 0
    return Row(
        f"`App`: {kind}",
        remote(clients) + size,
        f"{kind}/s",
        lambda build: ours(build, clients, payload, reads),
        Reference(OPENRAFT, lambda build: theirs(build, clients, payload, reads), 2),
    )


def sections() -> list[Section]:
    # The busy writers come last, because the snapshots that they leave would disturb a later load.
    small = [
        row("reads", 1).under(READS),
        row("reads", 1024).under(READS),
        row("writes", 1).under(WRITES),
        row("writes", 1024).under(WRITES),
    ]
    return [small, [row("writes", 64, 65536, ", 64 KiB").under(WRITES)]]
