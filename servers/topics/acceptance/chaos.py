"""Injects random faults under a workload, in a network namespace of its own."""

import ctypes
import os
import re
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from shutil import rmtree

from cluster import Cluster, running
from workload import Workload

# A replica that misses a few seconds of records needs an image.
SMALL_LOGS = {
    "PAXOS_SNAPSHOT_LOG_BYTES": "64KiB",
    "PAXOS_SNAPSHOT_SLOTS": "64",
    "PAXOS_TRIM_TAIL_SLOTS": "16",
    "PAXOS_TRIM_RESERVE_BYTES": "16KiB",
}
CLONE_NEWUSER = 0x1000_0000
CLONE_NEWNET = 0x4000_0000


def enter_namespace() -> None:
    """Moves this process, which must have one thread, to a new network with only loopback."""
    identity = {
        "setgroups": "deny",
        "uid_map": f"0 {os.getuid()} 1",
        "gid_map": f"0 {os.getgid()} 1",
    }
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; run this as root")
    for name, text in identity.items():
        Path("/proc/self", name).write_text(text)

    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    nft("add table inet chaos")
    nft("add chain inet chaos input { type filter hook input priority 0; }")


def nft(command: str) -> str:
    return subprocess.check_output(["nft", command], text=True)


class Faults:
    """Each fault ends before its method returns, but the cluster may not have recovered."""

    def __init__(self, cluster: Cluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.dropped_packets = 0

    def all(self) -> list[Callable[[list[int]], None]]:
        """Returns the faults. Each takes the brokers, with the main victim first."""
        return [
            self.kill,
            self.kill_majority,
            self.pause,
            self.isolate,
            self.cut_one_way,
            self.wipe,
        ]

    def hold(self) -> None:
        time.sleep(self.random.uniform(0.3, 6))

    def kill(self, ports: list[int]) -> None:
        with self.cluster.killed(ports[0]):
            self.hold()

    def kill_majority(self, ports: list[int]) -> None:
        with self.cluster.killed(*ports[: self.random.randint(2, 3)]):
            self.hold()

    def pause(self, ports: list[int]) -> None:
        with self.cluster.paused(ports[0]):
            self.hold()

    def isolate(self, ports: list[int]) -> None:
        links = [(ports[0], other) for other in ports[1:]]
        self.cut(links + [link[::-1] for link in links])

    def cut_one_way(self, ports: list[int]) -> None:
        self.cut([(ports[0], ports[1])])

    def cut(self, links: list[tuple[int, int]]) -> None:
        """Drops packets between brokers. Clients still reach them all."""
        for link in links:
            source, target = (port + Cluster.PEER_OFFSET for port in link)
            nft(f"add rule inet chaos input udp sport {source} udp dport {target} counter drop")
        self.hold()

        rules = nft("list chain inet chaos input")
        self.dropped_packets += sum(map(int, re.findall(r"packets (\d+)", rules)))
        nft("flush chain inet chaos input")

    def wipe(self, ports: list[int]) -> None:
        """Replaces a broker's disk, and half of the time kills it again as it catches up."""
        self.cluster.wait_healthy()
        with self.cluster.killed(ports[0]):
            rmtree(self.cluster.data(ports[0]))
        if self.random.random() < 0.5:
            self.hold()
            self.kill(ports)
        self.cluster.wait_healthy()


def run(program: Path, port: int, minutes: float = 20.0, seed: int = 1, rate: int = 300) -> None:
    """Kills, pauses, partitions and wipes brokers, then checks the clients' histories."""
    enter_namespace()
    random = Random(seed)
    with running(program, port, **SMALL_LOGS) as cluster, Workload(cluster, 4, rate, seed) as load:
        faults = Faults(cluster, random)
        counts = Counter({fault.__name__: 0 for fault in faults.all()})
        # By process, because a restart resets the counter.
        images: dict[int, int] = {}
        load.wait_for_progress()

        deadline = time.monotonic() + 60 * minutes
        while time.monotonic() < deadline:
            for fault in random.sample(faults.all(), len(faults.all())):
                ports = random.sample(cluster.ports, 3)
                print(time.strftime("%T"), fault.__name__, *ports)
                if random.random() < 0.3:
                    load.rejoin.set()
                fault(ports)
                counts[fault.__name__] += 1
                if random.random() < 0.6:
                    recover(cluster, load, images)
            recover(cluster, load, images)
            load.delete_records()

        load.finish()
        cluster.restart_all()
        load.verify()
        for victim in cluster.ports:
            with cluster.killed(victim):
                load.verify()
            cluster.wait_healthy()

        counts["dropped packets"] = faults.dropped_packets
        counts["installed images"] = sum(images.values())
        report(counts, load)


def recover(cluster: Cluster, load: Workload, images: dict[int, int]) -> None:
    cluster.wait_healthy()
    load.wait_for_progress()
    for port, process in cluster.processes.items():
        images[process.pid] = cluster.metrics(port)["snapshots_installed_total"]


def report(counts: Counter[str], load: Workload) -> None:
    for history in load.histories:
        counts["records acknowledged"] += len(history.acknowledged)
        counts["records deleted"] += history.deleted
        for name in (*history.subscribers, "rereader"):
            readings = (each for each in history.readings if each.consumer == name)
            counts[f"records read by the {name}"] += sum(len(each.records) for each in readings)

    for name, number in counts.items():
        print(f"{number:>10,} {name}")
    assert all(counts.values()), "the run is inconclusive: a count is zero"
    print("no anomalies")
