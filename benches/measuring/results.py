"""Measures a row, and takes the medians of its rounds."""

import statistics
from collections.abc import Iterable
from dataclasses import dataclass, field

from .programs import Build, Missing
from .rows import MILLISECONDS, Figure, Load, Row

BASELINE_RATIO_MIN = 0.95


@dataclass
class Result:
    """A line of the table. Every ratio is above 1 if ours is better."""

    feature: str
    input: str
    unit: str
    value: float | None
    per_cpu_second: float | None
    p50_ms: float | None
    p99_ms: float | None
    beside: str
    their_value: float | None
    ratio: float | None
    cpu_ratio: float | None
    target: float
    baseline_ratio: float | None
    rounds: int
    # What is not installed, and what went wrong.
    missing: list[str]
    faults: list[str]

    @property
    def of_target(self) -> float | None:
        return None if self.ratio is None else self.ratio / self.target

    @property
    def is_slower(self) -> bool:
        return self.baseline_ratio is not None and self.baseline_ratio < BASELINE_RATIO_MIN


@dataclass
class Round:
    ours: Figure | None = None
    theirs: Figure | None = None
    baseline: Figure | None = None


@dataclass
class Rounds:
    """The measurements of one row."""

    row: Row
    rounds: list[Round] = field(default_factory=list)
    missing: set[str] = field(default_factory=set)
    faults: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.beside = self.row.beside

    def attempt(self, load: Load, build: Build, whose: str = "") -> Figure | None:
        try:
            figure = load(build)
        except Missing as error:
            self.missing.add(f"{whose}{error}")
            return None
        except Exception as error:  # noqa: BLE001, since no row may end the run
            self.faults.add(" ".join(f"{whose}{error or repr(error)}".split()))
            return None

        if figure.fault:
            self.faults.add(whose + figure.fault)
        return figure

    def measure(self, build: Build, baseline: Build | None, *, is_baseline_first: bool) -> None:
        one = Round()
        self.rounds.append(one)
        if baseline and is_baseline_first:
            one.baseline = self.attempt(self.row.load, baseline, "baseline: ")
        one.ours = self.attempt(self.row.load, build)
        if not one.ours:
            return
        if baseline and not is_baseline_first:
            one.baseline = self.attempt(self.row.load, baseline, "baseline: ")

        one.theirs = self.attempt(self.beside.load, build, f"{self.beside.name}: ")
        if not one.theirs and self.row.otherwise and len(self.rounds) == 1:
            self.beside = self.row.otherwise
            one.theirs = self.attempt(self.beside.load, build, f"{self.beside.name}: ")

    def ratio(self, ours: Figure | None, other: Figure | None) -> float | None:
        if not (ours and other):
            return None
        is_time = self.row.unit == MILLISECONDS
        return quotient(other.value, ours.value) if is_time else quotient(ours.value, other.value)

    def result(self) -> Result:
        ours = [one.ours for one in self.rounds if one.ours]
        return Result(
            feature=self.row.feature,
            input=self.row.input,
            unit=self.row.unit,
            value=median(figure.value for figure in ours),
            per_cpu_second=median(figure.per_cpu_second for figure in ours),
            p50_ms=median(figure.p50_ms for figure in ours),
            p99_ms=median(figure.p99_ms for figure in ours),
            beside=self.beside.name,
            their_value=median(one.theirs.value for one in self.rounds if one.theirs),
            ratio=median(self.ratio(one.ours, one.theirs) for one in self.rounds),
            cpu_ratio=median(
                quotient(one.ours.per_cpu_second, one.theirs.per_cpu_second)
                for one in self.rounds
                if one.ours and one.theirs
            ),
            target=self.beside.target,
            baseline_ratio=median(self.ratio(one.ours, one.baseline) for one in self.rounds),
            rounds=len(ours),
            missing=sorted(self.missing),
            faults=sorted(self.faults),
        )


def quotient(dividend: float | None, divisor: float | None) -> float | None:
    return dividend / divisor if dividend is not None and divisor else None


def median(values: Iterable[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return statistics.median(known) if known else None
