"""Compares two builds, and tells a loss from noise."""

import math
import statistics

from .tables import SUMMED, Table

LOSS_MAX = 0.05
RATES = ("Per second", "MB/s", "`consistent-core`", "Tables", "Ours", "Ours, with codec")
LEGEND = """\
Ratios to it: the median of the rounds, and its 90 % confidence interval. A rate or time is marked
`!` if it is over 5 % worse, and `?` if more rounds are needed to tell. Below five rounds, the
brackets hold only the range."""


def outliers(rounds: int) -> int | None:
    """Returns how many values at each end lie outside the median's interval, by the sign test."""

    def is_confident(count: int) -> bool:
        return (
            2 * sum(math.comb(rounds, below) for below in range(count + 1)) / (1 << rounds) <= 0.1
        )

    return max(filter(is_confident, range(rounds // 2)), default=None)


def summary(column: str, values: list[float]) -> str:
    dropped = outliers(len(values))
    low = sorted(values)[dropped or 0]
    high = sorted(values, reverse=True)[dropped or 0]
    text = f"{statistics.median(values):.2f} ({low:.2f} to {high:.2f})"

    if column in RATES:
        losses = (1 - high, 1 - low)
    elif column.endswith((" ms", " µs")):
        losses = (low - 1, high - 1)
    else:
        return text

    if dropped is None or min(losses) <= LOSS_MAX < max(losses):
        return text + " ?"
    return text + " !" if min(losses) > LOSS_MAX else text


def ratios(rounds: list[Table], baseline_rounds: list[Table]) -> Table:
    """Divides each figure by the baseline's in the same round."""

    def cell(name: str, column: str) -> str | None:
        values = [
            table[name][column] / baseline[name][column]
            for table, baseline in zip(rounds, baseline_rounds, strict=True)
            if table[name][column] is not None and baseline[name][column]
        ]
        return summary(column, values) if values else None

    return {
        name: {column: cell(name, column) for column in row if column not in SUMMED}
        for name, row in baseline_rounds[0].items()
    }
