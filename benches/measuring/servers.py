"""The sections that run three server processes under redis-benchmark."""

import contextlib
import csv
import os
import re
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TypeVar

from .programs import Build, run
from .tables import Row, Table

T = TypeVar("T")


def client_ports(build: Build) -> list[int]:
    return [build.first_port + number for number in (1, 2, 3)]


def ask(port: int, command: str) -> str:
    """Returns a server's reply, or nothing if it is down."""
    try:
        with socket.create_connection(("127.0.0.1", port), 10) as link:
            link.sendall(command.encode() + b"\r\n")
            return link.recv(65536).decode()
    except OSError:
        return ""


def until(what: str, condition: Callable[[], T]) -> T:
    deadline = time.monotonic() + 60
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting for {what}")
        time.sleep(0.1)
    return result


@contextlib.contextmanager
def cluster(build: Build, name: str, *arguments: str) -> Iterator[dict[int, str]]:
    """Runs a cluster of three processes, and yields each one's directory by process id."""
    ports = client_ports(build)
    if any(ask(port, "PING") for port in ports):
        raise RuntimeError(f"another server uses one of the ports {ports}")
    peers = [f"127.0.0.1:{port + 10}" for port in ports]
    environment = os.environ | {"PAXOS_SECRET": secrets.token_hex(32)}

    with tempfile.TemporaryDirectory(dir=build.dir) as scratch, contextlib.ExitStack() as stack:
        dirs = {}
        for port, peer in zip(ports, peers):
            directory = f"{scratch}/{port}"
            process = stack.enter_context(
                subprocess.Popen(
                    [
                        build.program(name),
                        "run",
                        "--dir",
                        directory,
                        "--listen",
                        peer,
                        "--clients",
                        f"127.0.0.1:{port}",
                        "--peers",
                        ",".join(peers),
                        *arguments,
                    ],
                    env=environment,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                )
            )
            stack.callback(process.kill)
            dirs[process.pid] = directory

        every_shard = "MSET " + " ".join(f"k{key} 1" for key in range(99))
        until(name, lambda: all(ask(port, every_shard).startswith("+OK") for port in ports))
        time.sleep(1)
        yield dirs


def counters(build: Build, dirs: dict[int, str]) -> Row:
    metrics = "".join(
        run(build.program("paxosctl"), "metrics", directory) for directory in dirs.values()
    )

    def total(name: str) -> float:
        values = re.findall(rf"^paxos\w*_{name}\S* (\S+)", metrics, re.MULTILINE)
        if not values:
            raise RuntimeError(f"the servers have no metric {name}")
        return sum(map(float, values))

    return {"Slots": total("batches_proposed"), "Fsyncs": total("sync_seconds_count")}


def redis_benchmark(port: int, requests: int, arguments: str, prefix: Iterable[str] = ()) -> Row:
    output = run(
        *prefix, "redis-benchmark", "-p", port, "-n", requests, "--csv", *arguments.split()
    )
    row = next(csv.DictReader(line for line in output.splitlines() if line.startswith('"')))
    return {"Per second": float(row["rps"]), "p50 ms": float(row["p50_latency_ms"])}


def context_switches(processes: Iterable[int]) -> dict[Path, int]:
    """Returns the voluntary context switches of each thread."""
    switches = {}
    for process in processes:
        for status in Path(f"/proc/{process}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                switches[status] = int(
                    re.findall(r"^voluntary\S+\s+(\d+)", status.read_text(), re.MULTILINE)[0]
                )
    return switches


def store(build: Build) -> Iterator[Table]:
    with cluster(build, "shard-store", "--clock-bound", "1ms") as dirs:
        yield {}

        for name, requests, arguments in [
            ("`SET`, 1 client", 150, "-c 1 -r 100000 -t set"),
            ("`GET`, 1 client", 500, "-c 1 -r 100000 -t get"),
            ("`SET`, 256 clients", 20_000, "-c 256 -r 100000 -t set"),
            ("`GET`, 256 clients", 30_000, "-c 256 -r 100000 -t get"),
            (
                "`MSET` of two random keys, 256 clients",
                5000,
                "-c 256 -r 10000000 mset a:__rand_int__ 1 b:__rand_int__ 1",
            ),
        ]:
            requests *= build.seconds
            before = counters(build, dirs)
            row = redis_benchmark(client_ports(build)[0], requests, arguments)
            costs = {
                key: (after - before[key]) / requests
                for key, after in counters(build, dirs).items()
            }
            yield {name: row | costs}


def lone(build: Build) -> Iterator[Table]:
    requests = 1000 * build.seconds
    arguments = "-c 1 -r 100000 -d 256 -t set"
    with cluster(build, "kv") as dirs, tempfile.NamedTemporaryFile("r") as counts:
        leader = until(
            "a leader",
            lambda: [port for port in client_ports(build) if "role:leader" in ask(port, "INFO")],
        )[0]
        yield {}

        before = context_switches(dirs)
        row = redis_benchmark(leader, requests, arguments)
        switches = sum(
            after - before.get(thread, 0) for thread, after in context_switches(dirs).items()
        )
        yield {}

        # A second run, because tracing slows the servers.
        perf = [
            "perf",
            "stat",
            "-x,",
            "-o",
            counts.name,
            "-e",
            "raw_syscalls:sys_enter",
            "-p",
            ",".join(map(str, dirs)),
            "--",
        ]
        redis_benchmark(leader, requests, arguments, perf)
        calls = int(re.findall(r"^(\d+),", counts.read(), re.MULTILINE)[0])
    yield {
        "`SET`, 1 client": row
        | {"System calls": calls / requests, "Context switches": switches / requests}
    }
