"""The rows of `kv` and `shard-store`, under redis-benchmark, beside one Redis that syncs each write."""

import csv
import socket
from collections.abc import Iterator
from functools import partial

from .processes import Cluster, start_servers
from .programs import Build, find, shared
from .rows import SERVERS, Figure, Reference, Row, Section, limit, remote

REDIS = "Redis"
KEYS = 100_000
FILL_STEP = 500
VALUE_BYTES = 256
CLOCK_BOUND_MS = 1
TWO_KEYS = ("a:__rand_int__", "b:__rand_int__")
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
COMMANDS = {
    "`GET`": ("-t", "get"),
    "`SET`": ("-t", "set"),
    "transactions": ("EVAL", TRANSFER, "2", *TWO_KEYS),
    "`MSET` across shards": ("MSET", TWO_KEYS[0], "1", TWO_KEYS[1], "1"),
}
PUBLISHED = {("kv", "`GET`", 50), ("kv", "`SET`", 50)}
# A lone read needs a round trip to a quorum, which one Redis saves.
LONE_GET_TARGET = 0.4


def ask(port: int, *words: str) -> str:
    """Returns the start of a server's reply, or nothing if it is down."""
    command = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    try:
        with socket.create_connection(("127.0.0.1", port), 10) as link:
            link.sendall(command.encode())
            return link.recv(65536).decode()
    except OSError:
        return ""


def start_redis(build: Build) -> Cluster:
    cluster = Cluster(build, 1)
    server = cluster.servers[0]
    server.command = [find("redis-server"), "--bind", "127.0.0.1", "--port", str(server.port)]
    server.command += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    server.start()
    return cluster


@shared
def store(build: Build, name: str) -> tuple[Cluster, int]:
    """Starts a store, and sets the keys of redis-benchmark. Returns the port to use."""
    flags = ["--clock-bound", f"{CLOCK_BOUND_MS}ms"] if name == "shard-store" else []
    cluster = start_redis(build) if name == REDIS else start_servers(build, name, *flags)
    ports = [server.port for server in cluster.servers]
    if name == "kv":
        ports = cluster.until(
            "a leader", lambda: [port for port in ports if "role:leader" in ask(port, "INFO")]
        )

    def set_keys(keys: range) -> None:
        words = [word for key in keys for word in (f"key:{key:012}", "v" * VALUE_BYTES)]
        cluster.until(name, lambda: ask(ports[0], "MSET", *words).startswith("+OK"))

    keys = range(build.size(KEYS))
    for first in keys[::FILL_STEP]:
        set_keys(keys[first : first + FILL_STEP])
    return cluster, ports[0]


@shared
def benchmark(build: Build, name: str, command: str, count: int) -> Figure:
    """redis-benchmark fails at the first error reply."""
    program = find("redis-benchmark")
    cluster, port = store(build, name)
    flags = f"-h 127.0.0.1 -p {port} -c {count} -r {build.size(KEYS)} -d {VALUE_BYTES} --csv"

    def run(requests: int) -> dict[str, str]:
        output = build.run(program, *flags.split(), "-n", requests, *COMMANDS[command])
        return next(csv.DictReader(line for line in output.splitlines() if line.startswith('"')))

    # It takes a number of requests, so the warm-up finds the number that fills the time.
    warm_up = build.size(200 + 40 * count) + count
    requests = max(warm_up, round(min(float(run(warm_up)["rps"]), 2e5) * build.seconds))
    result: dict[str, str] = {}
    timed = cluster.timed(requests, lambda: result.update(run(requests)))

    p50, p99 = (float(result[f"{percentile}_latency_ms"]) for percentile in ("p50", "p99"))
    return Figure(float(result["rps"]), timed.cpu_us, p50, p99)


def rows(name: str, loads: list[tuple[str, int, float]]) -> Iterator[Row]:
    for command, count, target in loads:
        load = partial(benchmark, command=command, count=count)
        is_lone_get = count == 1 and command == "`GET`"
        beside = Reference(
            REDIS, partial(load, name=REDIS), LONE_GET_TARGET if is_lone_get else target
        )
        if name == "shard-store" and count == 1 and not is_lone_get:
            beside = limit("twice the clock bound", 1000 / (2 * CLOCK_BOUND_MS), target)

        ours = partial(load, name=name)
        topic = SERVERS if (name, command, count) in PUBLISHED else ""
        yield Row(f"`{name}`: {command}", remote(count), "requests/s", ours, beside, topic)


def sections() -> list[Section]:
    kv = [(each, count, 0.8) for each in ("`GET`", "`SET`", "transactions") for count in (1, 50)]
    targets = [("`GET`", 0.8), ("`SET`", 0.8), ("`MSET` across shards", 0.5)]
    shards = [(command, count, target) for command, target in targets for count in (1, 256)]
    return [list(rows("kv", kv)), list(rows("shard-store", shards))]
