"""The counts and ratios that a measurement must reach."""

from collections.abc import Iterator

from .tables import SUMMED, Table

# Section, row, column, lowest and highest value. The summed columns must always be zero.
LIMITS: list[tuple[str, str, str, float | None, float | None]] = [
    ("follower", "1 client at a follower", "Times the leader's", None, 1.25),
    ("follower", "1 client at a follower", "Fsyncs", None, 4),
    ("reads", "90 % reads", "Of implied rate", 0.6, None),
    ("reads", "90 % reads", "Fsyncs per write", None, 0.08),
    ("remote", "`Node`, remote clients", "Of local", 0.6, None),
    ("remote", "`Node`, remote clients", "UDP sends", None, 0.5),
    ("remote", "`App`, remote clients", "UDP sends", None, 0.5),
    ("fairness", "1,024 clients, beside the light writer", "Per slot", 150, None),
    ("overload", "Open loop, 3 times that rate", "Of peak", 0.8, None),
    ("overload", "The same, with `queue_delay_max`", "Times closed p50", None, 5),
    ("slow", "`App`, commands of 1 ms", "Of peak", 0.9, None),
    ("slow", "`App`, commands of 20 ms", "Of peak", 0.9, None),
    ("slow", "Tables, commands of 1 ms", "Of peak", 0.9, None),
    ("slow", "Tables, commands of 20 ms", "Of peak", 0.9, None),
    ("distance", "256 clients, 64 KiB", "MB/s", 1.1 * 2**20 / 0.020 / 1e6, None),
    ("groups", "256 groups", "Fsyncs", None, 0.08),
    ("groups", "256 groups", "UDP sends", None, 0.2),
    ("store", "`SET`, 256 clients", "Fsyncs", None, 0.12),
    ("lone", "`SET`, 1 client", "System calls", None, 52),
    ("lone", "`SET`, 1 client", "Context switches", None, 19),
]


def missed_limits(section: str, table: Table) -> Iterator[str]:
    limits = [limit[1:] for limit in LIMITS if limit[0] == section]
    limits += [
        (name, column, None, 0) for name, row in table.items() for column in SUMMED if column in row
    ]
    for name, column, lowest, highest in limits:
        value = table[name][column]
        if value is None:
            yield f"{section}: {name}: {column} was not measured"
            continue
        if lowest is not None and value < lowest:
            yield f"{section}: {name}: {column} is {value:.3g}, below {lowest:.3g}"
        if highest is not None and value > highest:
            yield f"{section}: {name}: {column} is {value:.3g}, above {highest:.3g}"
