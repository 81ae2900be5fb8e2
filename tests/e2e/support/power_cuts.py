"""The operations that a power cut interrupts, and the checks of the cluster afterwards."""

from __future__ import annotations

import dataclasses
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from lablib import build

from tests.bench import failover_cluster, failover_events
from tests.bench.failover_cluster import Cluster
from tests.bench.observe import Api
from tests.e2e.support.harness import TOP, Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL, images
from tests.e2e.support.power import answers, container
from tests.e2e.support.upgrading import OLD
from tests.e2e.support.workstation import INVENTORY

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
AUTHORITIES = ("sa", "encryption", "front-proxy-ca")
NO_IMAGES = "ctr -n k8s.io images list -q | xargs ctr -n k8s.io images rm --sync"
PATIENCE = 300.0
"""Seconds allowed for a machine to boot, and for the cluster to detect an outage or recover from it."""
ENDS = 900.0


@dataclasses.dataclass(frozen=True)
class Work:
    """An operation that is running when `machine` loses power, at most `seconds` after it starts."""

    machine: str
    seconds: float
    command: tuple[str, ...] = ()
    """Empty if the machine only serves requests."""


def at_machine(lab: Lab, name: str, *argv: str) -> tuple[str, ...]:
    return ("docker", "exec", container(lab, lab[name]), "kubeboot", *argv)


def at_workstation(*argv: str) -> tuple[str, ...]:
    return (sys.executable, "-m", "kubeboot", *argv, "-i", str(INVENTORY))


def writes(lab: Lab, draw: random.Random) -> Work:
    return Work(draw.choice(lab.machines).name, 10)


def image_import(lab: Lab, draw: random.Random) -> Work:
    lab["worker-1"].run("sh", "-c", NO_IMAGES)
    return Work("worker-1", 20, at_workstation("up"))


def upgrade(lab: Lab, draw: random.Random) -> Work:
    """Upgrade to the next minor version, or roll that upgrade back."""
    if not build.bundle_path(since="1.36").exists():
        pytest.skip("there is no minor before: vagrant/lab build --since 1.36")
    verb = ("apply", "1.37") if OLD in images(lab) else ("abort",)
    return Work(draw.choice(lab.machines).name, 240, at_workstation("upgrade", *verb))


def rotation(lab: Lab, draw: random.Random) -> Work:
    command = at_workstation("certs", "rotate-ca", draw.choice(AUTHORITIES))
    return Work(draw.choice(lab.machines).name, 60, command)


def snapshot(lab: Lab, draw: random.Random) -> Work:
    name = draw.choice(("cp-1", "cp-2", "cp-3"))
    return Work(name, 5, at_machine(lab, name, "etcd", "snapshot", "save"))


WORKS: tuple[Callable[[Lab, random.Random], Work], ...] = (writes, image_import, upgrade, rotation, snapshot)


def rest(cluster: Cluster) -> None:
    """Wait until every machine and component is healthy, without intervention."""
    failover_cluster.await_(lambda: failover_cluster.unrest(cluster), PATIENCE, "a whole cluster")


def write(api: Api, acknowledged: set[str]) -> None:
    """Write a ConfigMap from the test host.

    A client in the network namespace of a powered-off machine would keep that machine's address in use.
    """
    with suppress(*failover_cluster.Unready):
        status, said = api.ask("POST", CONFIG_MAPS, {"metadata": {"generateName": "acknowledged-"}})
        if status == 201:
            acknowledged.add(said["metadata"]["name"])


def stored(api: Api) -> set[str]:
    _, found = api.ask("GET", CONFIG_MAPS, timeout=60)
    return {one["metadata"]["name"] for one in found["items"]}


def together(act: Callable[[str], None], names: Sequence[str]) -> None:
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(act, names))


def power_on(lab: Lab, cluster: Cluster, name: str) -> None:
    """Power on a machine and wait for SSH. The connection from before the outage fails only when used."""
    failover_events.power_on(cluster.machine(name))
    eventually(f"{name} answers", PATIENCE, lambda: answers(lab[name]))


@contextmanager
def doing(lab: Lab, work: Work) -> Iterator[subprocess.Popen[bytes]]:
    """Run the operation in the background during the block."""
    command = work.command or ("true",)
    with subprocess.Popen(command, env=environment(lab), stderr=subprocess.DEVNULL) as running:
        try:
            yield running
        finally:
            running.kill()


def again(lab: Lab, work: Work) -> None:
    """Repeat the command and assert that it succeeds."""
    done = subprocess.run(work.command, env=environment(lab), capture_output=True, text=True, timeout=ENDS)
    assert done.returncode == 0, f"{work.command}: {done.returncode}\n{done.stdout}\n{done.stderr}"


def environment(lab: Lab) -> dict[str, str]:
    return {**os.environ, "KUBEBOOT_LAB": lab.name, "PYTHONPATH": str(TOP)}


def snapshots(machine: Machine) -> set[str]:
    """Return the names of the machine's intact snapshots."""
    listed = json.loads(machine.run("kubeboot", "etcd", "snapshot", "list", "-o", "json").out)["snapshots"]
    return {one["name"] for one in listed if one["revision"] is not None}


def errors(machine: Machine, *more: str) -> list[str]:
    """Return doctor's errors on this machine, and its findings of the levels in `more`.

    Disk findings are ignored, because they depend on the test host.
    """
    said = machine.run("kubeboot", "doctor", "-o", "json", check=False).out
    found = [one for one in json.loads(said)["findings"] if one["level"] in ("error", *more)]
    return [f"{one['name']}: {one['message']}" for one in found if not one["name"].startswith("Disk")]


def errs_about_missing(lab: Lab, cluster: Cluster, missing: str) -> list[str]:
    """Return the mistakes of doctor on another machine, which must report only the powered-off machine.

    The operation continues meanwhile, and a pod that it replaces is temporarily not ready.
    """
    there = next(lab[name] for name in cluster.control_planes if name != missing)
    end = time.monotonic() + PATIENCE
    while True:
        found = errors(there)
        if not any(said.startswith(f"NodeReady-{missing}:") for said in found):
            wrong = [f"{missing} is off, and doctor on {there.name} does not say so: {found}"]
        else:
            others = [said for said in found if missing not in said and lab[missing].address not in said]
            wrong = [f"only {missing} is off, and doctor on {there.name} says {said}" for said in others]
            if not all(said.startswith("Pod-") for said in others):
                return wrong
        if not wrong or time.monotonic() > end:
            return wrong


def conceals(lab: Lab, cluster: Cluster) -> list[str]:
    """Return what is still broken after the cluster had time to recover, but is not reported by doctor."""
    end = time.monotonic() + PATIENCE
    while (broken := unready(lab)) and time.monotonic() < end:
        time.sleep(5)
    said = "\n".join(line for name in cluster.control_planes for line in errors(lab[name], "warning"))
    return [f"{name} is broken, and no doctor says so" for name in broken & unready(lab) if name not in said]


def unready(lab: Lab) -> set[str]:
    """Return the Nodes and kube-system pods that are not ready, or `API` if the API does not respond."""
    done = lab["cp-1"].run(*KUBECTL, "get", "nodes,pods", "-n", "kube-system", "-o", "json", check=False)
    if done.code != 0:
        return {"API"}
    items = json.loads(done.out)["items"]
    return {one["metadata"]["name"] for one in items if not failover_cluster.is_ready(one)}
