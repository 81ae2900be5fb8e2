"""The service on each control plane that approves kubelets' requests for serving certificates."""

from __future__ import annotations

from kubeboot.base import templating
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import worker_names
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.pki import addresses
from kubeboot.steps.node_service import Helper, NodeService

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
_HELPERS = {
    "common.sh": "holds the approver's settings",
    "review.sh": "reviews one request for a serving certificate",
    "rules.awk": "holds the rules for serving certificates",
    "readmit.sh": "readmits a removed Node after a join",
    "spread-dns.sh": "spreads the CoreDNS pods after a join",
}


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the scripts and their service, which starts once the API server responds."""
    rule = worker_names.of_cluster(spec, (node.name, node.address, *node.other_addresses))
    networks = (*spec.networking.service_ranges, *spec.networking.pod_ranges)
    settings = (
        ("SERVER", addresses.url(node.address, spec.api_server.bind_port)),
        ("RESERVED", " ".join(rule.reserved)),
        ("RANGES", " ".join(rule.ranges)),
        ("GUARDED", " ".join(rule.guarded)),
        ("IPV6", "yes" if any(":" in text for text in networks) else ""),
    )
    return _APPROVER.daemon_steps(
        node.name,
        templating.read("approver/watch.sh"),
        {"settings": settings},
        inputs=(value for _, value in settings),
        helpers=[
            Helper(
                f"approver/{name.partition('.')[0]}",
                f"approver-{name}",
                purpose,
                templating.read(f"approver/{name}"),
            )
            for name, purpose in _HELPERS.items()
            if name != "spread-dns.sh" or spec.dns.managed
        ],
        requires={"kubeconfig/admin", control_plane_pods.READY},
        after={"node/ready"},
    )
