"""Draws a table's latency against its throughput, as SVG."""

import math
from dataclasses import dataclass

from .tables import Table, figure

# The edges of the plotted area.
LEFT = 64
RIGHT = 580
TOP = 48
BOTTOM = 290
# The colours of `bench --html`, which suit colour-blind readers.
SERIES = [
    ("p99 ms", "99th percentile", "#d55e00"),
    ("p50 ms", "median, with the number of clients", "#0072b2"),
]
ROUND_NUMBERS = [factor * 10.0**power for power in range(-3, 9) for factor in (1, 2, 5)]


@dataclass
class Axis:
    """Maps the values from `low` to `high` to the pixels from `start` to `end`."""

    low: float
    high: float
    start: int
    end: int

    def position(self, value: float) -> int:
        share = math.log(value / self.low, self.high / self.low)
        return round(self.start + share * (self.end - self.start))

    def ticks(self) -> list[float]:
        return [value for value in ROUND_NUMBERS if self.low <= value <= self.high]


def text(x: float, y: float, words: str, anchor: str = "middle", colour: str = "#444") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def svg(table: Table) -> str:
    """Both axes are logarithmic. The background is opaque, for dark pages."""
    rates = [row["Per second"] for row in table.values()]
    times = [row[column] for row in table.values() for column, *_ in SERIES]
    x = Axis(min(rates) / 1.3, max(rates) * 1.3, LEFT, RIGHT)
    y = Axis(min(times) / 2, max(times) * 1.3, BOTTOM, TOP)

    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="620" height="340" viewBox="0 0 620 340">',
        "<title>Latency against throughput of durable writes on three nodes</title>",
        '<rect width="620" height="340" rx="6" fill="#fff"/>',
        '<g font-family="sans-serif" font-size="13">',
        text(12, 28, "Latency, ms", "start"),
        text((LEFT + RIGHT) / 2, BOTTOM + 38, "Durable writes per second"),
    ]
    for rate in x.ticks():
        parts.append(f'<path d="M{x.position(rate)} {TOP}V{BOTTOM}" stroke="#e4e4e4"/>')
        parts.append(text(x.position(rate), BOTTOM + 17, figure(rate)))
    for time in y.ticks():
        parts.append(f'<path d="M{LEFT} {y.position(time)}H{RIGHT}" stroke="#e4e4e4"/>')
        parts.append(text(LEFT - 8, y.position(time) + 4, figure(time), "end"))

    for index, (column, legend, colour) in enumerate(SERIES):
        points = [
            (x.position(row["Per second"]), y.position(row[column])) for row in table.values()
        ]
        line = " ".join(f"{across},{down}" for across, down in points)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts += [
            f'<circle cx="{across}" cy="{down}" r="3" fill="{colour}"/>' for across, down in points
        ]
        parts.append(text(200 + 130 * index, 28, f"&#9679; {legend}", "start", colour))

    for name, row in table.items():
        across = x.position(row["Per second"]) + 6
        parts.append(text(across, y.position(row["p50 ms"]) + 14, name.split()[0], "start"))
    return "\n".join([*parts, "</g>", "</svg>", ""])
