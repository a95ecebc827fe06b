"""Finds and runs the programs of a build."""

import argparse
import contextlib
import functools
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Hashable, Iterator
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")

# The longest that one program or one wait may take.
STEP_SECONDS_MAX = 120
# Enough for the queues to fill, and most of a state of large values.
WARM_UP_SECONDS = 1.0
SYNCS_TIMED = 21


class Missing(Exception):
    """A program is not installed, or the baseline's lacks an option."""


class Build:
    """The programs of one build, and the servers and results that its rows share."""

    def __init__(self, options: argparse.Namespace, *, is_baseline: bool) -> None:
        self.options = options
        self.is_baseline = is_baseline
        self.seconds: float = options.seconds
        self.warm_up = min(WARM_UP_SECONDS, self.seconds)
        self.results: dict[Hashable, Any] = {}
        self.cleanup = contextlib.ExitStack()

    @contextlib.contextmanager
    def section(self) -> Iterator[None]:
        """Forgets the results, stops the servers and deletes their files afterwards."""
        self.results = {}
        with self.cleanup:
            yield

    def program(self, name: str) -> str:
        return find(
            Path(self.options.baseline if self.is_baseline else self.options.programs, name)
        )

    def size(self, count: int) -> int:
        return max(1, count // int(self.options.shrink))

    def scratch(self) -> Path:
        directory = tempfile.TemporaryDirectory(prefix="measure-", dir=self.options.dir)
        return Path(self.cleanup.enter_context(directory)).resolve()

    def patience(self) -> float:
        """Returns the seconds that the next step may take."""
        left = float(self.options.deadline) - time.monotonic()
        if left <= 0:
            raise TimeoutError("the run is out of time")
        return min(left, STEP_SECONDS_MAX + 20 * self.seconds)

    def run(self, *command: object, **variables: str) -> str:
        """Runs a program and returns its output."""
        words = list(map(str, command))
        name = Path(words[0]).name
        try:
            done = subprocess.run(
                words,
                check=False,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=self.patience(),
                env=os.environ | variables,
            )
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{name} did not end in time") from None

        if done.returncode == 2 and self.is_baseline:
            raise Missing(f"{name} lacks an option")
        if done.returncode:
            raise RuntimeError(f"{name} failed: {(done.stderr or done.stdout).strip()[-300:]}")
        return done.stdout

    def report(self, bench: list[str], arguments: str, length: float = 1, **variables: str) -> Any:
        """Runs `bench` for `length` times the usual duration, and returns its JSON."""
        path = self.scratch() / "report.json"
        seconds = max(0.1, self.seconds * length)
        flags = ["--json", path, "--warm-up", self.warm_up, "--seconds", seconds]
        self.run(*bench, *flags, *arguments.split(), **variables)
        return json.loads(path.read_text())

    def sync_ms(self) -> float:
        """Returns the median time of an fdatasync, which a shared disk can change 40-fold."""
        times = []
        with tempfile.TemporaryFile(dir=self.options.dir) as file:
            for _ in range(SYNCS_TIMED):
                os.pwrite(file.fileno(), bytes(4096), 0)
                begin = time.perf_counter()
                os.fdatasync(file.fileno())
                times.append(1e3 * (time.perf_counter() - begin))
        return statistics.median(times)


def find(program: Path | str) -> str:
    """Returns the path of a program, which may also be on the PATH."""
    path = shutil.which(program)
    if not path:
        raise Missing(f"{Path(program).name} is missing")
    return os.path.abspath(path)


def shared(function: Callable[Concatenate[Build, P], T]) -> Callable[Concatenate[Build, P], T]:
    """Calls `function` once per section for the same arguments, even if it fails."""

    @functools.wraps(function)
    def once(build: Build, /, *arguments: P.args, **named: P.kwargs) -> T:
        key = (function, arguments, tuple(named.items()))
        if key not in build.results:
            try:
                build.results[key] = function(build, *arguments, **named)
            except Exception as error:
                build.results[key] = error
                raise

        if isinstance(result := build.results[key], Exception):
            raise result
        return cast(T, result)

    return once
