"""Faults of an external container runtime."""

from __future__ import annotations

import dataclasses
from typing import Any

from kubeboot.config import cri
from kubeboot.config.spec import Artifacts, NodeOptions, Registry
from kubeboot.host.model import Nic, Process, RuntimeStatus
from tests.preflight.seeds import FIT, Fault, Seed, all_of, facts, host, spec

DOCKER = RuntimeStatus("docker", "28.0", "systemd")
_DUAL_STACK = {"pod_subnet": "10.244.0.0/16,fd00:1::/56", "service_subnet": "10.96.0.0/12,fd00:2::/112"}
_OFFLINE = Artifacts(bundle="/srv/bundle")


def runtime(settings: dict[str, Any] | None = None, **changes: Any) -> Seed:
    status = dataclasses.replace(DOCKER, **changes)
    return all_of(
        facts(commands=FIT.commands | {"curl", "docker"}),
        spec(node=NodeOptions(cri_socket=cri.DOCKER_ENDPOINT), **(settings or {})),
        host(lambda machine: machine.runtimes.update({cri.DOCKER_ENDPOINT: status})),
    )


FAULTS = (
    Fault("-", "CRI", "error", "the CRI", runtime(problem="no daemon")),
    Fault("-", "CRIVersion", "error", "the CRI", runtime(problem="unknown service", lacks_v1=True)),
    Fault("-", "CgroupDriver", "error", "the CRI", runtime(cgroup_driver="cgroupfs")),
    Fault("-", "CgroupDriver", "warning", "the CRI", runtime(cgroup_driver="")),
    Fault("-", "SandboxImage", "warning", "the CRI", runtime(sandbox_image="r.io/pause:3")),
    Fault(
        "-",
        "SandboxImage",
        "error",
        "the CRI",
        runtime({"artifacts": _OFFLINE}, sandbox_image="r.io/pause:3"),
    ),
    Fault(
        "-",
        "RuntimeDualStack",
        "warning",
        "its command line",
        all_of(
            runtime({"networking": _DUAL_STACK}),
            facts(nics=(Nic("eth0", ("192.0.2.11/24", "2001:db8::11/64")),)),
            host(lambda machine: machine.sysctls.update({"net.ipv6.conf.all.disable_ipv6": "0"})),
            host(lambda machine: machine.process_table.update({7: Process(7, "cri-dockerd")})),
        ),
    ),
    Fault("-", "RuntimeImages", "warning", "the CRI", runtime({"artifacts": _OFFLINE}, name="cri-o")),
    Fault(
        "-", "RuntimeSettings", "warning", "the CRI", runtime({"registries": (Registry(host="docker.io"),)})
    ),
)
