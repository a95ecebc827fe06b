"""Writes distinct values through every node, and checks that the acknowledged ones remain."""

import base64
import json
import os
import threading
from typing import Protocol

from cluster import NODES, Failure, client_port, http, require, run, step, wait_for

WRITE_PAUSE_SECONDS = 0.1
WRITES_PER_STEP = 20


class Client(Protocol):
    def write(self, node: int, value: str) -> None:
        """Returns only if the server has acknowledged the write."""

    def read(self, node: int, values: list[str]) -> set[str]:
        """Returns at least those of `values` that are stored."""


class Redis:
    def __init__(self, password: str) -> None:
        self.env = {"PATH": os.environ["PATH"]} | ({"REDISCLI_AUTH": password} if password else {})

    def call(self, node: int, *command: str) -> str:
        port = str(client_port(node))
        return run("redis-cli", "-e", "-p", port, *command, env=self.env, timeout=10)

    def write(self, node: int, value: str) -> None:
        reply = self.call(node, "SET", value, value)
        require(reply == "OK", reply)

    def read(self, node: int, values: list[str]) -> set[str]:
        batches = (values[start : start + 200] for start in range(0, len(values), 200))
        return {value for batch in batches for value in self.call(node, "MGET", *batch).split()}


class Etcd:
    def write(self, node: int, value: str) -> None:
        encoded = base64.b64encode(value.encode()).decode()
        http(client_port(node), "/v3/kv/put", {"key": encoded, "value": encoded})

    def read(self, node: int, values: list[str]) -> set[str]:
        all_keys = {"key": "AA==", "range_end": "AA=="}
        reply = json.loads(http(client_port(node), "/v3/kv/range", all_keys))
        return {base64.b64decode(pair["value"]).decode() for pair in reply.get("kvs", [])}


class Kafka:
    def call(self, node: int, *options: str, stdin: str = "") -> str:
        broker = f"127.0.0.1:{client_port(node)}"
        return run("kcat", "-b", broker, "-t", "check", *options, stdin=stdin, timeout=15)

    def write(self, node: int, value: str) -> None:
        self.call(node, "-P", "-X", "acks=all", "-X", "message.timeout.ms=5000", stdin=value)

    def read(self, node: int, values: list[str]) -> set[str]:
        # kcat ends at an empty fetch. Under load, a fetch that waits is never empty.
        records = self.call(node, "-C", "-o", "beginning", "-e", "-X", "fetch.wait.max.ms=0")
        return set(records.split())


def client_of(server: str, password: str = "") -> Client:
    if server == "topics":
        return Kafka()
    return Etcd() if server == "consistent-core" else Redis(password)


class Load:
    """One writer per node, for as long as the context lasts."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.acknowledged: dict[int, list[str]] = {node: [] for node in NODES}
        self.last_failures: dict[int, Failure] = {}
        self.stopping = threading.Event()
        self.writers = [threading.Thread(target=self.write, args=[node]) for node in NODES]

    def __enter__(self) -> None:
        for writer in self.writers:
            writer.start()

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        for writer in self.writers:
            writer.join()

    def write(self, node: int) -> None:
        while not self.stopping.wait(WRITE_PAUSE_SECONDS):
            value = os.urandom(8).hex()
            try:
                self.client.write(node, value)
                self.acknowledged[node].append(value)
            except Failure as failure:
                self.last_failures[node] = failure

    def wait_for_writes(self, down: int | None = None) -> None:
        """Waits until each running node has acknowledged more writes."""
        goals = {node: len(self.acknowledged[node]) + WRITES_PER_STEP for node in NODES}

        def check_goal(node: int) -> None:
            require(len(self.acknowledged[node]) >= goals[node], str(self.last_failures.get(node)))

        for node in NODES:
            if node != down:
                wait_for(f"writes through node{node}", check_goal, node)

    def verify(self) -> None:
        values = [value for node in NODES for value in self.acknowledged[node]]
        for node in NODES:
            stored = wait_for(f"a read through node{node}", self.client.read, node, values)
            lost = [value for value in values if value not in stored]
            require(not lost, f"node{node} lacks {len(lost)} acknowledged writes: {lost[:5]}")
        step(f"every node returns all {len(values)} acknowledged writes")
