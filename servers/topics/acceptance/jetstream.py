"""A cluster of nats-server, and as much of a client as a load generator needs."""

import json
import socket
from collections.abc import Iterator
from typing import Any

from servers import Servers, persist
from wire import Retriable


def connect(port: int, inbox: str, timeout: float) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), timeout)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(f'CONNECT {{"verbose":false}}\r\nSUB {inbox} 1\r\n'.encode())
    return connection


def publication(subject: str, inbox: str, value: bytes) -> bytes:
    return f"PUB {subject} {inbox} {len(value)}\r\n".encode() + value + b"\r\n"


class JetStream(Servers):
    def start(self) -> None:
        routes = {port: f"nats://127.0.0.1:{port + self.PEER_OFFSET}" for port in self.ports}
        for port, route in routes.items():
            command = ["nats-server", "--addr=127.0.0.1", f"--port={port}", f"--name={port}"]
            command += ["--jetstream", f"--store_dir={self.data(port)}", "--cluster_name=targets"]
            command += [f"--cluster={route}", f"--routes={','.join(routes.values())}"]
            self.spawn(port, command, {})

    def request(self, subject: str, body: dict[str, object]) -> Any:
        def attempt() -> Any:
            with connect(self.ports[0], "reply", 3) as connection, connection.makefile() as lines:
                connection.sendall(publication(subject, "reply", json.dumps(body).encode()))
                reply = json.loads(next(line for line in lines if line.startswith("{")))
            if "leader" not in reply.get("cluster", {}):
                raise Retriable(reply)
            return reply

        return persist(attempt)

    def create(self, stream: str) -> int:
        """Creates a stream in files with three replicas, and returns its leader's port."""
        config = {"name": stream, "storage": "file", "num_replicas": 3}
        return int(self.request(f"$JS.API.STREAM.CREATE.{stream}", config)["cluster"]["leader"])

    def stored(self, stream: str) -> int:
        return int(self.request(f"$JS.API.STREAM.INFO.{stream}", {})["state"]["messages"])


def publish(port: int, stream: str, values: list[bytes], window: int) -> Iterator[int]:
    """Keeps `window` copies of the values in flight, and yields counts of acknowledgements."""
    inbox = f"acks.{stream}"
    batch = b"".join(publication(stream, inbox, value) for value in values)
    room = window * len(values)
    partial_line = b""
    with connect(port, inbox, 60) as connection:
        while True:
            while room >= len(values):
                connection.sendall(batch)
                room -= len(values)

            received = connection.recv(2**16)
            lines, _, partial_line = (partial_line + received).rpartition(b"\n")
            assert received and b'"error"' not in lines and b"-ERR" not in lines, lines[:500]
            if b"PING" in lines:
                connection.sendall(b"PONG\r\n")

            acknowledged = lines.count(b'"seq"')
            room += acknowledged
            yield acknowledged
