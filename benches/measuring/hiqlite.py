"""Runs the program of benches/hiqlite."""

import json
import re

from .programs import Build, find
from .rows import Figure, Reference

# Its package pins this version.
HIQLITE = "hiqlite 0.15.3"


def reference(arguments: str, entries: int) -> Reference:
    def load(build: Build) -> Figure:
        # With 1,024 clients, a write waits for as many syncs.
        seconds = max(2, round(build.seconds))
        flags = f"{arguments} --entries {build.size(entries)} --seconds {seconds}".split()
        output = build.run(find(build.options.hiqlite), *flags, "--dir", build.scratch() / "nodes")

        # hiqlite prints its progress when a follower installs a snapshot.
        report = json.loads(re.sub(r"Database restore remaining: \d+\n", "", output))
        return Figure(report["rows"][0]["answers_per_second"])

    return Reference(HIQLITE, load, 2)
