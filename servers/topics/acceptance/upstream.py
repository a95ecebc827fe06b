"""Runs the integration tests of kafka-python, from its source distribution on PyPI."""

import os
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from cluster import running

EXCLUDED = ("transactional", "acls", "log_dirs", "elect_leaders")
# ../docs/testing.md explains these.
KNOWN_FAILURES = {
    "test_create_partitions",
    "test_describe_configs_broker_resource_returns_configs",
    "test_kafka_version_infer",
}
# The archive omits these. The fixtures use the second only to manage brokers of their own.
MISSING_FILES = {
    "test/__init__.py": "",
    "test/service.py": "ExternalService = SpawnedService = lambda *_: None\n",
}


def run(program: Path, port: int, only: str = "test") -> None:
    """Runs kafka-python's producer, consumer and admin tests, or those whose names contain ONLY."""
    with TemporaryDirectory() as source:
        download = ["download", "--quiet", "--no-deps", "--no-binary=kafka-python", "-d", source]
        release = f"kafka-python=={version('kafka-python')}"
        subprocess.run([sys.executable, "-m", "pip", *download, release], check=True)
        [archive] = Path(source).glob("*.tar.gz")
        subprocess.run(["tar", "-xf", archive, "--strip-components=1"], cwd=source, check=True)
        for name, text in MISSING_FILES.items():
            Path(source, name).write_text(text)

        pytest = [sys.executable, "-m", "pytest", "-q", "-rfEs", "--tb=short", "--show-capture=no"]
        pytest += ["--junitxml=report.xml", "-k", " and not ".join((only, *EXCLUDED))]
        for client in ("producer", "consumer", "admin"):
            pytest.append(f"test/integration/test_{client}_integration.py")
        environment = os.environ | {
            "KAFKA_URI": f"kafka://127.0.0.1:{port}",
            "KAFKA_VERSION": "2.3.0",
            "KAFKA_ROOT": source,
        }
        with running(program, port, "--default-partitions=4"):
            status = subprocess.call(pytest, cwd=source, env=environment)
        assert status in (0, 1), "pytest did not run the tests"
        report = ElementTree.parse(Path(source, "report.xml"))

    failed = report.findall(".//testcase[failure]") + report.findall(".//testcase[error]")
    unexpected = {case.get("name") for case in failed} - KNOWN_FAILURES
    assert not unexpected, f"unexpected failures: {unexpected}"
    print("no unexpected failures")
