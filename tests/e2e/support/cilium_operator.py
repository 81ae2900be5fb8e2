"""The user of the journeys with Cilium, whose machines have firewalls."""

from __future__ import annotations

import dataclasses
import re
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from lablib import build, machine_share

from tests.e2e.support import (
    adoption,
    cilium,
    cilium_bundle,
    firewalls,
    gateway,
    metadata_service,
    verifying,
    workstation,
)
from tests.e2e.support.harness import Done, Lab, Machine, difference, eventually, snapshot
from tests.e2e.support.kube import kubectl
from tests.e2e.support.restoring import PASSPHRASE
from tests.e2e.support.upgrading import OLD

WEB_IMAGE = "docker.io/library/httpd:"
_TIMEOUT_SCALE = "6"
"""An agent compiles its programs before its first pod starts, which takes minutes if all share two cores."""
_OTHERS_FILES = re.compile(
    r"files: /(run/((xtables|ufw)\.lock|cluster[-_]user)|var/lib/etcd-snapshots/before-)"
)
"""The locks of iptables and ufw, the client that measured traffic, and the upgrade's snapshot."""


@dataclasses.dataclass(frozen=True)
class Operator:
    """A user at a workstation without Helm.

    `before`: each machine's snapshot without a cluster. `seconds`: the time to create one, by pod network.
    """

    lab: Lab
    place: Path
    before: Mapping[str, dict[str, str]]
    seconds: dict[str, float] = dataclasses.field(default_factory=dict)

    @property
    def config(self) -> str:
        return str(self.place / "cluster.yaml")

    def configure(self, **fields: object) -> None:
        artifacts = {"cacheDir": str(self.place / "cache")}
        adoption.write_config(Path(self.config), artifacts=artifacts, **fields)

    def configure_cilium(self, values: dict[str, Any], **options: object) -> None:
        self.configure(addons=_addons(values, **options))

    def run(self, *argv: str, code: int = 0) -> Done:
        variables = {"PATH": cilium_bundle.path_without_helm(), "KUBEBOOT_TIMEOUT_SCALE": _TIMEOUT_SCALE}
        given = (*argv, "--config", self.config)
        return workstation.kubeboot(self.lab, *given, code=code, **variables, **PASSPHRASE)

    def create(self, network: str) -> None:
        began = time.monotonic()
        self.run("up", "--pod-network", network, "--kubernetes-version", OLD)
        self.seconds[network] = time.monotonic() - began

    def assert_up_changes_nothing(self, *flags: str) -> None:
        output = self.run("up", "-v", *flags).err
        assert f"machines: {len(self.lab.machines)} unchanged" in output, output

    def create_from_bundle(self, values: dict[str, Any], **fields: object) -> None:
        self.configure(addons=_addons(values), openFirewall=True, **fields)
        bundle = cilium_bundle.create(self.place / "site.bundle", self.config, cilium_bundle.directory())
        machine_share.give_bundle(self.lab.name, bundle)
        self.create("cilium")
        cilium_bundle.import_images(build.build(), WEB_IMAGE, *self.lab.machines)

    def verify(self, skipped: tuple[str, ...] = verifying.NEED_ADDONS) -> None:
        verifying.verify(self.lab["cp-1"], "--timeout-scale", _TIMEOUT_SCALE, skipped=skipped)

    def assert_down_leaves_nothing(self) -> None:
        assert all(cilium.programs(machine) for machine in self.lab.machines)
        self.run("down", "--yes")
        for machine in self.lab.machines:
            changes = difference(self.before[machine.name], snapshot(machine))
            assert [line for line in changes if not _OTHERS_FILES.search(line)] == []
            assert cilium.programs(machine) == []
            assert "CILIUM" not in machine.run("iptables-save").out
            assert machine.run("ip", "rule").out.split()[4::5] == ["local", "main", "default"]


def _addons(values: dict[str, Any], **options: object) -> dict[str, Any]:
    return {"cilium": {"values": cilium.lab_values() | values, **options}}


def prepare(lab: Lab, place: Path, by_machine: Mapping[str, str]) -> Operator:
    """Prepare the machines for Cilium, and start these firewalls on them."""
    for machine in lab.machines:
        cilium.prepare(machine)
        firewalls.start(machine, by_machine[machine.name])
    cp = lab["cp-1"]
    cp.run("nft", f"add rule inet filter input ip daddr {metadata_service.address(cp)} accept")
    return Operator(lab, place, {machine.name: snapshot(machine) for machine in lab.machines})


def serves_application(machine: Machine) -> bool:
    """Return whether the machine's NodePort answers the test host."""
    return gateway.answers(f"{machine.address}:30080", "web").startswith("200")


def await_application(lab: Lab) -> None:
    kubectl(lab["cp-1"], "rollout", "status", "deployment/web", "--timeout=600s")
    eventually("all NodePorts", 240, lambda: all(map(serves_application, lab.machines)))
