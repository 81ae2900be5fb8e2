"""A lab's Docker resources: its networks, and everything that has the lab's label."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

from kubeboot.base import errors
from lablib import machine_state, tools
from lablib.machine_host import as_root

LABEL = "io.kubeboot.lab"
_FREEZER = Path("/sys/fs/cgroup/freezer/docker")


def subnets() -> list[str]:
    """Return the IPv4 subnets of all of Docker's networks."""
    ids = tools.run(["docker", "network", "ls", "--quiet"]).split()
    found = json.loads(tools.run(["docker", "network", "inspect", *ids])) if ids else []
    configs = [config for network in found for config in network["IPAM"]["Config"] or []]
    return [config["Subnet"] for config in configs if ":" not in config["Subnet"]]


def create_network(name: str, lab: str, candidates: Iterable[str], *, ipv6: bool = False) -> str:
    """Create the lab's network in the first subnet that Docker accepts, and return that subnet."""
    for subnet in candidates:
        try:
            argv = ["--driver", "bridge", "--label", f"{LABEL}={lab}", "--subnet", subnet]
            argv += ["--ipv6", "--subnet", machine_state.ipv6_subnet(subnet)] if ipv6 else []
            tools.run(["docker", "network", "create", *argv, name])
        except errors.KubebootError as error:
            if "overlaps" in (error.output or ""):
                continue
            raise
        return subnet
    raise errors.KubebootError(
        "no free subnet for a lab", hint="remove one of the labs that `vagrant/lab list` shows"
    )


def running(lab: str) -> dict[str, str]:
    """Return the IDs of the lab's running containers, by name."""
    out = tools.run(["docker", "ps", "--filter", f"label={LABEL}={lab}", "--format", "{{.Names}} {{.ID}}"])
    return dict(line.split() for line in out.splitlines())


def networks(lab: str) -> list[str]:
    """Return the full IDs of the lab's networks."""
    match = ["--filter", f"label={LABEL}={lab}"]
    return tools.run(["docker", "network", "ls", *match, "--quiet", "--no-trunc"]).split()


def labels() -> set[str]:
    """Return the names of all labs that have a container or a network in Docker."""
    found: set[str] = set()
    for argv in (["ps", "--all"], ["network", "ls"]):
        form = f'{{{{.Label "{LABEL}"}}}}'
        found.update(tools.run(["docker", *argv, "--filter", f"label={LABEL}", "--format", form]).split())
    return found


def end(command: list[str], containers: list[str]) -> None:
    """Run a command that kills these containers. If a process survives, thaw them and retry.

    runc freezes a pod while it updates the pod's permissions, and a frozen process cannot be killed.
    """
    try:
        tools.run([*command, *containers])
    except errors.KubebootError as error:
        if "did not receive an exit event" not in (error.output or ""):
            raise
        for container in tools.run(["docker", "inspect", "--format", "{{.Id}}", *containers]).split():
            for state in (_FREEZER / container).rglob("freezer.state"):
                tools.run(as_root("sh", "-c", f"echo THAWED >{state}"))
        tools.run([*command, *containers])


def remove(lab: str, keep: frozenset[str] = frozenset()) -> None:
    """Remove the lab's containers and their volumes, except those in `keep`.

    The networks are removed too, unless a container is kept.
    """
    match = ["--filter", f"label={LABEL}={lab}"]
    containers = tools.run(["docker", "ps", "--all", *match, "--format", "{{.Names}}"]).split()
    if doomed := [name for name in containers if name not in keep]:
        end(["docker", "rm", "--force", "--volumes"], doomed)
    if keep:
        return
    if ids := networks(lab):
        with machine_state.locked(machine_state.SUBNETS, wait=True):  # another lab may be inspecting them
            tools.run(["docker", "network", "rm", *ids])
