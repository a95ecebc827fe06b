"""What a row measures, and what it is compared with."""

from collections.abc import Callable
from dataclasses import dataclass

from .programs import Build

MILLISECONDS = "ms"


@dataclass(frozen=True)
class Figure:
    """The result of one load. It is a rate, unless its row's unit is `MILLISECONDS`."""

    value: float
    per_cpu_second: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None
    # Why the figure cannot be trusted, or which cost is too high.
    fault: str = ""


Load = Callable[[Build], Figure]


@dataclass(frozen=True)
class Reference:
    """A peer or a limit. `target` is the ratio to it that the row should reach."""

    name: str
    load: Load
    target: float


@dataclass(frozen=True)
class Row:
    feature: str
    input: str
    unit: str
    load: Load
    beside: Reference
    # Takes the place of a peer that is not installed.
    otherwise: Reference | None = None

    @property
    def name(self) -> str:
        return f"{self.feature}; {self.input}"


# Rows that share their servers, and measure a load only once.
Section = list[Row]


def limit(name: str, value: float, target: float) -> Reference:
    return Reference(name, lambda _: Figure(value), target)


def rate(count: float, seconds: float, cpu_seconds: float | None) -> Figure:
    # The kernel counts CPU time in steps of 10 ms.
    per_cpu_second = count / cpu_seconds if cpu_seconds and cpu_seconds >= 0.05 else None
    return Figure(count / seconds, per_cpu_second)


def clients(count: int) -> str:
    return "1 client" if count == 1 else f"{count:,} clients"
