"""What a row measures, and what it is compared with."""

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass

from .programs import Build

MILLISECONDS = "ms"
FRAMES = "frames"
SYNCS = "syncs"
# Less of these is better. Every other unit is a rate.
COSTS = {MILLISECONDS, FRAMES, SYNCS}

WRITES = "Writes"
READS = "Reads"
WATCHES = "Watches"
TRANSPORTS = "Transports"
GROUPS = "Many groups"
PAUSES = "Pauses"
SERVERS = "The bundled servers"
# The parts of the manual's table, in its order.
TOPICS = [WRITES, READS, WATCHES, TRANSPORTS, GROUPS, PAUSES, SERVERS]


@dataclass(frozen=True)
class Figure:
    """The result of one run of a load."""

    value: float
    # The CPU time for each item that `value` counts.
    cpu_us: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None
    # Why the figure cannot be trusted, or which cost is too high.
    fault: str = ""


Load = Callable[[Build], Figure]


@dataclass(frozen=True)
class Reference:
    """A peer, a limit or another load. `target` is the ratio to it that the row should reach."""

    name: str
    load: Load
    target: float | None = None


@dataclass(frozen=True)
class Row:
    feature: str
    input: str
    unit: str
    load: Load
    beside: Reference | None = None
    # Empty for an optional row, which the manual does not show.
    topic: str = ""

    @property
    def name(self) -> str:
        return f"{self.feature}; {self.input}".replace("`", "")

    def under(self, topic: str) -> "Row":
        return dataclasses.replace(self, topic=topic)


# Rows that share their servers, and run a load only once in a round.
Section = list[Row]


def limit(name: str, value: float, target: float) -> Reference:
    return Reference(name, lambda _: Figure(value), target)


def rate(count: float, seconds: float, cpu_seconds: float | None) -> Figure:
    # The kernel counts CPU time in steps of 10 ms.
    cpu_us = 1e6 * cpu_seconds / count if cpu_seconds and cpu_seconds >= 0.05 else None
    return Figure(count / seconds, cpu_us)


def local(count: int) -> str:
    return f"{count:,} local client{'s' * (count > 1)}"


def remote(count: int) -> str:
    return f"{count:,} remote client{'s' * (count > 1)}"
