"""Time the join of a second control plane with kubeboot and kubeadm, from prepared machine to Ready."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from lablib import build

from kubeboot.artifacts.bundle import Bundle
from tests.bench import failover_cluster, machines, observe, peers, versus
from tests.bench.machines import Machine
from tests.bench.versus import Contest, Sample

UPLOAD = ("kubeadm", "init", "phase", "upload-certs", "--upload-certs", "--config", "/etc/bench/kubeadm.yaml")
KUBEADM = ("--ignore-preflight-errors=all",)


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if kubeboot meets the limit."""
    return versus.main(CONTEST, argv)


def sample(name: str) -> Sample:
    """On two fresh machines, create the first control plane and time the join of the second."""
    with machines.booted(0, f"join-{name}", control_planes=2) as lab:
        first, second = lab["cp-1"], lab["cp-2"]
        machines.prepare_all(lab.values(), name)
        command = PEERS[name](first, second)
        failover_cluster.await_(lambda: lacks(first, first), versus.WITHIN, "the first control plane")
        joined = versus.timed(lambda: second.run(*command), lambda: lacks(first, second), "the Node")
        return dataclasses.replace(joined, rerun=second.timed(*command)[0]) if name == "kubeboot" else joined


def kubeboot(first: Machine, second: Machine) -> tuple[str, ...]:
    """Initialize `first`, and return the command that joins `second` as a control plane."""
    _, result = failover_cluster.ran(first, ["kubeboot", "init", "--upload-certs"])
    return (*result["controlPlaneJoinCommand"].split(), *failover_cluster.SHARED_DISK)


def kubeadm(first: Machine, second: Machine) -> tuple[str, ...]:
    """Initialize `first` as documented, with its address as the endpoint, and return the join command."""
    catalog = Bundle(build.bundle_path()).catalog()
    for machine in (first, second):
        peers.place_kubeadm(machine, catalog, tuned=False, address=first.address)
    path = "/etc/bench/kubeadm.yaml"
    text = (first.read(path) or b"").decode()
    shared = f"kind: ClusterConfiguration\ncontrolPlaneEndpoint: {first.address}:6443"
    first.write(path, text.replace("kind: ClusterConfiguration", shared).encode())
    first.run("sh", "-c", f"set -e; {peers.INIT}; {peers.APPLY}")
    key = first.run(*UPLOAD).split()[-1]
    token = first.run("kubeadm", "token", "create", "--print-join-command", "--kubeconfig", observe.ADMIN)
    place = (
        f"\ncontrolPlane:\n  certificateKey: {key}\n"
        f"  localAPIEndpoint: {{advertiseAddress: {second.address}}}\n"
    )
    config = peers.join_config(token.split(), second) + place
    second.write("/etc/bench/join.yaml", config.encode())
    return ("kubeadm", "join", "--config", "/etc/bench/join.yaml", *KUBEADM)


PEERS: dict[str, Callable[[Machine, Machine], tuple[str, ...]]] = {
    "kubeboot": kubeboot,
    "kubeadm": kubeadm,
}
CONTEST = Contest(
    prog="tests/bench/join",
    about=__doc__,
    what="control-plane join",
    ways=("kubeboot", "kubeadm"),
    ours="kubeboot",
    bar=0.6,
    sample=sample,
    samples=3,
    rerun_bar=3.5,
)


def lacks(first: Machine, second: Machine) -> str | None:
    """Return a message if the Node of `second` is not Ready, or else None."""
    status, node = observe.Api(first).ask("GET", f"/api/v1/nodes/{second.name}")
    ready = status == 200 and failover_cluster.is_ready(node)
    return None if ready else f"{second.name} is not Ready"
