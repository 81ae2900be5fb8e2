"""The service on each control plane that approves kubelets' requests for serving certificates."""

from __future__ import annotations

import ipaddress

from kubeboot import render
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import certificates
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.pki import addresses, profiles
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/approve-certificates"
SERVICE_STEP = "approver/service"
UNIT = "kubeboot-approver.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
_APPROVER = NodeService(
    purpose="approves kubelet serving certificates",
    script=SCRIPT,
    service=UNIT,
    script_step="approver/script",
    service_step="approver/unit",
    start_step=SERVICE_STEP,
)


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its service, which starts once the API server responds."""
    ranges = " ".join(_ranges(spec))
    script = render.template("certificates/approve.sh.j2", ipv6=":" in ranges)
    settings = (
        ("SERVER", addresses.url(node.address, spec.api_server.bind_port)),
        ("RESERVED", " ".join(_reserved_names(spec, node))),
        ("RANGES", ranges),
    )
    return _APPROVER.daemon_steps(
        node.name,
        script,
        {"settings": settings},
        inputs=(value for _, value in settings),
        requires={"kubeconfig/admin", control_plane_pods.READY},
        after={"node/ready"},
    )


def _reserved_names(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the names that clients use for the API servers."""
    row = next(row for row in profiles.CERTIFICATES if row.name == "apiserver")
    names = row.profile(certificates.site(spec, node)).names
    return tuple(dict.fromkeys(name.lower() for name in names))


def _ranges(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the Service and pod CIDRs."""
    ranges = (*spec.networking.service_ranges, *spec.networking.pod_ranges)
    return tuple(str(ipaddress.ip_network(text, strict=False)) for text in ranges)
