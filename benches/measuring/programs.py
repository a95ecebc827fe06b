"""Finds and runs the programs of a build."""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .tables import Table


def milliseconds(latency: dict[str, float] | None, statistic: str) -> float | None:
    return latency[statistic] / 1e3 if latency else None


# The columns that come from a row of `bench --json`.
COLUMNS: dict[str, Callable[[Any], float | None]] = {
    "Per second": lambda row: row["answers_per_second"],
    "MB/s": lambda row: row["answers_per_second"] * row["payload"] / 1e6,
    "p50 ms": lambda row: milliseconds(row["writes"] or row["reads"], "p50"),
    "p99 ms": lambda row: milliseconds(row["writes"] or row["reads"], "p99"),
    "Longest ms": lambda row: milliseconds(row["writes"] or row["reads"], "max"),
    "Write p50 ms": lambda row: milliseconds(row["writes"], "p50"),
    "Read p50 ms": lambda row: milliseconds(row["reads"], "p50"),
    "CPU µs": lambda row: row["processor_us"],
    "Allocations": lambda row: row.get("allocations_per_answer"),
    "Per slot": lambda row: (row["costs"] or {}).get("commands_per_batch"),
    "Fsyncs": lambda row: (row["costs"] or {}).get("syncs_per_command"),
    "Fsyncs per write": lambda row: COLUMNS["Fsyncs"](row),
    "Frames": lambda row: (row["costs"] or {}).get("frames_per_command"),
    "UDP sends": lambda row: (row["costs"] or {}).get("udp_sends_per_command"),
    "Elections": lambda row: (row["delays"] or {}).get("elections"),
    "Busy or failed": lambda row: row["errors"],
    "Failed": lambda row: row["errors"],
}


class UsageError(RuntimeError):
    """A program refused its arguments."""


def run(*command: object, timeout: int = 180, **variables: str) -> str:
    """Runs a program and returns its output."""
    words = list(map(str, command))
    done = subprocess.run(
        words,
        check=False,
        capture_output=True,
        text=True,
        timeout=timeout,
        env=os.environ | variables,
    )
    if done.returncode:
        kind = UsageError if done.returncode == 2 else RuntimeError
        raise kind(f"{' '.join(words)} failed: {done.stderr.strip()}")
    return done.stdout


def find(*paths: Path) -> str:
    for path in paths:
        if path.is_file():
            return str(path.resolve())
    raise RuntimeError(f"{paths[0]} is missing: see --help for how to build it")


class Build:
    """Runs the programs of one build."""

    def __init__(self, options: argparse.Namespace, *, is_baseline: bool) -> None:
        self.is_baseline = is_baseline
        self.programs: Path = options.baseline if is_baseline else options.programs
        self.peers: Path = options.peers
        self.hiqlite: Path = options.hiqlite
        self.dir: Path = options.dir
        self.seconds: int = options.seconds
        # The servers of both builds can run at once.
        self.first_port = 24900 if is_baseline else 24700

    def program(self, name: str) -> str:
        return find(self.programs / name, self.programs / "examples" / name)

    def timeout(self, length: int) -> int:
        """Returns the seconds that a program may take for its setup and its loads."""
        return 180 + 7 * self.seconds * length

    def minute(self) -> int:
        """Returns the least `length` of a run that lasts a minute."""
        return math.ceil(60 / self.seconds)

    def bench(self, arguments: str, length: int = 1) -> Any:
        """Returns the JSON report of a run of `length` times the usual duration."""
        with tempfile.TemporaryDirectory(dir=self.dir) as scratch:
            report = Path(scratch, "report.json")
            run(
                self.program("bench"),
                "--dir",
                scratch,
                "--json",
                report,
                "--payload",
                256,
                "--seconds",
                self.seconds * length,
                *arguments.split(),
                timeout=self.timeout(length),
            )
            return json.loads(report.read_text())

    def rows(self, arguments: str, names: list[str], columns: list[str], length: int = 1) -> Table:
        """Runs `bench`. Returns no rows if this is a baseline that lacks the arguments."""
        try:
            rows = self.bench(arguments, length)["rows"]
        except UsageError:
            if not self.is_baseline:
                raise
            print(f"skipped: the baseline refuses {arguments}", file=sys.stderr)
            return {}

        if not all(row["answers_per_second"] for row in rows):
            raise RuntimeError(f"a load got no answer in time: {arguments}")
        return {
            name: {column: COLUMNS[column](row) for column in columns}
            for name, row in zip(names, rows, strict=True)
        }
