"""Faults caused by an existing container runtime, or by leftovers of other installations."""

from __future__ import annotations

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Chain, Container, Process
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki.build import KeyPair
from kubeboot.plans import node_settings
from tests.fakes import tls
from tests.fakes.commands import SOURCE
from tests.preflight.seeds import FIT, UNITS, Fault, Seed, Stage, all_of, facts, host, link, put, run


def _containerd(text: str) -> Seed:
    return all_of(
        facts(commands=FIT.commands | {"containerd"}),
        host(lambda h: setattr(h, "containerd_config", text)),
    )


def _container(stage: Stage) -> None:
    run("containerd.service")(stage)
    stage.host.container_table["c"] = Container("c", "image", "web", "web-1", "default", pid=99)


def _edited(stage: Stage) -> None:
    """Write the scheduler manifest of a kubeboot cluster, and add one flag as a manual edit would."""
    stage.touched = True
    settings = node_settings.derive(stage.spec, stage.facts, "control_plane")
    steps = control_plane_pods.steps(stage.spec, settings, SOURCE.catalog())
    step = next(step for step in steps if step.id == control_plane_pods.SCHEDULER)
    step.apply(Target(stage.host, NoApi()), Values())
    path = "/etc/kubernetes/manifests/kube-scheduler.yaml"
    text = stage.host.files[path].data
    stage.host.write(path, text.replace(b'"--leader-elect=true"', b'"--leader-elect=true"\n    - --v=4'))


_FILE = "a file"
ROOT = tls.authority("Example Root")
OWN = tls.intermediate("Example Kubernetes", ROOT)


def authority(pair: KeyPair, issuers: bytes = b"") -> Seed:
    """Return a seed that installs a CA supplied by an administrator."""
    return all_of(
        put("/etc/kubernetes/pki/ca.crt", (pair.certificate + issuers).decode()),
        put("/etc/kubernetes/pki/ca.key", pair.key.decode()),
    )


FAULTS = (
    # an existing container runtime
    Fault(
        "38",
        "Old-containerd",
        "warning",
        "containerd --version",
        host(lambda h: h.tool_versions.update(containerd="1.6.20")),
    ),
    Fault(
        "38",
        "Newer-containerd",
        "warning",
        "containerd --version",
        host(lambda h: h.tool_versions.update(containerd="2.99.0")),
    ),
    Fault(
        "38", "Old-runc", "warning", "runc --version", host(lambda h: h.tool_versions.update(runc="1.0.3"))
    ),
    Fault(
        "37", "CRIDisabled", "warning", "containerd config dump", _containerd('disabled_plugins = ["cri"]\n')
    ),
    Fault(
        "34",
        "CgroupDriver",
        "warning",
        "containerd config dump",
        _containerd("[plugins.cri.containerd.runtimes.runc.options]\nSystemdCgroup = false\n"),
    ),
    Fault(
        "35",
        "CgroupDriverRunning",
        "error",
        "the cgroups of running pods",
        host(lambda h: h.process_table.update({9: Process(9, "pause", "/kubepods/besteffort/pod1/abc")})),
    ),
    Fault("2", "Containers", "error", "containerd's k8s.io namespace", _container),
    Fault(
        "2",
        "DropIn-20-old.conf",
        "warning",
        "drop-ins of containerd and kubelet",
        put(
            "/etc/systemd/system/kubelet.service.d/20-old.conf",
            "[Service]\nExecStart=\nExecStart=/opt/kubelet\n",
        ),
    ),
    Fault("-", "EditedManifest", "warning", "the manifests, and the digests in them", _edited),
    # leftovers of other installations
    Fault(
        "14",
        "FileAvailable--etc-kubernetes-manifests-x.yaml.bak",
        "error",
        _FILE,
        put("/etc/kubernetes/manifests/x.yaml.bak"),
    ),
    Fault("2", "ForeignCluster", "error", _FILE, put("/etc/kubernetes/kubelet.conf")),
    Fault("2", "FileAvailable--etc-kubernetes-admin.conf", "error", _FILE, put("/etc/kubernetes/admin.conf")),
    Fault("2", "FileAvailable--etc-kubernetes-pki-ca.crt", "error", _FILE, put("/etc/kubernetes/pki/ca.crt")),
    Fault("-", "AuthorityIssuer", "error", "/etc/kubernetes/pki/ca.crt", authority(OWN)),
    Fault(
        "-",
        "AuthorityKey",
        "error",
        "/etc/kubernetes/pki/ca.crt",
        authority(KeyPair(ROOT.certificate + OWN.certificate, OWN.key)),
    ),
    Fault("85", "DirAvailable--var-lib-etcd", "error", _FILE, put("/var/lib/etcd/member/wal")),
    *(
        Fault("2", f"Service-{unit.partition('.')[0]}", "error", UNITS, run(unit))
        for unit in (
            "k3s.service",
            "rke2-server.service",
            "k0scontroller.service",
            "crio.service",
            "kubelet.service",
        )
    ),
    Fault("2", "Service-snap", "error", UNITS, run("snap.microk8s.daemon-kubelite.service")),
    Fault("53", "Service-docker", "warning", UNITS, run("docker.service")),
    Fault("7", "Link-cni0", "error", "links", link("cni0", addresses=("10.244.3.1/24",))),
    Fault("7", "Link-cilium_host", "error", "links", link("cilium_host")),
    Fault("7", "CNIConfig-05-cilium.conflist", "error", _FILE, put("/etc/cni/net.d/05-cilium.conflist")),
    Fault("7", "CNIState", "error", _FILE, put("/var/lib/cni/networks/cbr0/10.244.3.7")),
    Fault(
        "62",
        "FlannelSubnet",
        "error",
        _FILE,
        put("/run/flannel/subnet.env", "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.1.1/24\n"),
    ),
    Fault(
        "59",
        "Nftables-kube-proxy",
        "error",
        "nft tables",
        host(lambda h: h.nft.append(("ip", "kube-proxy")) or True),
    ),
    Fault(
        "59",
        "Nftables-cni_hostport",
        "error",
        "nft tables",
        host(lambda h: h.nft.append(("ip6", "cni_hostport")) or True),
    ),
    Fault(
        "59",
        "IptablesChains",
        "error",
        "nft chains",
        host(lambda h: h.chains.append(Chain("ip", "nat", "KUBE-SERVICES"))),
    ),
)
