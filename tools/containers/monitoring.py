#!/usr/bin/env python3
"""Checks the alert rules and the dashboard.

Run alone, as in CI, it also checks the StatefulSets, and needs only promtool.
"""

import json
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from cluster import ROOT, Failure, http, require, run, step, wait_for
from stateful_sets import check_update_strategies

FILES = ROOT / "deploy/monitoring"
RULES = (FILES / "alerts.yaml").read_text()
PORT = 9009


def dashboard_queries() -> list[str]:
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", [])]


def metric_names(text: str) -> set[str]:
    return set(re.findall(r"\b(?:paxos|process|topics)_\w+", text))


def is_exported(metric: str, server: str) -> bool:
    """Returns whether a server of the Compose file, which has no TLS, must have this metric."""
    has_groups = server in ("shard-store", "topics")
    if metric.startswith(("paxos_catalog_", "paxos_groups_")):
        return has_groups
    if metric.startswith("topics_"):
        return server == "topics"
    if metric == "paxos_leads":
        return not has_groups
    return "certificate" not in metric


class Prometheus:
    """A Prometheus that scrapes the Compose cluster, for as long as the context lasts."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.started = time.time()

    def __enter__(self) -> None:
        options = [
            f"--config.file={FILES / 'prometheus.yaml'}",
            f"--storage.tsdb.path={self.directory}",
            f"--web.listen-address=127.0.0.1:{PORT}",
            "--log.level=warn",
        ]
        self.process = subprocess.Popen(["prometheus", *options])

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def ask(self, endpoint: str, **parameters: object) -> Any:
        return json.loads(http(PORT, f"/api/v1/{endpoint}?{urlencode(parameters)}"))["data"]

    def require_data(self, query: str) -> None:
        """Fails unless the query has had a numeric result since the start."""
        reply = self.ask("query_range", query=query, start=self.started, end=time.time(), step=2)
        values = {value for series in reply["result"] for _, value in series["values"]}
        require(values - {"NaN"}, f"no data for {query}")

    def wait_for_alerts_of_a_dead_node(self) -> None:
        for alert in ("PaxosNodeDown", "PaxosRedundancyReduced"):
            wait_for(f"{alert} to be pending", self.require_data, f'ALERTS{{alertname="{alert}"}}')

    def require_no_critical_alert(self) -> None:
        alerts = self.ask("query", query='ALERTS{severity="critical"}')["result"]
        require(not alerts, str(alerts))

    def verify(self, server: str) -> None:
        queries = dashboard_queries()
        for metric in metric_names(" ".join([RULES, *queries])):
            if is_exported(metric, server):
                wait_for("a metric", self.require_data, metric)

        answered = 0
        for query in queries:
            if any(is_exported(metric, server) for metric in metric_names(query)):
                query = query.replace("$job", "paxos").replace("$instance", ".*")
                wait_for("a panel", self.require_data, query.replace("$__rate_interval", "1m"))
                answered += 1
        step(f"{answered} of the dashboard's {len(queries)} queries apply, and return data")

        for group in self.ask("rules")["groups"]:
            for rule in group["rules"]:
                require(rule["health"] == "ok", f"{rule['name']}: {rule.get('lastError')}")
        wait_for("the critical alerts to end", self.require_no_critical_alert)


def check_alerts() -> None:
    """Checks that each alert has a test, a row in the manual, and a link to a heading."""
    tests = (FILES / "alerts-test.yaml").read_text()
    manual = (ROOT / "docs/monitoring.md").read_text()
    for rule in RULES.split("- alert: ")[1:]:
        name = rule.split()[0]
        require(f'alertname="{name}"' in tests, f"{name} has no test")
        require(f"`{name}`" in manual, f"docs/monitoring.md lacks {name}")

        links = re.findall(r"runbook_url: (\S+)#(\S+)", rule)
        require(links, f"{name} has no runbook_url")
        page, anchor = links[0]
        headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text().lower(), re.MULTILINE)
        anchors = [re.sub(r"[^\w-]", "", heading.replace(" ", "-")) for heading in headings]
        require(anchor in anchors, f"{name} links to {page}#{anchor}, which does not exist")


def check_names() -> None:
    """Checks that the source mentions each metric and problem, which catches most renames."""
    paths = [*ROOT.glob("src/**/*.rs"), *ROOT.glob("servers/*/src/**/*.rs")]
    source = "".join(path.read_text() for path in paths)
    names = set(re.findall(r'"(\w+)"', source))
    # A macro names these metrics after fields.
    names |= set(re.findall(r"\w+", (ROOT / "src/types/metrics/mod.rs").read_text()))

    for metric in metric_names(" ".join([RULES, *dashboard_queries()])):
        # The writers add prefixes and suffixes.
        short = re.sub(r"^[a-z]+_(backup_|port_|transport_)?", "", metric)
        forms = {metric, metric.partition("_")[2], short}
        forms |= {re.sub(r"_(total|bucket)$", "", form) for form in forms}
        require(forms & names, f"the source has no metric {metric}")

    for pattern in re.findall(r'\bname[=!]~?"([^"]+)"', RULES):
        for problem in pattern.split("|"):
            require(problem in names, f"the source has no problem {problem}")


if __name__ == "__main__":
    try:
        print(run("promtool", "check", "config", str(FILES / "prometheus.yaml")))
        print(run("promtool", "test", "rules", str(FILES / "alerts-test.yaml")))
        check_alerts()
        check_names()
        check_update_strategies()
    except (Failure, OSError) as error:
        sys.exit(f"monitoring: {error}")
