#!/usr/bin/env python3
"""Runs the files in deploy/ in real containers. docs/testing.md describes the steps."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster import NODES, ROOT, Cluster, Failure, require, run, step, wait_for
from load import Load, client_of
from monitoring import Prometheus
from overlay import check_overlay

# Each server, and the programs that its load needs.
SERVERS = {
    "kv": ["redis-cli"],
    "shard-store": ["redis-cli"],
    "topics": ["kcat"],
    "consistent-core": [],
}
RELEASE = "c619036c"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", action="append", choices=SERVERS, help="may be repeated (default: all)")
    add("--only", choices=["compose", "overlay"], help="run one of the two parts")
    add(
        "--new",
        metavar="SOURCE",
        help="an image, or a directory of the five programs (default: compile this tree)",
    )
    add("--old", metavar="SOURCE", help=f"the same to upgrade from (default: compile {RELEASE})")
    add("--build-arg", action="append", default=[], metavar="NAME=VALUE", help="for the Dockerfile")
    return parser.parse_args()


def image_id(image: str) -> str:
    return run("docker", "image", "inspect", "--format={{.Id}}", image)


def provide_image(tag: str, source: str | None, build_args: list[str], scratch: Path) -> str:
    """Returns the name of the image `old` or `new`, after building it if necessary."""
    if source and not Path(source).is_dir():
        image_id(source)
        return source

    context = ROOT
    options = [f"--build-arg={argument}" for argument in build_args]
    if source:
        context = Path(source)
        options.append("--target=prebuilt")
    elif tag == "old":
        context = scratch / "release"
        archive = str(scratch / "release.tar")
        run("git", "-C", str(ROOT), "archive", "--prefix=release/", "--output", archive, RELEASE)
        run("tar", "-xf", archive, "-C", str(scratch))

    image = f"localhost/paxos-check:{tag}"
    step(f"build {image}")
    # The release may have other packages, so it needs its own Dockerfile.
    dockerfile = (ROOT if source else context) / "deploy/Dockerfile"
    command = ["docker", "build", f"--file={dockerfile}", f"--tag={image}"]
    result = subprocess.run([*command, *options, str(context)], check=False)
    require(result.returncode == 0, f"cannot build {image}")
    return image


def upgrade(cluster: Cluster, load: Load, image: str) -> None:
    cluster.variables |= {"IMAGE": image, "PAXOS_FOUNDING": "false"}
    for node in NODES:
        step(f"upgrade node{node}")
        cluster.wait_until_stoppable(node)
        cluster.stop(node)
        load.wait_for_writes(down=node)

        cluster.start(node)
        is_upgraded = image_id(cluster.inspect(node)["Image"]) == image_id(image)
        require(is_upgraded, f"node{node} does not run {image}")
        load.wait_for_writes()


def kill_leader(cluster: Cluster, load: Load) -> int:
    node = cluster.leader()
    step(f"kill node{node}, a leader")
    cluster.wait_until_stoppable(node)
    cluster.stop(node, "KILL")
    load.wait_for_writes(down=node)
    return node


def check_compose(server: str, old_image: str, new_image: str, scratch: Path) -> None:
    variables = {
        "SERVER": server,
        "IMAGE": old_image,
        "PAXOS_SECRET": os.urandom(32).hex(),
        "PAXOS_BACKUP_URL": "file:///backups",
        "PAXOS_BACKUP_INTERVAL": "1m",
    }
    if variables["SERVER"] in ("shard-store", "topics"):
        # With many groups, debug builds may miss the default timeout on a busy machine.
        variables |= {"PAXOS_HEARTBEAT_INTERVAL": "500ms", "PAXOS_ELECTION_TIMEOUT": "3s"}

    cluster = Cluster(ROOT / "deploy/compose/compose.yaml", variables)
    prometheus = Prometheus(scratch / server)
    load = Load(client_of(server))

    with cluster:
        step(f"{server}: start three containers of {old_image}")
        # Before the load: if another program has the ports, this fails and nothing is written.
        cluster.start(*NODES)
        with load:
            load.wait_for_writes()
            upgrade(cluster, load, new_image)
            load.verify()

            # Only now, so that no metric comes from the old release.
            with prometheus:
                node = kill_leader(cluster, load)
                prometheus.wait_for_alerts_of_a_dead_node()
                cluster.start(node)
                load.wait_for_writes()
                load.verify()

                node = kill_leader(cluster, load)
                step(f"delete the volume of node{node}")
                cluster.delete_volume(node)
                cluster.start(node)
                load.wait_for_writes()
                prometheus.verify(server)

            other = node % len(NODES) + 1
            step(f"stop node{other}, so that writes need the vote of the rebuilt node")
            cluster.wait_until_stoppable(other)
            cluster.stop(other)
            load.wait_for_writes(down=other)
            cluster.start(other)
        load.verify()

        for node in NODES:
            _, *command = cluster.inspect(node)["Config"]["Healthcheck"]["Test"]
            wait_for(f"the health check of node{node}", cluster.execute, node, *command)
        for node in NODES:
            cluster.stop(node)


def main(options: argparse.Namespace, scratch: Path) -> None:
    servers = options.server or list(SERVERS)
    programs = ["docker", *(program for server in servers for program in SERVERS[server])]
    programs += ["prometheus"] if options.only != "overlay" else []
    programs += ["kubectl"] if options.only != "compose" else []
    for program in programs:
        require(shutil.which(program), f"{program} is not on the path: install it")

    new_image = provide_image("new", options.new, options.build_arg, scratch)
    if options.only != "overlay":
        old_image = provide_image("old", options.old, options.build_arg, scratch)
        for server in servers:
            check_compose(server, old_image, new_image, scratch)
    if options.only != "compose":
        for server in servers:
            check_overlay(server, new_image, scratch)
    step("passed")


if __name__ == "__main__":
    # Removes the containers on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory() as directory:
            main(parse_options(), Path(directory))
    except Failure as failure:
        sys.exit(f"containers: {failure}")
    except KeyboardInterrupt:
        sys.exit("containers: interrupted")
