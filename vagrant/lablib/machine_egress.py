"""Keeps the traffic of a lab's machines inside the lab, and checks the configuration that does so.

A container's default route ends in an empty network namespace (see machine/entrypoint). That leaves two ways
out: the host routes packets from the cluster's network, and Docker's resolver forwards DNS queries. Both are
closed on the host, where a machine's reboot or its own firewall cannot change anything.

Docker's internal networks are not used. They publish no ports, which Vagrant needs, and they drop packets
between two machines if an address is outside the subnet, as a pod's address is.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterable, Sequence

from kubeboot.base import errors
from lablib import machine_docker, tools
from lablib.machine_host import as_root

NAME_SERVER = "10.0.2.2"
"""The server to which Docker's resolver forwards queries: the machine's own gateway, which refuses them."""


def ruleset(lab: str, bridges: Iterable[str]) -> str:
    """Return the nftables table that drops all IPv4 and IPv6 packets that are routed out of these bridges."""
    rules = "".join(f'iifname "{bridge}" oifname != "{bridge}" drop\n' for bridge in sorted(bridges))
    hook = "type filter hook forward priority filter; policy accept;"
    return f"{_table(lab)} {{\nchain forward {{\n{hook}\n{rules}}}\n}}\n"


def close(lab: str) -> None:
    """Close every network that has the lab's label. The previous rules are replaced in one transaction."""
    _nft(_deletion(lab) + ruleset(lab, map(_bridge, machine_docker.networks(lab))))


def remove(lab: str) -> None:
    """Remove the lab's rules from the host, if there are any."""
    if tools.find("nft"):
        _nft(_deletion(lab))


def container_ways_out(lab: str) -> list[str]:
    """Describe each way out that the lab's running containers have. No packet is sent."""
    networks = machine_docker.networks(lab)
    found = []
    if _loaded(lab).split() != ruleset(lab, map(_bridge, networks)).split():
        found.append(f"the host's nftables {_table(lab)} is missing or does not have the expected rules")
    running = machine_docker.running(lab)
    for container in json.loads(tools.run(["docker", "inspect", *running])) if running else ():
        name = container["Name"].removeprefix("/")
        if container["HostConfig"]["Dns"] != [NAME_SERVER]:
            found.append(f"Docker forwards the DNS queries of {name}")
        found += [
            f"{name} is connected to the network {network}, which does not belong to the lab"
            for network, endpoint in container["NetworkSettings"]["Networks"].items()
            if endpoint["NetworkID"] not in networks
        ]
    return found


def qemu_ways_out(argv: Sequence[str]) -> list[str]:
    """Describe each way out that this QEMU command line gives its machine."""
    found = [] if "-nodefaults" in argv else ["without -nodefaults, QEMU can add an unrestricted network"]
    for option, value in itertools.pairwise(argv):
        backend, *settings = value.split(",")
        restrictions = [each for each in settings if each.startswith("restrict=")]
        if option in ("-netdev", "-nic", "-net") and (backend, restrictions) != ("user", ["restrict=on"]):
            found.append(f"`{option} {value}` is not a user network with restrict=on")
    return found


def refuse(lab: str, ways_out: Sequence[str]) -> None:
    """Raise an error that lists the lab's ways out, if it has any."""
    if ways_out:
        raise errors.KubebootError(
            "\n  ".join((f"the lab `{lab}` is not closed:", *ways_out)),
            hint=f"remove it with `vagrant/lab down --name {lab}`, and start it again",
        )


def _table(lab: str) -> str:
    return f"table inet kubeboot-lab-{lab}"


def _bridge(network_id: str) -> str:
    return f"br-{network_id[:12]}"


def _deletion(lab: str) -> str:
    """Return commands that delete the table. It is added first, because deleting a missing table fails."""
    return f"add {_table(lab)}\ndelete {_table(lab)}\n"


def _loaded(lab: str) -> str:
    return _nft(f"list {_table(lab)}") if _table(lab) in _nft("list tables").splitlines() else ""


def _nft(commands: str) -> str:
    return tools.run(as_root(tools.find("nft") or "nft", commands))
