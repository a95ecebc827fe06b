"""Checks the text of the Kubernetes files, so that CI needs neither kubectl nor a YAML parser."""

import re

from cluster import ROOT, require


def check_update_strategies() -> None:
    """Checks that Kubernetes cannot delete a ready pod while another is unready."""
    checked = 0
    for path in [*ROOT.glob("deploy/**/*.yaml"), *ROOT.glob("examples/*/deploy/**/*.yaml")]:
        name = path.relative_to(ROOT)
        text = re.sub(r" *#.*", "", path.read_text())
        require("RollingUpdate" not in text, f"{name}: a rolling update can cost the quorum")

        for document in re.split(r"(?m)^---$", text):
            if not re.search(r"(?m)^kind: StatefulSet$", document):
                continue
            checked += 1
            strategy = "".join(re.findall(r"(?m)^  updateStrategy:(.*\n(?:   .*\n|\n)*)", document))
            require(
                "type: OnDelete" in strategy,
                f"{name}: set updateStrategy to OnDelete, or a rollout can cost the quorum",
            )
            require(
                "rollingUpdate: null" in strategy,
                f"{name}: set rollingUpdate to null, or it cannot replace a rolling strategy",
            )
    require(checked >= 2, "the StatefulSets of the servers and of job_queue were not both found")
