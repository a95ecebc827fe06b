"""Three containers of a Compose file, and the means to wait for them."""

import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NODES = (1, 2, 3)
WAIT_SECONDS = 180
STARTED = time.monotonic()
# Requests to loopback must not go to a proxy of the environment.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """A command, a request or a check has failed."""


def step(text: str) -> None:
    print(f"== [{time.monotonic() - STARTED:4.0f} s] {text}", flush=True)


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def run(
    *command: str, stdin: str = "", env: dict[str, str] | None = None, timeout: int = WAIT_SECONDS
) -> str:
    """Returns the output of a command that must succeed."""
    try:
        result = subprocess.run(
            command,
            input=stdin,
            env=env,
            timeout=timeout,
            capture_output=True,
            text=True,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from error

    require(result.returncode == 0, f"{' '.join(command)}: {result.stdout}{result.stderr}")
    return result.stdout.strip()


def http(port: int, path: str, body: object = None) -> str:
    """Gets a page from loopback, or posts `body` as JSON."""
    url = f"http://127.0.0.1:{port}{path}"
    data = None if body is None else json.dumps(body).encode()
    try:
        with OPENER.open(url, data, timeout=10) as response:
            return str(response.read().decode())
    except (OSError, HTTPException) as error:
        raise Failure(f"{url}: {error}") from error


def wait_for(what: str, attempt: Callable[..., Any], *arguments: object) -> Any:
    """Repeats `attempt` until it neither fails nor returns False, and returns its result."""
    deadline = time.monotonic() + WAIT_SECONDS
    reason = ""
    while time.monotonic() < deadline:
        try:
            if (result := attempt(*arguments)) is not False:
                return result
        except Failure as failure:
            reason = f": {failure}"
        time.sleep(0.5)
    raise Failure(f"timed out waiting for {what}{reason}")


def client_port(node: int) -> int:
    return 7000 + node


def status_port(node: int) -> int:
    return 9000 + node


class Cluster:
    """A Compose project with a name of its own. Leaving its context deletes it."""

    def __init__(self, file: Path, variables: dict[str, str]) -> None:
        self.file = file
        self.project = f"paxos-check-{os.urandom(4).hex()}"
        inherited = {key: value for key, value in os.environ.items() if "PAXOS_" not in key}
        self.variables = inherited | variables

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: object, *_: object) -> None:
        try:
            if error_type:
                print(self.compose("logs", "--tail=30"))
        finally:
            self.compose("down", "--volumes")

    def compose(self, *arguments: str) -> str:
        options = ["--project-name", self.project, "--file", str(self.file)]
        # The user's .env belongs to another cluster.
        options += ["--env-file", os.devnull]
        return run("docker", "compose", *options, *arguments, env=self.variables)

    def container(self, node: int) -> str:
        return f"{self.project}-node{node}-1"

    def inspect(self, node: int) -> Any:
        return json.loads(run("docker", "container", "inspect", self.container(node)))[0]

    def execute(self, node: int, *command: str) -> str:
        return run("docker", "exec", self.container(node), *command)

    def start(self, *nodes: int) -> None:
        """Starts these nodes, and waits until all are ready."""
        self.compose("up", "--detach", "--pull=never", *(f"node{node}" for node in nodes))
        for node in NODES:
            wait_for(f"node{node} to be ready", http, status_port(node), "/readyz")

        for node in nodes:
            user = self.execute(node, "stat", "--format=%u", "/proc/1")
            require(user != "0", f"node{node} runs as root")
            options = self.execute(node, "findmnt", "--noheadings", "--output=OPTIONS", "/")
            require("ro" in options.split(","), f"node{node} has a writable root file system")

    def wait_until_stoppable(self, node: int) -> None:
        command = ["paxosctl", "health", "--can-stop", "/data/node"]
        wait_for(f"a quorum without node{node}", self.execute, node, *command)

    def stop(self, node: int, signal: str = "TERM") -> None:
        """Ends a node, which must not have crashed before."""
        require(self.inspect(node)["RestartCount"] == 0, f"node{node} has crashed")
        if signal == "KILL":
            self.compose("kill", f"node{node}")
        # After a kill, this keeps the engine from restarting the container.
        self.compose("stop", f"node{node}")

        code = self.inspect(node)["State"]["ExitCode"]
        expected = 137 if signal == "KILL" else 0
        require(code == expected, f"node{node} exited with {code} after SIG{signal}")

    def delete_volume(self, node: int) -> None:
        self.compose("rm", "--force", f"node{node}")
        run("docker", "volume", "rm", f"{self.project}_node{node}")

    def leader(self) -> int:
        """Returns the node that leads the most groups."""

        def groups_led(node: int) -> int:
            lines = http(status_port(node), "/metrics").splitlines()
            gauges = ("paxos_leads{", "paxos_groups_led{")
            return sum(int(line.split()[-1]) for line in lines if line.startswith(gauges))

        return max(NODES, key=groups_led)
