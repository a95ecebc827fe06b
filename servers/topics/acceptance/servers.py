"""Starts three server processes on loopback, and observes them."""

import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import TypeVar

from wire import Retriable

PATIENCE = 120
T = TypeVar("T")


def persist(attempt: Callable[[], T]) -> T:
    """Repeats an attempt while the servers start, elect a leader or are overloaded."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return attempt()
        except (OSError, Retriable):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not persist(holds):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


class Servers(ExitStack):
    """Processes on nine ports from `base`, each identified by its client port.

    Leaving the context kills them and deletes their data. After a failure, their logs are kept.
    """

    PEER_OFFSET = 3
    STATUS_OFFSET = 6

    def __init__(self, base: int) -> None:
        super().__init__()
        # Fail now rather than talk to another program's server.
        for port in range(base, base + 9):
            socket.create_server(("127.0.0.1", port)).close()

        self.ports = [base, base + 1, base + 2]
        self.dir = Path(mkdtemp(prefix="topics-"))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.push(self.clean_up)

    def clean_up(self, failure: type[BaseException] | None, *_: object) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        if failure is None:
            rmtree(self.dir)
            return

        for port in self.ports:
            rmtree(self.data(port), ignore_errors=True)
        for log in sorted(self.dir.glob("*.log")):
            print(f"The end of {log}:\n{log.read_text(errors='replace')[-1500:]}")

    def data(self, port: int) -> Path:
        return self.dir / str(port)

    def spawn(self, port: int, command: list[str], variables: dict[str, str]) -> None:
        environment = {"PATH": os.environ["PATH"], **variables}
        with (self.dir / f"{port}.log").open("ab") as log:
            self.processes[port] = subprocess.Popen(
                command, env=environment, stdout=log, stderr=log
            )

    def assert_running(self) -> None:
        for port, process in self.processes.items():
            assert process.poll() is None, f"{port} exited by itself, with {process.returncode}"

    def kill(self, *ports: int) -> None:
        self.assert_running()
        for port in ports:
            self.processes[port].kill()
        for port in ports:
            self.processes.pop(port).wait()

    def cpu_seconds(self) -> float:
        ticks = 0
        for process in self.processes.values():
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    def peak_memory_mib(self, port: int) -> int:
        status = Path(f"/proc/{self.processes[port].pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) // 1024
