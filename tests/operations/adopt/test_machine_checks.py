"""The checks that run on each machine before an adoption."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.spec import ClusterSpec, LoadBalancer, Networking
from kubeboot.host.model import Process, Unit
from kubeboot.operations.adopt import machine_checks
from kubeboot.operations.adopt.steps.adopted_machine import KeptKubelet
from kubeboot.plans import node_settings
from kubeboot.preflight.model import Finding, PreflightContext
from tests.preflight import seeds
from tests.preflight.seeds import Seed, Stage, put

pytestmark = pytest.mark.sim

MANIFESTS = "/etc/kubernetes/manifests"
KUBEADMS = ("--kubeconfig=/etc/kubernetes/kubelet.conf", "--config=/var/lib/kubelet/config.yaml")
OTHER_ADDRESS = "--advertise-address=10.9.0.1, '--etcd-servers=https://127.0.0.1:2379'"
POD = "kind: Pod\nmetadata: {name: %s}\nspec: {containers: [{command: [x, %s]}]}\n"


def kubelet(*flags: str) -> Seed:
    def seed(stage: Stage) -> None:
        stage.host.systemd.units[kubelet_service.UNIT] = Unit(kubelet_service.UNIT, active="active", pid=7)
        stage.host.process_table[7] = Process(7, "kubelet", cmdline=("kubelet", *KUBEADMS, *flags))

    return seed


def listening(port: int) -> Seed:
    return seeds.listen(port, process="haproxy")


def findings(*seeded: Seed, own: Any = None, spec: ClusterSpec | None = None) -> tuple[Finding, ...]:
    stage = Stage(seeds.fit())
    for seed in (kubelet(), *seeded):
        seed(stage)
    spec = spec or ClusterSpec()
    node = node_settings.derive(spec, stage.facts, "control_plane")
    context = PreflightContext(spec, node, stage.facts, stage.host, is_managed=True)
    return machine_checks.find_problems(context, KeptKubelet(own or {}), {})


def test_customizations_that_are_kept_cause_no_finding() -> None:
    assert not findings(
        kubelet("--max-pods=43", "--node-ip=192.0.2.11", "--v=2"),
        put("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=--max-pods=43"),
        put(kubelet_service.FLAGS, 'KUBELET_KUBEADM_ARGS="--node-ip=192.0.2.11"'),
        put("/etc/systemd/system/kubelet.service.d/20-log.conf", "Environment=KUBELET_EXTRA_ARGS=--v=2"),
        put(f"{MANIFESTS}/kube-vip.yaml", POD % ("kube-vip", "manager")),
        put(kubelet_service.CONFIG, "failSwapOn: false\n"),
        seeds.facts(swap=("/swapfile",)),
    )


@pytest.mark.parametrize(
    ("name", "seeded"),
    [
        (
            "ContainerRuntime",
            [put(kubelet_service.CONFIG, "containerRuntimeEndpoint: tcp://192.0.2.9:3735")],
        ),
        ("OpenFiles", [put("/proc/0/limits", "Max open files  1024  4096  files")]),
        ("PortInUse", [listening(8443)]),
        ("StaticPod", [listening(8443), put(f"{MANIFESTS}/haproxy.yaml", POD % ("haproxy", "-f"))]),
        (
            "AdvertiseAddress",
            [put(f"{MANIFESTS}/kube-apiserver.yaml", POD % ("api", OTHER_ADDRESS))],
        ),
        (
            "FileAvailable--etc-kubernetes-manifests-etcd.bak",
            [put(f"{MANIFESTS}/etcd.bak", POD % ("etcd", "-"))],
        ),
        ("CNIConfig-00-multus.conf", [put("/etc/cni/net.d/00-multus.conf", "{}")]),
    ],
)
def test_each_customization_that_would_be_lost_causes_one_error(name: str, seeded: list[Seed]) -> None:
    (finding,) = findings(*seeded)
    assert (finding.name, finding.level) == (name, "error")
    assert "reset" not in finding.hint and "mv /etc/cni" not in finding.hint


def test_with_an_external_load_balancer_an_existing_haproxy_pod_is_accepted() -> None:
    spec = ClusterSpec(load_balancer=LoadBalancer(mode="external"), control_plane_endpoint="192.0.2.100:8443")
    own = (listening(8443), put(f"{MANIFESTS}/haproxy.yaml", POD % ("haproxy", "-f")))
    assert not [
        finding for finding in findings(*own, spec=spec) if finding.name in ("StaticPod", "PortInUse")
    ]


@pytest.mark.parametrize(
    ("own", "name", "level"),
    [
        ({"cgroupDriver": "cgroupfs"}, "CgroupDriver", "error"),
        ({"staticPodPath": "/srv/pods"}, "KubeletSetting", "error"),
        ({"clusterDNS": ["169.254.20.10"], "maxPods": 42}, "KubeletDiffers", "warning"),
    ],
)
def test_machine_specific_kubelet_settings_are_reported(own: dict[str, Any], name: str, level: str) -> None:
    assert [(finding.name, finding.level) for finding in findings(own=own)] == [(name, level)]


@pytest.mark.parametrize(("status", "names"), [("install", ["KubeletPackage"]), ("hold", [])])
def test_a_kubelet_package_that_is_not_on_hold_is_reported(status: str, names: list[str]) -> None:
    listed = put("/var/lib/dpkg/status", f"Package: kubelet\nStatus: {status} ok installed\n")
    assert [finding.name for finding in findings(listed, put("/var/lib/dpkg/info/kubelet.list", ""))] == names


@pytest.mark.parametrize(
    ("version", "free", "config", "is_found"),
    [
        ("1.6.20~ds1", 30, "", True),
        ("1.7.2", 30, "", True),
        ("1.6.20~ds1", 32, "", False),
        ("1.6.20~ds1", 30, "imageGCHighThresholdPercent: 100", False),
        ("1.6.22", 30, "", False),
        ("2.0.4", 30, "", False),
    ],
)
def test_an_old_containerd_that_could_lose_images_on_a_full_disk_is_reported(
    version: str, free: int, config: str, is_found: bool
) -> None:
    def seed(stage: Stage) -> None:
        stage.host.tool_versions["containerd"], stage.host.free = version, free << 30

    names = [finding.name for finding in findings(seed, put(kubelet_service.CONFIG, config))]
    assert ("ImageCollection" in names) is is_found


def test_warnings_about_what_the_adoption_changes_are_shown() -> None:
    def ufw(stage: Stage) -> None:
        stage.host.systemd.units["ufw.service"] = Unit("ufw.service", active="active")

    [found] = findings(ufw)
    assert (found.name, found.level) == ("Firewall-ufw", "warning") and "--config" in found.hint


def test_ciliums_sysctl_override_causes_no_finding() -> None:
    cilium = put("/etc/sysctl.d/99-zzz-override_cilium.conf", "net.ipv4.conf.all.rp_filter = 0\n")
    assert not findings(cilium, spec=ClusterSpec(networking=Networking(pod_network="none")))
