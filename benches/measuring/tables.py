"""Shows results as Markdown, and writes them into the manual."""

import math
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

from .programs import Build, Missing, find
from .results import BASELINE_RATIO_MIN, Result

ROOT = Path(__file__).resolve().parents[2]
BEGIN = "<!-- benches/measure --write replaces this part -->\n"
END = "<!-- end of its part -->\n"

# The README's rows.
HEADLINES = [
    ("`App`: writes", "1 client"),
    ("`App`: writes", "1,024 clients, 1,000,000 records"),
    ("Tables: writes", "1,024 clients, 1,000,000 records"),
    ("`App`: reads", "1,024 clients"),
    ("`consistent-core`: puts", "256 clients"),
]


def number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{float(f'{value:.3g}'):,.3f}".rstrip("0").rstrip(".")


def notes(result: Result) -> str:
    slower = [f"BELOW {BASELINE_RATIO_MIN} OF THE BASELINE"] * result.is_slower
    return "; ".join(slower + result.faults + result.missing).replace("|", "/")


COLUMNS: dict[str, Callable[[Result], str]] = {
    "Feature": lambda result: result.feature,
    "Input": lambda result: result.input,
    "Result": lambda result: f"{number(result.value)} {result.unit}" if result.value else "",
    "Per CPU second": lambda result: number(result.per_cpu_second),
    "p50 ms": lambda result: number(result.p50_ms),
    "p99 ms": lambda result: number(result.p99_ms),
    "Beside": lambda result: result.beside,
    "Its result": lambda result: number(result.their_value),
    "Ratio": lambda result: number(result.ratio),
    "Ratio per CPU second": lambda result: number(result.cpu_ratio),
    "Target": lambda result: number(result.target),
    "Of target": lambda result: number(result.of_target),
    "Of baseline": lambda result: number(result.baseline_ratio),
    "Rounds": lambda result: str(result.rounds),
    "Notes": notes,
}
# The manual has each figure once, so it leaves out those that follow from the others.
UNPUBLISHED = {"Its result", "Of target", "Of baseline", "Rounds", "Notes"}


def line(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |\n"


def markdown(results: list[Result], columns: list[str]) -> str:
    """Leaves out the empty columns."""
    columns = [name for name in columns if any(map(COLUMNS[name], results))]
    rows = [[COLUMNS[name](result) for name in columns] for result in results]
    return "".join(map(line, [columns, ["---"] * len(columns), *rows]))


def progress(result: Result) -> str:
    shown = ("Result", "Beside", "Ratio", "Target", "Of baseline", "Notes")
    cells = [f"{name.lower()} {cell}" for name in shown if (cell := COLUMNS[name](result))]
    return f"{result.feature}; {result.input}: {', '.join(cells)}"


def worst_first(results: list[Result]) -> list[Result]:
    return sorted(results, key=lambda each: math.inf if each.ratio is None else each.of_target or 0)


def versions(build: Build) -> dict[str, str]:
    """Returns the version of each installed program."""
    found = {}
    for name, program in [
        ("multi-paxos", Path(build.options.programs, "paxosctl")),
        ("etcd", build.options.etcd),
        ("Redis", "redis-server"),
        ("kcat", "kcat"),
    ]:
        try:
            output = build.run(find(program), "-V" if name == "kcat" else "--version")
        except (Missing, OSError, RuntimeError, subprocess.SubprocessError):
            continue
        found[name] = "".join(re.findall(r"\d+\.\d+\.\d+", output)[:1])
    return found


def setting(build: Build, found: dict[str, str]) -> str:
    """Describes the release, the machine and the run."""
    release = f"Version {found.get('multi-paxos', 'unknown')}"
    if "\n## Unreleased\n" in (ROOT / "CHANGELOG.md").read_text():
        release += " with the changelog's unreleased changes"

    models = re.findall(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    machine = f"{len(os.sched_getaffinity(0))} cores of {models[0] if models else 'one machine'}"
    rounds = build.options.rounds
    runs = "one run" if rounds == 1 else f"the median of {rounds} runs"
    text = f"{release}, on {machine}. Most figures are {runs} of {number(build.seconds)} s."
    if (shrink := build.options.shrink) > 1:
        text += f" The states are {shrink} times smaller than their rows say."
    return text


def replace_part(page: Path, text: str) -> None:
    before, begin, rest = page.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise RuntimeError(f"{page} lacks the lines {BEGIN!r} and {END!r}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")


def write_manual(caption: str, results: list[Result]) -> None:
    measured = [result for result in results if result.value]
    columns = [name for name in COLUMNS if name not in UNPUBLISHED]
    text = f"{caption}\n\n{markdown(measured, columns)}"
    if left_out := sorted({result.feature for result in results if not result.value}):
        text += f"\nThis run lacks rows of: {'; '.join(left_out)}.\n"
    replace_part(ROOT / "docs/performance.md", text)

    by_name = {(result.feature, result.input): result for result in measured}
    rows = [["Load", "Result"], ["---", "---"]]
    for result in (by_name[name] for name in HEADLINES if name in by_name):
        figure = f"{COLUMNS['Result'](result)}, p99 {number(result.p99_ms)} ms"
        if result.beside.startswith("etcd") and result.ratio:
            figure += f"; {result.ratio:.1f} times the rate of {result.beside}"
        rows.append([f"{result.feature}, {result.input}", figure])
    replace_part(ROOT / "README.md", f"{caption}\n\n{''.join(map(line, rows))}")
