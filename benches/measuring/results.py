"""Measures a row, and takes the medians of its rounds."""

import statistics
from collections.abc import Iterable
from dataclasses import dataclass, field

from .programs import Build, Missing
from .rows import COSTS, Figure, Load, Row

BASELINE_RATIO_MIN = 0.95
BASELINE = "baseline: "


@dataclass
class Result:
    """A line of the table. Each list has an item for each round, and a ratio above 1 is good."""

    topic: str
    feature: str
    input: str
    unit: str
    values: list[float]
    cpu_us: float | None
    p50_ms: float | None
    p99_ms: float | None
    beside: str
    their_values: list[float]
    their_cpu_us: float | None
    ratios: list[float]
    target: float | None
    baseline_ratios: list[float]
    # What is not installed, and what went wrong.
    missing: list[str]
    faults: list[str]

    @property
    def spread(self) -> float | None:
        """The distance between the best and the worst run, as a share of the median."""
        if len(self.values) < 2:
            return None
        return quotient(max(self.values) - min(self.values), median(self.values))

    @property
    def of_target(self) -> float | None:
        return quotient(median(self.ratios), self.target)

    @property
    def is_slower(self) -> bool:
        ratio = median(self.baseline_ratios)
        return ratio is not None and ratio < BASELINE_RATIO_MIN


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

    def measure(self, build: Build, baseline: Build | None, *, is_reversed: bool) -> None:
        """Ours runs between the others. Their order alternates, so that a drift favours none."""
        one = Round()
        self.rounds.append(one)

        def run_baseline() -> None:
            if baseline:
                one.baseline = self.attempt(self.row.load, baseline, BASELINE)

        def run_ours() -> None:
            one.ours = self.attempt(self.row.load, build)

        def run_theirs() -> None:
            if beside := self.row.beside:
                one.theirs = self.attempt(beside.load, build, f"{beside.name}: ")

        steps = [run_baseline, run_ours, run_theirs]
        for step in reversed(steps) if is_reversed else steps:
            step()

    def ratios(self, others: Iterable[Figure | None]) -> list[float]:
        """Compares within each round, because the machine's speed changes between them."""
        both = zip((one.ours for one in self.rounds), others, strict=True)
        pairs = [(ours.value, other.value) for ours, other in both if ours and other]
        if self.row.unit in COSTS:
            pairs = [(other, ours) for ours, other in pairs]
        return [dividend / divisor for dividend, divisor in pairs if divisor]

    def result(self) -> Result:
        row = self.row
        ours = [one.ours for one in self.rounds if one.ours]
        theirs = [one.theirs for one in self.rounds if one.theirs]
        return Result(
            topic=row.topic,
            feature=row.feature,
            input=row.input,
            unit=row.unit,
            values=[figure.value for figure in ours],
            cpu_us=median(figure.cpu_us for figure in ours),
            p50_ms=median(figure.p50_ms for figure in ours),
            p99_ms=median(figure.p99_ms for figure in ours),
            beside=row.beside.name if row.beside and theirs else "",
            their_values=[figure.value for figure in theirs],
            their_cpu_us=median(figure.cpu_us for figure in theirs),
            ratios=self.ratios(one.theirs for one in self.rounds),
            target=row.beside.target if row.beside and theirs else None,
            baseline_ratios=self.ratios(one.baseline for one in self.rounds),
            missing=sorted(self.missing),
            faults=sorted(self.faults),
        )


def quotient(dividend: float | None, divisor: float | None) -> float | None:
    return dividend / divisor if dividend is not None and divisor else None


def median(values: Iterable[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return statistics.median(known) if known else None
