"""What the clients saw of one partition, and the checker that looks for anomalies in it."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field


@dataclass
class Reading:
    """The records that a consumer got between one assignment and the next."""

    consumer: str
    # The offset that it asked for. In a group, the highest commit acknowledged before.
    start: int
    records: list[tuple[int, str]] = field(default_factory=list)


@dataclass
class History:
    # Each producer's values, in the order of sending. All values differ.
    sent: dict[str, list[str]] = field(default_factory=dict)
    # A client reports no offset if it infers success from the reply to a later request.
    acknowledged: dict[str, int | None] = field(default_factory=dict)
    readings: list[Reading] = field(default_factory=list)
    # The consumers that must see every record. A group counts as one.
    subscribers: tuple[str, ...] = ()
    # The offset below which records were deleted on request.
    deleted: int = 0
    # The partition's contents after the run.
    final: dict[int, str] = field(default_factory=dict)


Anomalies = Iterator[tuple[str, str]]


def anomalies(history: History) -> Anomalies:
    """Yields the kind and the details of each anomaly."""
    log = {
        offset: value
        for reading in history.readings
        for offset, value in reading.records
        if offset < history.deleted
    }
    log = dict(sorted((log | history.final).items()))

    if not history.acknowledged:
        yield "inconclusive", "no record was acknowledged"
    if history.final and min(history.final) < history.deleted:
        yield "undeleted", f"offset {min(history.final)} is back"
    yield from write_anomalies(history, log)
    yield from read_anomalies(history, log)


def write_anomalies(history: History, log: dict[int, str]) -> Anomalies:
    offsets = {value: offset for offset, value in log.items()}
    for value, offset in history.acknowledged.items():
        if value not in offsets:
            yield "lost", f"{value:.24}, acknowledged at {offset}"
        elif offset is not None and log.get(offset) != value:
            yield "wrong offset", f"{value:.24} is at {offsets[value]}, not at {offset}"

    sent = {value for values in history.sent.values() for value in values}
    for value, copies in Counter(log.values()).items():
        if copies > 1:
            yield "repeated", f"{value:.24} is stored {copies} times"
        if value not in sent:
            yield "never sent", f"{value!r} at {offsets[value]}"

    for producer, values in history.sent.items():
        order = [offsets[value] for value in values if value in offsets]
        if order != sorted(order):
            yield "reordered", f"the records of {producer}"


def read_anomalies(history: History, log: dict[int, str]) -> Anomalies:
    seen: dict[str, set[int]] = {}
    for reading in history.readings:
        position = reading.start
        for offset, value in reading.records:
            if log.get(offset) != value:
                yield "two values", f"{reading.consumer} got {value:.24} at {offset}"
            if offset < position:
                yield "reset", f"{reading.consumer} went from {position} to {offset}"
            position = offset + 1
            seen.setdefault(reading.consumer, set()).add(offset)

    for consumer in history.subscribers:
        offsets = seen.get(consumer, set())
        if missing := log.keys() - offsets:
            kind = "skipped" if min(missing) < max(offsets, default=0) else "stuck"
            yield kind, f"{consumer} never got offset {min(missing)}"
