"""Rotate keys while the cluster is in use: no request fails, and the old credentials are rejected."""

from __future__ import annotations

import pytest

from tests.e2e.support.harness import Lab, Machine, ill
from tests.e2e.support.kube import KUBECTL
from tests.e2e.support.rotating import PKI, api_of, in_use, killed_at, rotate, starts
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]


def status_of(machine: Machine, url: str, *argv: str) -> str:
    """Return the HTTP status of a request."""
    return machine.run("curl", "-sk", "-o", "/dev/null", "-w", "%{http_code}", *argv, url).out


def test_the_front_proxy_ca_rotation_is_resumed_rolled_back_and_completed(lab: Lab) -> None:
    kubeboot(lab, "up")
    cp, api = lab["cp-1"], api_of(lab)
    cp.run("cp", f"{PKI}/front-proxy-client.crt", f"{PKI}/front-proxy-client.key", "/root")
    proxy = ("--cert", "/root/front-proxy-client.crt", "--key", "/root/front-proxy-client.key",
             "-H", "X-Remote-User: alice", "-H", "X-Remote-Group: system:authenticated")  # fmt: skip
    assert status_of(cp, f"{api}/apis", *proxy) == "200"
    killed_at(lab, "3 of 4, sign", "front-proxy-ca")
    assert "rotate-ca front-proxy-ca" in kubeboot(lab, "up", code=7).err
    assert "the rotation of front-proxy-ca" in cp.run("kubeboot", "status").out
    rotate(lab, "front-proxy-ca", "--until", "sign")
    rotate(lab, "front-proxy-ca", "--undo")
    assert status_of(cp, f"{api}/apis", *proxy) == "200"
    rotate(lab, "front-proxy-ca")
    assert status_of(cp, f"{api}/apis", *proxy) in ("401", "403")


def test_service_account_and_encryption_keys_are_rotated_without_a_failed_request(lab: Lab) -> None:
    cp, api = lab["cp-1"], api_of(lab)
    token = cp.run(*KUBECTL, "create", "token", "default", "--duration", "24h").out.strip()
    bearer, encryption = ("-H", f"Authorization: Bearer {token}"), cp.run("cat", f"{PKI}/encryption.yaml").out
    assert status_of(cp, f"{api}/version", *bearer) == "200"
    with in_use(lab):
        before = starts(lab)
        assert "kube-apiserver" in rotate(lab, "sa", "--dry-run")
        rotate(lab, "sa")
        rotate(lab, "encryption")
        assert starts(lab) == before
    assert status_of(cp, f"{api}/version", *bearer) == "401"
    assert cp.run("cat", f"{PKI}/encryption.yaml").out != encryption
    cp.run(*KUBECTL, "get", "secrets", "-A")
    kubeboot(lab, "plan")
    assert ill(cp) == []
