"""Shows that the checker finds each anomaly, and none in a correct history."""

from dataclasses import replace

from history import History, Reading, anomalies


def stored(values: str) -> History:
    """Returns a history in which a, b and c were acknowledged, and the log holds `values`."""
    return History(
        sent={"producer": list("abcd")},
        acknowledged=dict.fromkeys("abc"),
        readings=[Reading("consumer", 0, list(enumerate(values)))],
        subscribers=("consumer",),
        final=dict(enumerate(values)),
    )


def consumed(offsets: list[int], values: str = "abc", start: int = 0) -> History:
    records = [(offset, values[offset]) for offset in offsets]
    return replace(stored("abc"), readings=[Reading("consumer", start, records)])


def checker_finds_each_anomaly() -> None:
    correct = stored("abc")
    cases: list[tuple[set[str], History]] = [
        (set(), correct),
        (set(), stored("abcd")),
        (set(), replace(correct, deleted=2, final={2: "c"})),
        ({"lost"}, stored("ac")),
        ({"lost", "two values"}, replace(correct, deleted=1, final={2: "c"})),
        ({"repeated"}, stored("abbc")),
        ({"reordered"}, stored("acb")),
        ({"never sent"}, stored("abcx")),
        ({"wrong offset"}, replace(correct, acknowledged={"a": 0, "b": 0})),
        ({"undeleted"}, replace(correct, deleted=1)),
        ({"two values"}, consumed([0, 1, 2], "abd")),
        ({"two values"}, consumed([0, 1, 2, 3], "abcd")),
        ({"reset"}, consumed([0, 1, 0, 1, 2])),
        ({"reset"}, consumed([0, 1, 2], start=1)),
        ({"skipped"}, consumed([0, 2])),
        ({"stuck"}, consumed([0, 1])),
        ({"stuck"}, consumed([])),
        ({"inconclusive"}, History()),
    ]
    for expected, history in cases:
        found = {kind for kind, _ in anomalies(history)}
        assert found == expected, f"found {found} instead of {expected} in {history}"
