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
REFERENCE_LOADS = {
    "Only writes",
    "Only reads",
    "`Node`, local clients",
    "`App`, local clients",
    "Closed loop, 1,024 clients",
}
REFERENCE_COLUMNS = {"layers": ["Per second"]}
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


def markdown(table: Table) -> str:
    columns = list(dict.fromkeys(column for row in table.values() for column in row))
    lines = [["Load", *columns], ["---"] * (len(columns) + 1)]
    lines += [
        [name, *(figure(row.get(column)) for column in columns)] for name, row in table.items()
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def without_hidden_columns(section: str, table: Table) -> Table:
    zero = [name for name in SUMMED if all(row.get(name) == 0 for row in table.values())]
    hidden = zero + REFERENCE_COLUMNS.get(section, [])
    return {
        load: {name: value for name, value in row.items() if name not in hidden}
        for load, row in table.items()
    }


def write_table(section: str, table: Table) -> None:
    shown = {load: row for load, row in table.items() if load not in REFERENCE_LOADS}
    text = markdown(without_hidden_columns(section, shown))
    text = text.replace("| Ratio |", "| Median ratio |")

    marker = f"<!-- benches/measure {section} -->\n"
    page, count = re.subn(
        re.escape(marker) + r"(\n(\|.*\n)+)?",
        lambda _: f"{marker}\n{text}",
        PAGE.read_text(),
    )
    if count != 1:
        raise RuntimeError(f"{PAGE} needs one line {marker.strip()}")
    PAGE.write_text(page)
