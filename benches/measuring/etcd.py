"""The rows of `consistent-core`, feeds and watches beside etcd. One `bench` loads every store."""

import dataclasses
import json
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from . import nodes
from .processes import Cluster, Server, address, request
from .programs import Build, find, shared
from .rows import MILLISECONDS, SERVERS, WATCHES, Figure, Reference, Row, Section, remote

OURS = "consistent-core"
ETCD = "etcd"
WATCHED = "--app record --state watched"
# One for each of the most watches.
WATCHED_KEYS = 1000


def serves(server: Server) -> bool:
    return bool(request(server.port, "/v3/kv/range", '{"key": "AA=="}'))


def leads(server: Server) -> bool:
    status = json.loads(request(server.port, "/v3/maintenance/status", "{}"))
    return bool(status["header"]["member_id"] == status["leader"])


def load_generator(build: Build) -> list[str]:
    return [find(Path(build.options.programs, "bench"))]


@shared
def store(build: Build, name: str, entries: int) -> Cluster:
    """Starts three members with the same flags for either store, and stores the keys."""
    program = [find(build.options.etcd)] if name == ETCD else [build.program(name), "run"]
    cluster = Cluster(build)
    members = ",".join(f"m{each.port}=http://{each.peer}" for each in cluster.servers)
    for server in cluster.servers:
        url = f"http://{address(server.port)}"
        flags = {
            "name": f"m{server.port}",
            "data-dir": server.dir,
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": f"http://{server.peer}",
            "initial-advertise-peer-urls": f"http://{server.peer}",
            "initial-cluster": members,
            "quota-backend-bytes": 8 << 30,
            "log-level": "error",
        }
        server.command = program + [f"--{flag}={value}" for flag, value in flags.items()]
        server.start()

    cluster.until(name, lambda: all(map(serves, cluster.servers)))
    first = address(cluster.servers[0].port)
    fill = f"--etcd {first} --entries {build.size(entries)} --payload 256 --clients 1 --warm-up 0.1"
    build.report(load_generator(build), fill, 0)
    return cluster


@shared
def bench(build: Build, name: str, entries: int, arguments: str, keys: str = "uniform") -> Figure:
    """A lone client uses the leader, and several use all members."""
    cluster = store(build, name, entries)
    is_lone = "--clients 1 " in f"{arguments} "
    servers = filter(leads, cluster.servers) if is_lone else cluster.servers
    arguments += f" --etcd {','.join(address(server.port) for server in servers)}"
    arguments += f" --entries {build.size(entries)} --keys {keys} --payload 256"

    return nodes.served(cluster, lambda: build.report(load_generator(build), arguments))


def snapshot(build: Build, name: str, entries: int) -> Figure:
    cluster = store(build, name, entries)
    etcdctl = find(Path(find(build.options.etcd)).with_name("etcdctl"))
    command = [etcdctl, "--endpoints", address(cluster.servers[0].port), "snapshot", "save"]
    path = build.scratch() / "snapshot"
    return cluster.timed(build.size(entries), lambda: build.run(*command, path))


def restart(build: Build, name: str, entries: int) -> Figure:
    """Kills a follower, and times its start until it answers a linearizable read."""
    cluster = store(build, name, entries)
    follower = next(server for server in cluster.servers if not leads(server))
    follower.kill()

    begin = time.monotonic()
    follower.start()
    cluster.until(name, lambda: serves(follower))
    return Figure(1e3 * (time.monotonic() - begin))


def row(feature: str, size: str, unit: str, load: Callable[..., Figure], target: float = 2) -> Row:
    peer = Reference(ETCD, partial(load, name=ETCD), target)
    return Row(f"`{OURS}`: {feature}", size, unit, partial(load, name=OURS), peer)


def requests() -> Iterator[Row]:
    def many(count: int, keys: str) -> str:
        return f"{remote(count)}, {keys} keys"

    lone = "--clients 1"
    busy = "--clients 256 --links 6"
    for feature, size, unit, arguments, target, topic in [
        ("reads", remote(1), "reads/s", f"--reads 100 {lone}", 2, ""),
        ("reads", remote(256), "reads/s", f"--reads 100 {busy}", 2, SERVERS),
        ("lists", many(1, "100"), "keys/s", f"--reads 100 {lone} --together 100", 2, ""),
        ("lists", many(4, "4,000"), "keys/s", "--reads 100 --clients 4 --together 4000", 2, ""),
        ("puts", remote(1), "puts/s", lone, 1.3, SERVERS),
        ("puts", remote(256), "puts/s", busy, 2.5, SERVERS),
        ("transactions", many(1, "2"), "keys/s", f"{lone} --together 2", 1.3, ""),
        ("transactions", many(256, "16"), "keys/s", f"{busy} --together 16", 2, ""),
    ]:
        load = partial(bench, entries=100_000, arguments=arguments)
        yield row(feature, size, unit, load, target).under(topic)


def whole_store(entries: int) -> Section:
    size = f"{entries:,} keys"
    return [
        row("`snapshot save`", size, "keys/s", partial(snapshot, entries=entries)),
        row("restart", size, MILLISECONDS, partial(restart, entries=entries)),
    ]


def without_latency(load: Callable[..., Figure]) -> Callable[..., Figure]:
    """A consumer's times are those between two deliveries."""
    return lambda *build, **named: dataclasses.replace(
        load(*build, **named), p50_ms=None, p99_ms=None
    )


def feeds() -> Iterator[Row]:
    for count in (1, 100, 1000):
        size = remote(count).replace("client", "consumer")
        arguments = f"--clients 64 --consumers {count}"
        watch = without_latency(partial(bench, entries=1000, arguments=arguments))
        watches = row("watches", size, "deliveries/s", watch)
        yield watches

        feed = without_latency(nodes.bench(f"{nodes.APP} {arguments} --remote"))
        yield Row("`App`: feed", size, watches.unit, feed)


@shared
def watched_nodes(build: Build) -> Cluster:
    cluster = Cluster(build)
    cluster.start_services(lambda _: [build.program("bench"), *WATCHED.split(), "--serve"])
    return cluster


def watch_tables(build: Build, arguments: str) -> Figure:
    cluster = watched_nodes(build)
    arguments += f" {WATCHED} --connect --entries {build.size(WATCHED_KEYS)} --payload 256"
    program = build.program("bench")
    variables = cluster.client_variables()
    return nodes.served(cluster, lambda: build.report([program], arguments, 1, **variables))


def table_watches() -> Iterator[Row]:
    """Both sides write the keys in turn, because a run ends only with each watch's next change."""
    for count, prefixes, flag in [
        (1, "", ""),
        (100, ", one prefix", ""),
        (1000, ", one prefix", ""),
        (100, ", a prefix each", " --own-keys"),
        (1000, ", a prefix each", " --own-keys"),
    ]:
        size = f"{count:,} remote watch{'es' * (count > 1)}{prefixes}"
        arguments = f"--clients 64 --consumers {count}{flag}"
        ours = without_latency(partial(watch_tables, arguments=arguments))
        theirs = partial(
            bench, name=ETCD, entries=WATCHED_KEYS, arguments=arguments, keys="sequential"
        )
        peer = Reference(ETCD, without_latency(theirs), 3)
        yield Row("Tables: watches", size, "deliveries/s", ours, peer, WATCHES)


def sections() -> list[Section]:
    stores = [whole_store(10_000), whole_store(200_000)]
    return [list(requests()), *stores, list(feeds()), list(table_watches())]
