"""Time the upgrade of five machines by one minor version: kubeboot against kubeadm's documented steps."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from lablib import build

from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.bundle import Bundle
from kubeboot.base import yaml_text
from tests.bench import failover_cluster, fleet_lab, machines, observe, versus
from tests.bench.machines import Failed, Machine
from tests.bench.versus import Contest, Sample

PLANES, WORKERS = 3, 2
OLD, NEW = "v1.36.8", "v1.37.3"
CONFIG = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n"
PROFILES = {"kubeboot": "default", "kubeadm": "kubeadm"}
"""Each tool upgrades API servers that have the flags that its own users would have."""
IMAGES = {
    "cp": ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "etcd"),
    "worker": ("kube-proxy",),
}
KUBECTL = ("kubectl", "--kubeconfig", observe.ADMIN)
IMPORT = ("ctr", "--namespace", "k8s.io", "images", "import", "--local", "-")
UPGRADE = ("kubeadm", "upgrade")
FLAGS = ("--certificate-renewal=false", "--ignore-preflight-errors=all")
DRAIN = ("--ignore-daemonsets", "--delete-emptydir-data", "--timeout=5m")


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if kubeboot meets the limit."""
    return versus.main(CONTEST, argv)


def sample(name: str) -> Sample:
    """Create a cluster of the old version with kubeboot on fresh machines, and time the tool's upgrade."""
    config = f"{CONFIG}profile: {PROFILES[name]}\n"
    with machines.booted(WORKERS, f"upgrade-{name}", control_planes=PLANES) as lab:
        fleet_lab.kubeboot(lab["cp-1"].lab, "up", "--config", "-", stdin=config)
        return versus.timed(lambda: WAYS[name](lab), lambda: lacking(lab), "the new version on every Node")


def upgrade(lab: Mapping[str, Machine]) -> None:
    """Upgrade the cluster with a single kubeboot command."""
    fleet_lab.kubeboot(lab["cp-1"].lab, "upgrade", "apply", NEW)


def documented(lab: Mapping[str, Machine]) -> None:
    """Upgrade one machine at a time: images, `kubeadm upgrade`, drain, kubelet, uncordon."""
    first = lab["cp-1"]
    bundle = Bundle(build.bundle_path(), NEW)
    use_etcd(first, bundle.catalog())
    for machine in lab.values():
        load_images(machine, bundle)
        install(machine, "kubeadm", [machines.executable("kubeadm").read_bytes()])
        apply = ("apply", "-y", NEW, *FLAGS) if machine is first else ("node", *FLAGS)
        machine.run(*UPGRADE, *apply)
        first.run(*KUBECTL, "drain", machine.name, *DRAIN)
        for program in ("kubelet", "kubectl"):
            install(machine, program, bundle.binary(bundle.catalog().binary(program)))
        machine.run("systemctl", "restart", "kubelet")
        first.run(*KUBECTL, "uncordon", machine.name)
        failover_cluster.await_(lambda at=machine: lacks(first, at), versus.WITHIN, machine.name)


def use_etcd(first: Machine, catalog: Catalog) -> None:
    """Configure kubeadm to install the same etcd version as kubeboot."""
    config_map = yaml_text.load(
        first.run(*KUBECTL, "get", "-n", "kube-system", "cm", "kubeadm-config", "-o", "yaml")
    )
    config = yaml_text.load(config_map["data"]["ClusterConfiguration"])
    config["etcd"]["local"]["imageTag"] = catalog.image("etcd").name.rpartition(":")[2]
    config_map["data"]["ClusterConfiguration"] = yaml_text.dump(config)
    first.run(*KUBECTL, "replace", "-f", "-", stdin=yaml_text.dump(config_map).encode())


def load_images(machine: Machine, bundle: Bundle) -> None:
    """Import the images that kubeadm would pull."""
    for component in IMAGES[machine.name.partition("-")[0]]:
        send(machine, IMPORT, bundle.image(bundle.catalog().image(component)))


def install(machine: Machine, program: str, content: Iterable[bytes]) -> None:
    """Install a binary as a package manager does: write a new file, then rename it over the old one."""
    path = f"/usr/local/bin/{program}"
    script = f"cat >{path}.new && chmod 755 {path}.new && mv {path}.new {path}"
    send(machine, ("sh", "-c", script), content)


def send(machine: Machine, command: Sequence[str], chunks: Iterable[bytes]) -> None:
    """Run a command on the machine with `chunks` as its stdin."""
    argv = machine.argv(*command)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as running:
        assert running.stdin is not None
        for chunk in chunks:
            running.stdin.write(chunk)
    if running.returncode:
        raise Failed(f"{machine.name}: {' '.join(command)}: exit code {running.returncode}")


WAYS: dict[str, Callable[[Mapping[str, Machine]], None]] = {"kubeboot": upgrade, "kubeadm": documented}
CONTEST = Contest(
    prog="tests/bench/upgrade",
    about=__doc__,
    what=f"{PLANES}+{WORKERS} from {OLD} to {NEW}",
    ways=("kubeboot", "kubeadm"),
    ours="kubeboot",
    bar=0.6,
    sample=sample,
)


def lacking(lab: Mapping[str, Machine]) -> str | None:
    """Describe the Nodes that are not yet Ready with the new version, or return None."""
    return "; ".join(_lacking(lab)) or None


def _lacking(lab: Mapping[str, Machine]) -> Iterator[str]:
    for machine in lab.values():
        if reason := lacks(lab["cp-1"], machine):
            yield reason


def lacks(first: Machine, machine: Machine) -> str | None:
    """Return a message if the machine's Node is not Ready or not on the new version, or else None."""
    status, node = observe.Api(first).ask("GET", f"/api/v1/nodes/{machine.name}")
    if status != 200 or not failover_cluster.is_ready(node):
        return f"{machine.name} is not Ready"
    version = node["status"]["nodeInfo"]["kubeletVersion"]
    return None if version == NEW else f"{machine.name} has {version}"
