"""A server that does not respond proves nothing about the CAs that it accepts."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.clients.http import Response, Session
from kubeboot.operations.certs.rotate import checks
from tests.fakes.datacentre.clusters import SINGLE, created

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_a_timeout_is_not_taken_for_the_rejection_of_the_old_ca(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = created(SINGLE)["cp-1"]
    files = {name: machine.content(f"/etc/kubernetes/pki/{name}") for name in ("etcd/ca.crt", "etcd/ca.key")}
    old = rotation_steps.current_pair("etcd-ca", files)
    pairs = rotation_steps.Pairs(old, rotation_steps.new_pair("etcd-ca", ClusterSpec(), old))
    timeouts = [ApiTimeout("it does not respond")]

    def request(*_: object) -> Response:
        if timeouts:
            raise timeouts.pop()
        return Response(200, b"{}")

    monkeypatch.setattr(Session, "request", request)
    cluster: Any = SimpleNamespace(dialler=SimpleNamespace(dial=None))
    only_new = pairs.use(new=True, both=False)
    with pytest.raises(ApiTimeout):
        checks.member_problem(cluster, machine.address, pairs, only_new)
    assert "still accepts the old CA" in checks.member_problem(cluster, machine.address, pairs, only_new)
