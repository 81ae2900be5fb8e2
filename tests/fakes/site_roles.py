"""Sites whose other machines are not workers. Create their cluster with `up`."""

from __future__ import annotations

import base64
import dataclasses
import json
import time

from kubeboot.components.etcd import prefill
from kubeboot.components.etcd.stacked_etcd import METRICS_PORT
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Object
from kubeboot.kube.etcd.etcd_api import Member
from tests.fakes.etcd import FakeEtcd, log_of, member
from tests.fakes.site import ADDRESSES, JoiningMachine, Site
from tests.fakes.world import World, said_ready
from tests.fakes.world_further import DATA


class _SecondControlPlane(JoiningMachine):
    """A control plane whose etcd member gets its name when etcd starts, as a static pod or to copy data."""

    def __init__(self, first: World, etcd: FakeEtcd) -> None:
        super().__init__("cp-2", first)
        self.etcd = etcd

    def _member_id(self) -> int:
        return int(self.etcd.found[1].id)

    def _kubelet(self) -> None:
        super()._kubelet()
        self._mirror()
        if self.has("etcd") or prefill.CONTAINER_ID in self.host.container_table:
            added = self.etcd.found[1]
            if not added.name:
                self.etcd.found[1] = dataclasses.replace(member(2, learner=True), id=added.id)
            self._leave(DATA, data=log_of(self._member_id()))
            self._leave_database()
            self.host.dialers["127.0.0.1", METRICS_PORT] = said_ready


class TwoControlPlanes(Site):
    """Two control planes that both run etcd."""

    def _other_machines(self) -> dict[str, World]:
        return {"cp-2": _SecondControlPlane(self.first, self.etcd)}


class _Standalone(JoiningMachine):
    """A machine whose kubelet runs only static pods and registers no Node."""

    def _controllers(self) -> None:
        pass

    def _exists(self, version: str, kind: str, name: str, space: str | None = None) -> bool:
        return False


class DedicatedMachines(Site):
    """A control plane, a dedicated etcd machine and a load balancer."""

    def _other_machines(self) -> dict[str, World]:
        url = f"https://{ADDRESSES['e-1']}"
        self.etcd.found = [Member("1", "e-1", (f"{url}:2380",), (f"{url}:2379",))]
        self.first.etcd_machine = _Standalone("e-1", self.first)
        create = self.api.create
        self.api.create = lambda obj: _token() if obj["kind"] == "TokenRequest" else create(obj)  # type: ignore[method-assign]
        return {"e-1": self.first.etcd_machine, "lb-1": _Standalone("lb-1", self.first)}


def _token() -> Object:
    claims = json.dumps({"sub": rbac.LOAD_BALANCER_USER, "exp": time.time() + 86400})
    return {"status": {"token": f"e30.{base64.urlsafe_b64encode(claims.encode()).decode()}.x"}}
