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
from kubeboot.steps import files, units

SCRIPT = "/usr/local/lib/kubeboot/approve-certificates"
SERVICE_STEP = "approver/service"
UNIT = "kubeboot-approver.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its service, which starts once the API server responds."""
    ranges = " ".join(_ranges(spec))
    script = render.template("certificates/approve.sh.j2", ipv6=":" in ranges)
    settings = (
        ("SERVER", addresses.url(node.address, spec.api_server.bind_port)),
        ("RESERVED", " ".join(_reserved_names(spec, node))),
        ("RANGES", ranges),
    )
    digest = files.digest(script, *(value for _, value in settings))
    reader = units.UnitReader(UNIT, digest)
    unit = render.template(
        "systemd/kubeboot-approver.service.j2", script=SCRIPT, digest=digest, settings=settings
    )
    return (
        files.EnsureUnitFile(
            id="approver/unit",
            title="Write the service that approves kubelet serving certificates",
            on=node.name,
            requires=frozenset({"trees/"}),
            path=UNIT_FILE,
            data=unit.encode(),
            unit=UNIT,
            reader=reader,
        ),
        files.EnsureFile(
            id="approver/script",
            title="Install the script that approves kubelet serving certificates",
            on=node.name,
            requires=frozenset({"approver/unit"}),
            path=SCRIPT,
            data=script.encode(),
            mode=0o755,
            reader=reader,
        ),
        units.EnsureUnit(
            id=SERVICE_STEP,
            title="Start the service that approves kubelet serving certificates",
            on=node.name,
            requires=frozenset(
                {"approver/unit", "approver/script", "kubeconfig/admin", control_plane_pods.READY}
            ),
            after=frozenset({"node/ready"}),
            unit=UNIT,
            digest=digest,
        ),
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
