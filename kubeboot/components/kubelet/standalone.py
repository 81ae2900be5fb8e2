"""A standalone kubelet for machines that are not Nodes. It only runs their static pods.

It has no credentials, registers no Node and opens no port to other machines.
"""

from __future__ import annotations

import re
from typing import Any

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import templating, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Step, StepRef
from kubeboot.host.api import HostView
from kubeboot.steps import artifacts, units
from kubeboot.steps import files as file_steps

DROP_IN = f"{kubelet_service.UNIT_FILE}.d/10-kubeboot-standalone.conf"


def config(node: NodeSettings) -> dict[str, Any]:
    """Return the standalone KubeletConfiguration."""
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": False}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "enableServer": False,
        "readOnlyPort": 0,
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "cgroupDriver": "systemd",
        "containerRuntimeEndpoint": node.runtime_endpoint,
        **({} if node.cgroup_v2 else {"failCgroupV1": False}),
        "makeIPTablesUtilChains": False,
        # its pods are on the host's network, where a resolver on a loopback address works as well
        "resolvConf": "/etc/resolv.conf",
        "staticPodPath": MANIFEST_DIR,
    }


def drop_in(node: NodeSettings, catalog: Catalog) -> str:
    """Return the systemd drop-in with the kubelet's flags."""
    path = catalog.binary("kubelet").path
    return templating.template(
        "kubelet/10-standalone.conf.j2", kubelet=path, config=kubelet_service.CONFIG, node=node.name
    )


def read_name(host: HostView) -> str | None:
    """Return the name that this machine was set up with, which may differ from its host name."""
    found = re.search(r"--hostname-override=(\S+)", (host.read(DROP_IN) or b"").decode(errors="replace"))
    return found[1] if found else None


def steps(
    node: NodeSettings, catalog: Catalog, source: Source, requires: frozenset[StepRef] = frozenset()
) -> tuple[Step, ...]:
    """Return the steps for the binary, files and service. `requires` must precede the kubelet's start."""
    config_text, drop_in_text = yaml_text.dump(config(node)), drop_in(node, catalog)
    digest = file_steps.digest(
        catalog.binary("kubelet").sha256,
        kubelet_service.unit(catalog, node.cri_socket),
        drop_in_text,
        config_text,
    )
    reader = units.UnitReader(kubelet_service.UNIT, digest)
    files = (
        kubelet_service.unit_step(node, catalog, reader),
        kubelet_service.file_step(
            node,
            "kubelet/unit-standalone",
            "Write the kubelet's systemd drop-in",
            DROP_IN,
            drop_in_text,
            reader,
        ),
        kubelet_service.file_step(
            node,
            "kubelet/config",
            "Write the kubelet's configuration",
            kubelet_service.CONFIG,
            config_text,
            reader,
        ),
        artifacts.inputs_step(
            "kubelet/inputs", node, kubelet_service.UNIT, digest, frozenset({"kubelet/unit"})
        ),
    )
    needed = {"kubelet/binary", "images/pause", "kernel/", "runtime/", *(step.id for step in files)}
    return (
        artifacts.binary_step("kubelet/binary", node, catalog, source, "kubelet", reader),
        *files,
        units.EnsureUnit(
            id=kubelet_service.SERVICE,
            title="Run the kubelet in standalone mode",
            on=node.name,
            requires=frozenset({*needed, *requires}),
            triggered_by=frozenset(
                {"kubelet/binary", "kubelet/unit", "kubelet/unit-standalone", "kubelet/config"}
            ),
            unit=kubelet_service.UNIT,
            digest=digest,
        ),
    )
