"""`up` and `init` repair a file that exists, but was truncated or overwritten."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Callable

import pytest

from kubeboot.components.cluster import cluster_description
from kubeboot.components.etcd import etcd_machine
from kubeboot.engine import journal
from tests.fakes.datacentre.clusters import SMALL, Cluster, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CHANGES: dict[str, Callable[[bytes], bytes]] = {
    "cut": lambda data: data[: len(data) // 2],
    "cut after a line": lambda data: b"".join(data.splitlines(keepends=True)[:12]),
    "overwritten": lambda data: random.Random(0).randbytes(len(data)),  # noqa: S311
}
API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"
FILES = (
    *(f"/etc/kubernetes/{name}.conf" for name in ("admin", "super-admin", "kubelet", "scheduler")),
    *(f"/etc/kubernetes/manifests/{name}.yaml" for name in ("etcd", "kube-apiserver", "kube-scheduler")),
    *(f"/etc/kubernetes/pki/{name}.key" for name in ("apiserver", "apiserver-etcd-client", "etcd/server")),
    *(f"/var/lib/kubelet/{name}" for name in ("config.yaml", "kubeadm-flags.env")),
    *(f"/usr/local/bin/{name}" for name in ("kubelet", "containerd")),
    "/etc/kubernetes/pki/etcd/healthcheck-client.crt", "/etc/kubernetes/haproxy/haproxy.cfg",
    "/etc/containerd/config.toml", "/etc/systemd/system/kubelet.service",
    "/var/lib/kubelet/pki/kubelet-client-kubeboot.pem", cluster_description.PATH, journal.PATH,
)  # fmt: skip


def harm(cluster: Cluster, name: str, change: str, *paths: str) -> None:
    machine = cluster[name]
    for path in paths:
        file = machine.files[path]
        machine.files[path] = dataclasses.replace(file, data=CHANGES[change](file.data))
    machine.power_off()
    machine.power_on()
    cluster.centre.invalidate()
    cluster.centre.wait()


def repair(cluster: Cluster, command: str) -> None:
    (cluster.run("up") if command == "up" else cluster.run_on("cp-1", "init")).require_success()
    cluster.run("plan").require_success()


@pytest.mark.parametrize("path", [long(each) for each in FILES])
@pytest.mark.parametrize(
    ("command", "change"), [("up", "overwritten"), ("init", "cut"), ("init", "overwritten")]
)
def test_each_kind_of_file_is_repaired(command: str, change: str, path: str) -> None:
    cluster = created(SMALL)
    harm(cluster, "cp-1", change, path)
    repair(cluster, command)


@pytest.mark.parametrize("command", ["up", "init"])
def test_a_cut_copy_of_the_settings_does_not_give_the_api_server_the_defaults(command: str) -> None:
    cluster = created(SMALL, networking={"serviceSubnet": "10.97.0.0/16"})
    before = cluster["cp-1"].content(cluster_description.PATH), cluster["cp-1"].content(API_SERVER)
    cluster["cp-1"].remove("/etc/kubernetes/pki/apiserver.crt")
    harm(cluster, "cp-1", "cut after a line", cluster_description.PATH)
    assert cluster_description.read_description(cluster["cp-1"]) is None
    repair(cluster, command)
    assert (cluster["cp-1"].content(cluster_description.PATH), cluster["cp-1"].content(API_SERVER)) == before


def test_an_etcd_machine_gets_its_settings_again() -> None:
    cluster = created("cp-1 e-1")
    before = cluster["e-1"].content(etcd_machine.DESCRIPTION)
    harm(cluster, "e-1", "overwritten", etcd_machine.DESCRIPTION)
    cluster.run_on("e-1", "etcd init").require_refusal("KB_ETCD_FILE", "`kubeboot up`")
    repair(cluster, "up")
    assert cluster["e-1"].content(etcd_machine.DESCRIPTION) == before


@pytest.mark.parametrize("name", ["cp-1", "w-1"])
def test_an_overwritten_journal_is_kept_as_a_copy(name: str) -> None:
    cluster = created(SMALL)
    harm(cluster, name, "overwritten", journal.PATH)
    damaged = cluster[name].content(journal.PATH)
    repair(cluster, "up")
    assert cluster[name].content(journal.DAMAGED_COPY).startswith(damaged.rpartition(b"\n")[0])
    cluster.run("down --yes").require_success()


def test_the_copy_of_the_settings_that_version_1_4_wrote_is_intact_until_it_is_cut() -> None:
    cluster = revived(V1_4)
    assert cluster_description.read_description(cluster["cp-1"]) is not None
    harm(cluster, "cp-1", "cut after a line", cluster_description.PATH)
    assert cluster_description.read_description(cluster["cp-1"]) is None
    cluster.run("up --config cluster.yaml").require_success()
    assert cluster_description.read_description(cluster["cp-1"]) is not None


@pytest.mark.long
@pytest.mark.parametrize("names", ["cp-2", "w-1", "cp-1 cp-2 cp-3"])
@pytest.mark.parametrize("change", ["cut", "overwritten"])
def test_many_files_of_several_machines_are_repaired_at_once(change: str, names: str) -> None:
    cluster = created("cp-1 cp-2 cp-3 w-1")
    for name in names.split():
        spared = (cluster_description.PATH,) if name == "cp-3" else ()
        harm(cluster, name, change, *(each for each in FILES if each in cluster[name].files.keys() - spared))
    repair(cluster, "up")
