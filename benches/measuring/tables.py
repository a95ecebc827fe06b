"""Shows results as Markdown, and writes them into the manual."""

import math
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

from .programs import Build, Missing, find
from .results import BASELINE, BASELINE_RATIO_MIN, Result, median
from .rows import TOPICS

ROOT = Path(__file__).resolve().parents[2]
BEGIN = "<!-- benches/measure --write replaces this part -->\n"
END = "<!-- end of its part -->\n"
# The manual shows no row with fewer runs.
RUNS_MIN = 3

# The README's rows. Each has a peer.
HEADLINES = [
    ("`App`: writes", "1 remote client"),
    ("`App`: writes", "1,024 remote clients"),
    ("`App`: reads", "1,024 remote clients"),
    ("`consistent-core`: puts", "256 remote clients"),
    ("`consistent-core`: reads", "256 remote clients"),
]
# The row that the README's limits quote, and the words before its figure.
PAUSE = ("`App`: longest answer", "1,024 local clients, 1,000,000 records")
PAUSE_PATTERN = r"(?<=the longest answer \[took )[\d,.]+ ms"


def number(value: float | None, digits: int = 3) -> str:
    if value is None:
        return ""
    return f"{float(f'{value:.{digits}g}'):,.3f}".rstrip("0").rstrip(".")


def with_unit(values: list[float], unit: str) -> str:
    return f"{number(median(values))} {unit}" if values else ""


def with_range(ratios: list[float]) -> str:
    text = number(median(ratios), 2)
    if len(ratios) > 1:
        text += f" ({number(min(ratios), 2)} to {number(max(ratios), 2)})"
    return text


def notes(result: Result) -> str:
    slower = [f"BELOW {BASELINE_RATIO_MIN} OF THE BASELINE"] * result.is_slower
    return "; ".join(slower + result.faults + result.missing).replace("|", "/")


def own_faults(result: Result) -> str:
    faults = [fault for fault in result.faults if not fault.startswith(BASELINE)]
    return "; ".join(faults).replace("|", "/")


Columns = dict[str, Callable[[Result], str]]

FIGURES: Columns = {
    "Load": lambda result: result.feature,
    "Input": lambda result: result.input,
    "Result": lambda result: with_unit(result.values, result.unit),
    "Spread": lambda result: "" if result.spread is None else f"{100 * result.spread:.0f} %",
    "p50 ms": lambda result: number(result.p50_ms),
    "p99 ms": lambda result: number(result.p99_ms),
    "CPU µs": lambda result: number(result.cpu_us),
    "Beside": lambda result: result.beside,
    "Its result": lambda result: number(median(result.their_values)),
    "Its CPU µs": lambda result: number(result.their_cpu_us),
    "Ratio": lambda result: with_range(result.ratios),
}
PUBLISHED: Columns = FIGURES | {"Faults": own_faults}
PRINTED: Columns = FIGURES | {
    "Target": lambda result: number(result.target),
    "Of target": lambda result: number(result.of_target, 2),
    "Of baseline": lambda result: with_range(result.baseline_ratios),
    "Runs": lambda result: str(len(result.values)),
    "Notes": notes,
}
HEADLINE: Columns = {
    "Load": lambda result: f"{result.feature}, {result.input}",
    "Result": FIGURES["Result"],
    "p99 ms": FIGURES["p99 ms"],
    "Peer": FIGURES["Beside"],
    "Its result": FIGURES["Its result"],
}


def line(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |\n"


def markdown(results: list[Result], columns: Columns) -> str:
    """Leaves out the empty columns."""
    names = [name for name, cell in columns.items() if any(map(cell, results))]
    rows = [[columns[name](result) for name in names] for result in results]
    return "".join(map(line, [names, ["---"] * len(names), *rows]))


def progress(result: Result) -> str:
    shown = ("Result", "Beside", "Ratio", "Of baseline", "Notes")
    cells = [f"{name.lower()} {cell}" for name in shown if (cell := PRINTED[name](result))]
    return f"{result.feature}; {result.input}: {', '.join(cells)}"


def worst_first(results: list[Result]) -> list[Result]:
    return sorted(results, key=lambda each: math.inf if each.of_target is None else each.of_target)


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


def setting(build: Build, found: dict[str, str], syncs_ms: list[float]) -> str:
    """Describes the release, the machine and the run."""
    release = f"Version {found.get('multi-paxos', 'unknown')}"
    if "\n## Unreleased\n" in (ROOT / "CHANGELOG.md").read_text():
        release += " with the changelog's unreleased changes"

    models = re.findall(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    machine = f"{len(os.sched_getaffinity(0))} cores of {models[0] if models else 'one machine'}"
    rounds = build.options.rounds
    runs = "one run" if rounds == 1 else f"the median of {rounds} runs"
    text = f"{release}, on {machine}. Each figure is {runs}, mostly of {number(build.seconds)} s."
    text += f" An fdatasync took {number(min(syncs_ms), 2)} to {number(max(syncs_ms), 2)} ms."
    if (shrink := build.options.shrink) > 1:
        text += f" The states are {shrink} times smaller than their rows say."
    return text


def replace_part(page: Path, text: str) -> None:
    before, begin, rest = page.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise RuntimeError(f"{page} lacks the lines {BEGIN!r} and {END!r}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")


def write_manual(caption: str, results: list[Result]) -> list[str]:
    """Returns the rows of the manual that it had to leave out."""
    wanted = [result for result in results if result.topic]
    measured = [result for result in wanted if len(result.values) >= RUNS_MIN]
    if not measured:
        raise SystemExit(f"--write needs rows with {RUNS_MIN} runs")

    text = f"{caption}\n"
    for topic in TOPICS:
        if part := [result for result in measured if result.topic == topic]:
            text += f"\n### {topic}\n\n{markdown(part, PUBLISHED)}"
    replace_part(ROOT / "docs/performance.md", text)

    readme = ROOT / "README.md"
    by_name = {(result.feature, result.input): result for result in measured}
    headlines = [by_name[name] for name in HEADLINES if name in by_name and by_name[name].ratios]
    replace_part(readme, f"{caption}\n\n{markdown(headlines, HEADLINE)}")
    if pause := by_name.get(PAUSE):
        readme.write_text(re.sub(PAUSE_PATTERN, FIGURES["Result"](pause), readme.read_text()))

    return [f"{result.feature}; {result.input}" for result in wanted if result not in measured]
