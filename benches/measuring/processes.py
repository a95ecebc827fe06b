"""Runs servers on loopback, and reads their CPU time."""

import http.client
import itertools
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Callable
from concurrent import futures
from pathlib import Path
from typing import TypeVar

from .programs import Build
from .rows import Figure, rate

T = TypeVar("T")

# Below the ephemeral ports, one of which could be taken while its server is down.
PORTS = itertools.cycle(range(24700, 26700))
SAMPLE_SECONDS = 0.05


def free_port() -> int:
    for port in itertools.islice(PORTS, 2000):
        try:
            with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
        except OSError:
            continue
        return port
    raise RuntimeError("no port is free")


def address(port: int) -> str:
    return f"127.0.0.1:{port}"


def request(port: int, path: str, body: str | None = None) -> bytes:
    """Returns the body of a successful HTTP response, or else nothing."""
    link = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    try:
        link.request("POST" if body else "GET", path, body)
        response = link.getresponse()
        return response.read() if response.status == 200 else b""
    except (OSError, http.client.HTTPException):
        return b""
    finally:
        link.close()


class Server:
    """One process, which is killed at the end of its section."""

    def __init__(self, build: Build) -> None:
        self.home = build.scratch()
        self.dir = self.home / "data"
        self.port = free_port()
        self.peer = address(free_port())
        self.status_port = free_port()
        self.command: list[str] = []
        self.variables: dict[str, str] = {}
        self.process: subprocess.Popen[bytes] | None = None
        build.cleanup.callback(self.kill)

    def start(self) -> None:
        with (self.home / "log").open("ab") as log:
            self.process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.home,
                env=os.environ | self.variables,
            )

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def cpu_seconds(self) -> float:
        if not self.process:
            return 0
        if self.process.poll() is not None:
            log = (self.home / "log").read_text(errors="replace")
            raise RuntimeError(f"{Path(self.command[0]).name} has ended: {log.strip()[-300:]}")

        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(") ", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Cluster:
    def __init__(self, build: Build, size: int = 3) -> None:
        self.build = build
        self.servers = [Server(build) for _ in range(size)]

    def cpu_seconds(self) -> float:
        """Fails if a server has ended."""
        return sum(server.cpu_seconds() for server in self.servers)

    def until(self, what: str, condition: Callable[[], T]) -> T:
        deadline = time.monotonic() + self.build.patience()
        while not (result := condition()):
            self.cpu_seconds()
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out waiting for {what}")
            time.sleep(0.02)
        return result

    def timed(self, count: int, work: Callable[[], object]) -> Figure:
        """Returns the rate of `work`, which handles `count` items."""
        cpu_before = self.cpu_seconds()
        begin = time.monotonic()
        work()
        return rate(count, time.monotonic() - begin, self.cpu_seconds() - cpu_before)

    def cores_under(self, load: Callable[[], T]) -> tuple[T, float]:
        """Runs a load of the usual length. Returns its result, and the cores that the servers use.

        It looks only at the steady part: connecting and filling come before, and draining after.
        """
        samples = [(time.monotonic(), self.cpu_seconds())]
        with futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(load)
            while futures.wait([running], SAMPLE_SECONDS).not_done:
                samples.append((time.monotonic(), self.cpu_seconds()))

        end = time.monotonic()
        seconds = self.build.seconds
        steady = [each for each in samples if seconds / 5 <= end - each[0] <= seconds]
        if len(steady) < 2:
            return running.result(), 0
        (first, cpu_first), (last, cpu_last) = steady[0], steady[-1]
        return running.result(), (cpu_last - cpu_first) / (last - first)

    def client_variables(self) -> dict[str, str]:
        """Returns the settings with which a client reaches the services."""
        return {name: self.servers[0].variables[name] for name in ("PAXOS_PEERS", "PAXOS_SECRET")}

    def start_services(self, command: Callable[[Server], list[str]]) -> None:
        """Starts programs that read the `PAXOS_*` settings, and waits until all are ready."""
        secret = secrets.token_hex(32)
        for server in self.servers:
            server.command = command(server)
            server.variables = {
                "PAXOS_DIR": str(server.dir),
                "PAXOS_LISTEN": server.peer,
                "PAXOS_PEERS": ",".join(each.peer for each in self.servers),
                "PAXOS_SECRET": secret,
                "PAXOS_STATUS": address(server.status_port),
            }
            server.start()

        ports = [server.status_port for server in self.servers]
        self.until("the servers", lambda: all(request(port, "/readyz") for port in ports))


def start_servers(build: Build, name: str, *arguments: str) -> Cluster:
    command = [build.program(name), "run", *arguments]
    cluster = Cluster(build)
    cluster.start_services(lambda server: [*command, "--clients", address(server.port)])
    return cluster
