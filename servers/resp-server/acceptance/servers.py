"""Starts servers on loopback, and talks RESP to them."""

import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

PATIENCE = 120
# On a stalled machine, any script can run out of time.
OUT_OF_TIME = "the script exceeded its time limit"
TRANSIENT = ("BUSY", "NOLEADER", "UNKNOWN")
SECRET = os.urandom(32).hex()
T = TypeVar("T")


def is_transient(error: Exception) -> bool:
    lost = isinstance(error, (OSError, redis.ConnectionError, redis.TimeoutError))
    return lost or any(word in str(error) for word in (*TRANSIENT, OUT_OF_TIME))


def persist(attempt: Callable[[], T]) -> T:
    """Repeats an attempt while the servers start, elect a leader or are overloaded."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return attempt()
        except (OSError, redis.RedisError) as error:
            if not is_transient(error) or time.monotonic() > deadline:
                raise
            if isinstance(error, redis.ResponseError):
                print(f"  retrying after: {error}")
        time.sleep(0.3)


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not persist(holds):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class Wire:
    """A connection that keeps each reply's type, as (marker, contents)."""

    def __init__(self, port: int) -> None:
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection:
            self.stream = connection.makefile("rwb")

    def send(self, *words: str) -> None:
        parts = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.stream.write(f"*{len(words)}\r\n{parts}".encode("latin-1"))
        self.stream.flush()

    def receive(self) -> tuple[str, Any]:
        line = self.stream.readline().decode("latin-1")
        if not line:
            raise ConnectionError("the server closed the connection")

        marker, text = line[0], line[1:-2]
        if marker == "-" and text.startswith(TRANSIENT):
            raise redis.ResponseError(text)
        if marker == "$" and text != "-1":
            return marker, self.stream.read(int(text) + 2)[:-2]
        if marker in "*%" and text != "-1":
            return marker, [self.receive() for _ in range(int(text) * (1 + (marker == "%")))]
        return marker, text

    def call(self, *words: str) -> tuple[str, Any]:
        self.send(*words)
        return self.receive()


class Cluster(ExitStack):
    """Processes of `kv run` or `shard-store run`, on eight ports from `base`."""

    def __init__(self, program: Path, base: int, size: int) -> None:
        super().__init__()
        self.program = program
        self.has_lists = program.name == "shard-store"
        self.ports = [base + node for node in range(size)]
        self.spare_port = base + 7
        self.dir = Path(self.enter_context(TemporaryDirectory()))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        environment = {"PATH": os.environ["PATH"], "PAXOS_SECRET": SECRET}
        with (self.dir / "log").open("ab") as log:
            process = subprocess.Popen(
                command, env=environment, cwd=self.dir, stdout=log, stderr=log
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def command(self, port: int) -> list[str]:
        peers = ",".join(f"127.0.0.1:{port + 3}" for port in self.ports)
        flags = [f"--dir={port}", f"--listen=127.0.0.1:{port + 3}", f"--peers={peers}"]
        return [str(self.program), "run", *flags] + ["--clock-bound=100us"] * self.has_lists

    def start(self, port: int, *flags: str) -> None:
        self.processes[port] = self.spawn(
            *self.command(port), f"--clients=127.0.0.1:{port}", *flags
        )

    def start_all(self) -> None:
        for port in self.ports:
            self.start(port)
        for port in self.ports:
            self.wait_for(port)

    def wait_for(self, port: int) -> None:
        persist(lambda: self.client(port).expire("nothing", 1))

    def kill(self, port: int) -> None:
        self.processes[port].kill()
        self.processes[port].wait()

    def client(self, port: int = 0, **options: Any) -> Any:
        """Returns a client that never repeats a command by itself."""
        options |= {"retry": Retry(NoBackoff(), 0), "socket_timeout": PATIENCE}
        return redis.Redis("127.0.0.1", port or self.ports[0], **options)
