"""A real API server limits the token of gateway-addresses to its own Node's addresses."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, built_in_kinds
from kubeboot.config.spec import ClusterSpec, Networking
from tests.e2e.support import bare
from tests.e2e.support.harness import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PUBLIC = "192.0.2.1"
PUBLISHED = "a=10.0.0.1 b=10.0.0.2 left=10.0.0.3"
Attempt = Callable[[dict[str, Any]], str]


def publishing(entries: str, *more: str, **fields: object) -> dict[str, Any]:
    addresses = (PUBLIC, *(each.partition("=")[2] for each in entries.split()), *more)
    ingress = [{"ip": each, "ipMode": "VIP", **fields} for each in dict.fromkeys(addresses)]
    meta = {"annotations": {"kubeboot.io/addresses": entries}}
    return {"metadata": meta, "status": {"loadBalancer": {"ingress": ingress}}}


@pytest.fixture(scope="module")
def attempt(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Attempt]:
    """Yield a function that tries a patch with the token of the Node `a`, and returns the error."""
    options = {"nodeAddresses": True, "publicAddresses": [PUBLIC]}
    spec = ClusterSpec(
        addons={"gateway": options}, networking=Networking(pod_subnet="10.244.0.0/16,fd01::/56")
    )
    home = tmp_path_factory.mktemp("policies")
    with bare.running() as server, contextlib.closing(server.client()) as api:
        admin = server.endpoint("root", "system:masters")
        for name, data in {"ca": admin.authority, "crt": admin.certificate, "key": admin.key}.items():
            (home / name).write_bytes(data)

        def kubectl(*argv: str) -> subprocess.CompletedProcess[str]:
            command = (
                bare.binary("kubectl"),
                f"--server={server.server}",
                "--certificate-authority=ca",
                *argv,
            )
            env = {"HOME": str(home)}
            return subprocess.run(command, capture_output=True, text=True, check=False, cwd=home, env=env)

        for obj in objects.load(addons.shipped()["gateway"], spec, {}):
            if obj["kind"] != "CustomResourceDefinition" and not built_in_kinds.is_custom(obj["apiVersion"]):
                api.apply(obj)
        for name in "ab":
            meta: dict[str, Any] = {"name": name, "labels": {"kubernetes.io/os": "linux"}}
            api.apply({"apiVersion": "v1", "kind": "Node", "metadata": meta})
        pod = {"nodeName": "a", "serviceAccountName": "gateway-addresses"}
        api.apply({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "one", "namespace": "kube-system"},
            "spec": {**pod, "containers": [{"name": "one", "image": "one"}]},
        })  # fmt: skip
        token = kubectl(
            "--client-certificate=crt", "--client-key=key", "-n", "kube-system", "create", "token",
            "gateway-addresses", "--bound-object-kind=Pod", "--bound-object-name=one",
        ).stdout.strip()  # fmt: skip

        def patch(change: dict[str, Any]) -> str:
            return kubectl(
                f"--token={token}", "-n", "projectcontour", "patch", "service", "envoy-nodes",
                "--subresource=status", "--type=merge", "--dry-run=server", f"--patch={json.dumps(change)}",
            ).stderr  # fmt: skip

        eventually("the policies", 30, lambda: "only its own" in patch(publishing("b=10.0.0.9")))
        assert patch(publishing("a=10.0.0.1")) == "", "the first Node finds no annotation and no status"
        status = publishing(PUBLISHED)
        api.patch_merge("v1", "Service", "envoy-nodes", status, "projectcontour", subresource="status")
        yield patch


@pytest.mark.parametrize(
    "entries",
    [
        "a=10.0.0.1 b=10.0.0.2",
        "b=10.0.0.2 left=10.0.0.3",
        "a=10.0.0.2 b=10.0.0.2",
        "a=203.0.113.5 a=2001:db8::5 b=10.0.0.2",
    ],
    ids=["another Node has left", "no address", "a floating address", "new addresses"],
)
def test_a_node_publishes_its_own_addresses(attempt: Attempt, entries: str) -> None:
    assert attempt(publishing(entries)) == ""


_CONDITION = {"type": "X", "status": "True", "reason": "X", "lastTransitionTime": "2026-01-01T00:00:00Z"}
_OWNER = {"apiVersion": "v1", "kind": "Pod", "name": "x", "uid": "x"}


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        (publishing(f"{PUBLISHED} b=10.0.0.9"), "only its own"),
        (publishing(f"{PUBLISHED} ab=10.0.0.9"), "only its own"),
        (publishing(f"{PUBLISHED} {' '.join(f'a=10.1.0.{each}' for each in range(64))}"), "at most 64"),
        *(
            (publishing(f"{PUBLISHED} a={each}"), "pod or Service")
            for each in ("10.96.0.1", "10.244.3.4", "fd01::4", "127.0.0.2", "169.254.1.1")
        ),
        (publishing("a=10.0.0.1"), "may not withdraw"),
        (publishing(PUBLISHED, "10.0.0.9"), "only published"),
        ({"status": {"loadBalancer": {"ingress": []}}}, "all published"),
        (publishing(PUBLISHED, hostname="example.com"), "nothing else"),
        (publishing(PUBLISHED, ipMode="Proxy"), "nothing else"),
        ({"metadata": {"labels": {"service.kubernetes.io/service-proxy-name": "x"}}}, "nothing but"),
        ({"metadata": {"annotations": {"example.com/x": "x"}}}, "nothing but"),
        ({"metadata": {"finalizers": ["example.com/x"]}}, "nothing but"),
        ({"metadata": {"ownerReferences": [_OWNER]}}, "nothing but"),
        ({"status": {"conditions": [{**_CONDITION, "message": ""}]}}, "nothing but"),
    ],
)
def test_everything_else_is_refused(attempt: Attempt, change: dict[str, Any], refusal: str) -> None:
    assert refusal in attempt(change)
