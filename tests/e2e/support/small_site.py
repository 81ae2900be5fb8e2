"""A cluster on cp-1 and worker-1, with settings, data and a Service that every operation must preserve.

cp-2 is a spare machine. These are the names of the Nodes and in the inventory; the host names differ.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.e2e.support import adoption
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, members, repeatedly
from tests.e2e.support.kube import apply, configmaps, get, items, kubectl, ready
from tests.e2e.support.outside_client import OutsideClient
from tests.e2e.support.power import set_hostname
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.traffic import WEB
from tests.e2e.support.verifying import verify
from tests.e2e.support.workstation import kubeboot

ONE_POD_PER_NODE = (
    WEB.replace("replicas: 3", "replicas: 2")
    .replace("minAvailable: 2", "minAvailable: 1")
    .replace("ScheduleAnyway", "DoNotSchedule, nodeTaintsPolicy: Honor")
)
OWN_FLAG = {"name": "shutdown-watch-termination-grace-period", "value": "3s"}
"""It also shortens each restart of kubeadm's API server by half a minute."""
MAX_PODS = 42


def prepare(lab: Lab, place: Path) -> Path:
    """Give the machines their host names, and return the inventory."""
    for number, machine in enumerate(lab.machines, 1):
        set_hostname(machine, f"host-{number}")
    return write_inventory(lab, place / "hosts.json", "cp-1", "worker-1")


@dataclasses.dataclass(frozen=True)
class Site:
    lab: Lab
    hosts: Path
    client: OutsideClient
    skipped: tuple[str, ...]
    """The checks that `verify` may skip."""

    def check(self, cp: Machine) -> None:
        """Assert what must hold after every operation."""
        assert ready(cp) == {cp.name: "True", "worker-1": "True"}
        assert items(cp, "nodes", "--field-selector=spec.unschedulable=true") == []
        assert members(cp) == {cp.name: True}
        assert get(cp, "secret", "db")["data"] == {"password": "MQ=="}
        assert get(cp, "node", "worker-1")["status"]["capacity"]["pods"] == str(MAX_PODS)
        assert "--{name}={value}".format(**OWN_FLAG) in cp.run("pgrep", "-ax", "kube-apiserver").out
        await_health(cp, self.lab["worker-1"])
        with ThreadPoolExecutor() as pool:
            planned = pool.submit(kubeboot, self.lab, "plan", inventory=self.hosts)
            verify(cp, skipped=self.skipped)
            planned.result()
        self.client.check()

    def lose_and_restore_control_plane(self) -> None:
        """Back up the cluster, lose cp-1, and assert that cp-2 replaces it without restarting a pod."""
        lab, hosts, backup = self.lab, self.hosts, str(self.hosts.with_name("cluster.backup"))
        cp, spare = lab["cp-1"], lab["cp-2"]
        pods, token = adoption.started(cp), "leaked.0123456789abcdef"
        kubectl(cp, "create", "configmap", "before-backup")
        kubeboot(lab, "token", "create", token, "--ttl=0", "-i", str(hosts), inventory=None)
        kubeboot(lab, "backup", "create", backup, inventory=hosts, **PASSPHRASE)
        later = kubectl(cp, "create", "configmap", "later", "-o", "jsonpath={.metadata.resourceVersion}")
        destroy(lab, "cp-1")
        write_inventory(lab, hosts, "cp-2", "worker-1")
        assert "leaked" in kubeboot(lab, "restore", backup, inventory=hosts, **PASSPHRASE).err
        assert "bootstrap-token-leaked" not in kubectl(spare, "-n", "kube-system", "get", "secrets")
        assert configmaps(spare) == {"configmap/before-backup", "configmap/kube-root-ca.crt"}
        watch = f"/api/v1/namespaces?watch=1&timeoutSeconds=5&resourceVersion={later}"
        assert "Expired" in kubectl(spare, "get", "--raw", watch), "clients would keep their outdated caches"
        assert adoption.started(spare) == pods
        self.check(spare)

    def remove(self) -> None:
        """Remove the restored cluster, and assert that no process, key or data remains."""
        kubeboot(self.lab, "down", "--yes", inventory=self.hosts)
        directories = ("/etc/kubernetes", "/var/lib/etcd", "/var/lib/kubelet/pki", "/var/lib/kubelet/pods")
        for machine in (self.lab["cp-2"], self.lab["worker-1"]):
            assert machine.run("pgrep", "-l", "kube|etcd|haproxy|pause|httpd|apache2", check=False).out == ""
            assert machine.run("find", *directories, "-type", "f", check=False).out == ""


@contextlib.contextmanager
def serving(lab: Lab, hosts: Path, skipped: tuple[str, ...]) -> Iterator[Site]:
    """Add the data and the Service to the cluster, and send requests to it."""
    cp, worker = lab["cp-1"], lab["worker-1"]
    kubectl(cp, "create", "secret", "generic", "db", "--from-literal=password=1")
    apply(cp, ONE_POD_PER_NODE)
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=180s")
    url = f"{worker.address}:{adoption.WEB_PORT}"
    eventually("the Service", 60, lambda: cp.run("curl", "-sfm2", url, check=False).out)
    client = OutsideClient((worker,))
    with repeatedly(client.request, every=0.05):
        yield Site(lab, hosts, client, skipped)
