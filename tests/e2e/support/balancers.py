"""Load balancers for the API on lab machines, and their clients."""

from __future__ import annotations

import re

from lablib import build

from kubeboot.artifacts.bundle import Bundle
from tests.bench import machines, peers
from tests.e2e.support import debian_packages
from tests.e2e.support.harness import TOP, Lab, Machine


def addresses(lab: Lab, *names: str) -> set[str]:
    """Return the API servers of these control planes, as haproxy names them."""
    return {f"{lab[name].address}:6443" for name in names}


def server_of(machine: Machine, config: str) -> str:
    return machine.run("grep", "server:", f"/etc/kubernetes/{config}").out.split()[-1]


def has_haproxy(machine: Machine) -> bool:
    return "haproxy.yaml" in machine.run("find", "/etc/kubernetes").out


def run_nginx(machine: Machine, control_planes: list[str]) -> None:
    """Install Debian's nginx, and configure it as described in docs/ha.md."""
    text = (TOP / "docs/ha.md").read_text()
    path, config = re.findall(r"^`(/etc/nginx/\S+)`\n+```nginx\n(.*?)```", text, re.MULTILINE | re.DOTALL)[0]
    servers = re.findall(r"^ *server \S+:6443 .*\n", config, re.MULTILINE)
    wanted = [re.sub(r"\S+:6443", f"{address}:6443", servers[0]) for address in control_planes]
    debian_packages.install(machine, "nginx", "libnginx-mod-stream")
    machine.run("tee", path, stdin=config.replace("".join(servers), "".join(wanted)).encode())
    machine.run("systemctl", "reload", "nginx")


def kubeadm_join(lab: Lab, name: str, command: list[str]) -> None:
    """Install kubeadm and kubeboot's images on a machine, and join it with the token of this command."""
    machine = machines.of(lab.name)[name]
    machines.prepare(machine, "kubeadm")
    peers.place_kubeadm(machine, Bundle(build.bundle_path()).catalog(), tuned=False)
    flags = b"KUBELET_EXTRA_ARGS=--fail-cgroupv1=false --resolv-conf=/etc/bench-resolv.conf"
    flags += b" --config-dir=/var/lib/kubelet/config.yaml.d\n"  # It has the lab's eviction thresholds.
    machine.write("/etc/default/kubelet", flags)
    machine.write("/etc/bench/join.yaml", peers.join_config(command, machine).encode())
    machine.run("kubeadm", "join", "--config", "/etc/bench/join.yaml", "--ignore-preflight-errors=all")
