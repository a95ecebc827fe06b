"""Tables of figures: their medians, and their Markdown."""

import re
import statistics
from pathlib import Path
from typing import Any

# Figures by column. One that a program does not report is `None`.
Row = dict[str, Any]
Table = dict[str, Row]

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/performance.md"

# Measured only for a ratio. The page has these loads in other tables.
REFERENCE_LOADS = {"`Node`, local clients", "`App`, local clients"}
# A median of ratios differs from the ratio of the medians beside it, so the page leaves these out.
RATIOS = ["Ratio", "Of local", "Of peak", "Times closed p50"]
# The columns whose range is shown.
RANGED = {
    "Per second",
    "Longest ms",
    "Longest time without an answer, ms",
    "`consistent-core`",
    "etcd",
    "Tables",
    "hiqlite",
    "Ours",
    "omnipaxos",
    "raft",
    "openraft",
}
SUMMED = ("Elections", "Failed")


def with_ratio(table: Table, name: str, column: str, reference: float) -> Table:
    """Adds the column `name`, which is `column` divided by `reference`."""
    return {load: row | {name: row[column] / reference} for load, row in table.items()}


def combine(rounds: list[Table]) -> Table:
    def cell(name: str, column: str) -> float | None:
        values = [table[name][column] for table in rounds]
        if None in values:
            return None
        return float(sum(values) if column in SUMMED else statistics.median(values))

    return {name: {column: cell(name, column) for column in row} for name, row in rounds[0].items()}


def figure(value: float | str | None) -> str:
    if value is None or isinstance(value, str):
        return value or ""
    return f"{float(f'{value:.3g}'):,.3f}".rstrip("0").rstrip(".")


def with_ranges(table: Table, rounds: list[Table]) -> Table:
    """Follows the main figures with their lowest and highest value in the rounds."""

    def cell(name: str, column: str) -> float | str | None:
        median: float | None = table[name][column]
        if median is None or column not in RANGED or len(rounds) == 1:
            return median
        values = [one[name][column] for one in rounds]
        return f"{figure(median)} ({figure(min(values))} to {figure(max(values))})"

    return {name: {column: cell(name, column) for column in row} for name, row in table.items()}


def markdown(table: Table) -> str:
    columns = list(dict.fromkeys(column for row in table.values() for column in row))
    lines = [["Load", *columns], ["---"] * (len(columns) + 1)]
    lines += [
        [name, *(figure(row.get(column)) for column in columns)] for name, row in table.items()
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def without_hidden_columns(table: Table) -> Table:
    zero = [name for name in SUMMED if all(row.get(name) == 0 for row in table.values())]
    hidden = zero + RATIOS
    return {
        load: {name: value for name, value in row.items() if name not in hidden}
        for load, row in table.items()
    }


def write_table(section: str, table: Table) -> None:
    shown = {load: row for load, row in table.items() if load not in REFERENCE_LOADS}
    text = markdown(without_hidden_columns(shown))

    marker = f"<!-- benches/measure {section} -->\n"
    page, count = re.subn(
        re.escape(marker) + r"(\n(\|.*\n)+)?",
        lambda _: f"{marker}\n{text}",
        PAGE.read_text(),
    )
    if count != 1:
        raise RuntimeError(f"{PAGE} needs one line {marker.strip()}")
    PAGE.write_text(page)
