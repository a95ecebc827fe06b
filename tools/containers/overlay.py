"""Runs the pods of a Kustomize overlay as containers, without Kubernetes."""

import json
import os
import re
from pathlib import Path
from typing import Any

from cluster import NODES, ROOT, Cluster, client_port, http, run, status_port, step, wait_for
from load import Kafka, Load, client_of


def render_stateful_set(server: str) -> Any:
    rendered = run("kubectl", "kustomize", str(ROOT / "deploy/kubernetes" / server))
    document = next(part for part in rendered.split("---\n") if "\nkind: StatefulSet\n" in part)
    to_json = ["patch", "--local", "--filename=-", "--type=merge", "--patch={}", "--output=json"]
    return json.loads(run("kubectl", *to_json, stdin=document))


def pod_service(stateful_set: Any, node: int, image: str) -> dict[str, Any]:
    """Returns a Compose service with a pod's arguments, environment, user, mounts and names."""
    pod = stateful_set["spec"]["template"]["spec"]
    container = pod["containers"][0]
    name = f"{stateful_set['metadata']['name']}-{node - 1}"
    namespace = stateful_set["metadata"]["namespace"]
    fields = {"metadata.name": name, "metadata.namespace": namespace}
    environment: dict[str, str] = {}

    def expand(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], text)

    for variable in container["env"]:
        value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        environment[variable["name"]] = expand(value)

    host = f"{name}.{stateful_set['spec']['serviceName']}"
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    return {
        "image": image,
        "command": [expand(argument) for argument in container["args"]],
        "environment": environment,
        "user": "{runAsUser}:{runAsGroup}".format(**pod["securityContext"]),
        "read_only": container["securityContext"]["readOnlyRootFilesystem"],
        "cap_drop": container["securityContext"]["capabilities"]["drop"],
        "stop_grace_period": f"{pod['terminationGracePeriodSeconds']}s",
        # Podman would otherwise mount a writable one.
        "tmpfs": ["/tmp:ro"],
        "volumes": [f"node{node}:{mounts['data']}", f"secret:{mounts['secret']}:ro"],
        "networks": {"default": {"aliases": [host, f"{host}.{namespace}.svc"]}},
        "ports": [
            f"127.0.0.1:{client_port(node)}:{ports['clients']}",
            f"127.0.0.1:{status_port(node)}:{ports[container['readinessProbe']['httpGet']['port']]}",
        ],
    }


def secret_service(pod: Any, image: str, password: str) -> dict[str, Any]:
    """Returns a service that writes the Secret's files, with the owner and mode of a pod's."""
    script = (
        f"cd /secret; paxosctl secret >secret; echo {password} >password; "
        f"chgrp {pod['securityContext']['fsGroup']} *; "
        f"chmod {pod['volumes'][0]['secret']['defaultMode']:o} *"
    )
    return {
        "image": image,
        "user": "0",
        "command": ["sh", "-ec", script],
        "volumes": ["secret:/secret"],
    }


def check_overlay(server: str, image: str, scratch: Path) -> None:
    step(f"{server}: start the three pods of its overlay")
    stateful_set = render_stateful_set(server)
    pod = stateful_set["spec"]["template"]["spec"]
    password = os.urandom(16).hex()
    services = {f"node{node}": pod_service(stateful_set, node, image) for node in NODES}
    services["secret"] = secret_service(pod, image, password)
    file = scratch / "pods.json"
    file.write_text(json.dumps({"services": services, "volumes": dict.fromkeys(services)}))

    cluster = Cluster(file, {})
    with cluster:
        cluster.compose("up", "--pull=never", "--exit-code-from=secret", "secret")
        cluster.start(*NODES)
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            wait_for(probe, http, status_port(1), pod["containers"][0][probe]["httpGet"]["path"])

        step("restart a pod")
        cluster.stop(1)
        cluster.start(1)

        if server == "topics":
            # A Kafka client goes on to the advertised names, which resolve only in the containers.
            wait_for("three brokers", lambda: " 3 brokers:" in Kafka().call(1, "-L"))
            for host in re.findall(r" at (\S+):", Kafka().call(1, "-L")):
                cluster.execute(1, "getent", "hosts", host)
        else:
            load = Load(client_of(server, password))
            with load:
                load.wait_for_writes()
            load.verify()
