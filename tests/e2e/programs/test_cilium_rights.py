"""With Cilium's real chart, kubeboot refuses exactly the values that give workers an unlisted right.

The expected rights come from Helm's manifest, the tests' own reading of RBAC, and docs/security.md.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.artifacts import tools
from kubeboot.base import errors
from kubeboot.cluster.charts import helm
from kubeboot.cluster.charts.chart_objects import Release
from kubeboot.cluster.charts.chart_values import ValuesFile
from kubeboot.cluster.charts.other_addons import OtherAddons
from kubeboot.cluster.cilium import rendering
from kubeboot.components.network import cilium_rights
from kubeboot.config import cilium_values, derived, existing_cluster
from kubeboot.config.spec import ClusterSpec
from tests.components.optional_addons import rights
from tests.components.optional_addons.test_worker_rights import READABLE
from tests.e2e.support import charts, cilium

pytestmark = [pytest.mark.cluster, pytest.mark.long]

CILIUM_READS = """
    componentstatuses leases.coordination.k8s.io customresourcedefinitions.apiextensions.k8s.io
    clusternetworkpolicies.policy.networking.k8s.io serviceimports.multicluster.x-k8s.io
"""
CILIUM_WRITES = re.compile(
    r"events|cilium(nodes|endpoints|identities)(/status)?\.cilium\.io|cilium(bgp|l2)\w+/status\.cilium\.io"
)
MOUNTS = re.compile(
    r"secrets:(hubble-.*-certs|cilium-(clustermesh|ipsec-keys|root-ca\.crt)"
    r"|clustermesh-apiserver-(local|remote)-cert)"
)
LEASES, NODE_STATUS = "write leases.coordination.k8s.io", "write nodes/status"
SYSTEM_SECRETS, CA = "read secrets in kube-system", "read secrets named cilium-ca in kube-system"
HUBBLE = {"hubble.enabled": True, "hubble.relay.enabled": True, "hubble.ui.enabled": True}
MESH = {"clustermesh.useAPIServer": True, "cluster.name": "one", "cluster.id": 1}
SPIRE = {"authentication.enabled": True, "authentication.mutual.spire.enabled": True}
CERTGEN = {"hubble.enabled": True, "hubble.tls.auto.method": "cronJob"}
MCS = {"clustermesh.mcsapi.enabled": True, "clustermesh.mcsapi.corednsAutoConfigure.enabled": True}
FEATURES = {
    **HUBBLE,
    **MESH,
    **MCS,
    **CERTGEN,
    **{f"{name}.enabled": True for name in ("bgpControlPlane", "gatewayAPI", "ingressController", "envoy")},
    **{f"{name}.enabled": True for name in ("nodeinit", "encryption")},
}
"""Many values matter only while their feature is on. These features give no dangerous right."""
CASES: dict[str, tuple[dict[str, Any], set[str]]] = {
    "usual features": (FEATURES | {"encryption.type": "wireguard"}, set()),
    "own Secrets": (
        {**HUBBLE, "imagePullSecrets": [{"name": "registry"}], "hubble.tls.server.existingSecret": "ours"},
        set(),
    ),
    "IPsec": ({"encryption": {"enabled": True, "type": "ipsec", "ipsec": {"secretName": "keys"}}}, set()),
    "ztunnel": (
        {"encryption": {"enabled": True, "type": "ztunnel"}},
        {"read secrets named cilium-ztunnel-secrets in kube-system"},
    ),
    "L2": ({"l2announcements.enabled": True}, {LEASES}),
    "annotations": ({"annotateK8sNode": True}, {NODE_STATUS}),
    "SPIRE": (SPIRE, {"read nodes/proxy"}),
    "all Secrets": ({"tls.readSecretsOnlyFromSecretsNamespace": False}, {"read secrets"}),
    **{
        f"{name} in kube-system": (
            {"bgpControlPlane.enabled": True, f"{name}.secretsNamespace.name": "kube-system", **more},
            {SYSTEM_SECRETS},
        )
        for name, more in (("bgpControlPlane", {}), ("tls", {}), ("gatewayAPI", {"gatewayAPI.enabled": True}))
    },
    "CA as bundle": ({"tls.caBundle": {"enabled": True, "useSecret": True, "name": "cilium-ca"}}, {CA}),
    "CA as certificate": ({**HUBBLE, "hubble.tls.server.existingSecret": "cilium-ca"}, {CA}),
    "CA as volume": ({"extraVolumes": [{"name": "ca", "secret": {"secretName": "cilium-ca"}}]}, {CA}),
    "certgen on workers": (
        {**CERTGEN, "certgen.nodeSelector": {"pool": "infra"}},
        {CA, "write secrets in kube-system"},
    ),
    "a controller's account": (
        {**HUBBLE, "serviceAccounts.relay.name": "replicaset-controller"},
        {"use serviceaccounts named replicaset-controller in kube-system"},
    ),
    "CoreDNS's account": (
        {"serviceAccounts.operator.name": "coredns"},
        {"share serviceaccounts named coredns in kube-system"},
    ),
}


@pytest.fixture(scope="module")
def chart(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("chart")
    with charts.helm_in(directory):
        yield cilium.chart(directory)


def cluster(values: dict[str, Any], **options: object) -> ClusterSpec:
    return existing_cluster.from_data(
        {
            "networking": {"podNetwork": "cilium", "kubeProxy": False},
            "addons": {"cilium": {"values": cilium_values.nested(values), **options}},
        }
    )


def is_listed(right: rights.Right) -> bool:
    if right.verb == "mount":
        return MOUNTS.fullmatch(right.resource) is not None
    if right.verb not in rights.READ:
        return CILIUM_WRITES.fullmatch(right.resource) is not None
    return (
        right.resource in (*READABLE.split(), *CILIUM_READS.split())
        or right.resource.endswith(".cilium.io")
        or (right.resource, right.namespace) in (("secrets", "cilium-secrets"), ("configmaps", "kube-system"))
    )


def expected(found: list[Any]) -> set[str]:
    """Return the names of the unlisted rights. An account or role that the chart lacks is one of them."""
    names, accounts = set(), {obj["metadata"]["name"] for obj in found if obj["kind"] == "ServiceAccount"}
    for each in rights.of_workers(found):
        if not is_listed(each):
            verb = "read" if each.verb in (*rights.READ, "mount") else "write"
            place = f" in {each.namespace}" if each.namespace else ""
            name = f"{verb} {each.resource.replace(':', ' named ')}{place}"
            names.add("use clusterroles" if each.verb == "*" else name)
    if (
        {pod.get("serviceAccountName", "default") for _, pod in rights.worker_pods(found)}
        - accounts
        - {"default"}
    ):
        names.add("use serviceaccounts")
    return names


@dataclasses.dataclass(frozen=True)
class Comparison:
    """Parses each document once, because most are the same for all values."""

    chart: Path
    release: Release

    @staticmethod
    @functools.cache
    def _load(document: bytes) -> Any:
        return yaml.load(document, yaml.CSafeLoader)

    def rights(self, given: dict[str, Any]) -> tuple[set[str], set[str]]:
        """Return the rights that kubeboot finds, and the expected ones."""
        values = cilium_values.effective(cluster(given))
        file = ValuesFile("values", json.dumps(values).encode())
        chart = helm.Chart(str(self.chart), (file,), api_versions=("monitoring.coreos.com/v1",))
        manifest = chart.render("cilium", "kube-system", {}, ())
        names = {str(each.right) for each in cilium_rights.dangerous(self.release.read(manifest)[0], values)}
        documents = list(filter(None, map(self._load, manifest.split(b"\n---\n"))))
        return {re.sub(r"^(use \w+).*", r"\1", name) for name in names}, expected(documents)


@pytest.fixture(scope="module")
def comparison(chart: Path) -> Comparison:
    return Comparison(chart, Release("cilium", "kube-system", OtherAddons(chart.parent / "none" / "cilium")))


def booleans(schema: Any, default: Any, path: str = "") -> Iterator[tuple[str, bool | None]]:
    """Yield each boolean's path and default. Only the schema shows those whose default is null."""
    if isinstance(default, bool) or "boolean" in schema.get("type", ()):
        yield path, default if isinstance(default, bool) else None
    inner, fields = default if isinstance(default, dict) else {}, schema.get("properties", {})
    for name in sorted({*inner, *fields}):
        yield from booleans(fields.get(name, {}), inner.get(name), f"{path}.{name}" if path else name)


def flips(chart: Path) -> Iterator[dict[str, Any]]:
    """Yield each boolean with its other value: alone, and with the features that its section belongs to."""
    schema = json.loads((chart / "values.schema.json").read_text())
    ours = cilium_values.effective(cluster({}))
    defaults = derived.deep_merge(yaml.load((chart / "values.yaml").read_text(), yaml.CSafeLoader), ours)
    sections = {path.partition(".")[0] for path in (*FEATURES, *SPIRE)} | {
        "certgen",
        "rbac",
        "serviceAccounts",
        "tls",
    }
    for path, default in booleans(schema, defaults):
        for value in (True, False) if default is None else (not default,):
            if path.partition(".")[0] not in sections or path in FEATURES:
                yield {"dnsProxy.proxyPort": 10094, path: value}  # The standalone DNS proxy needs a port.
            else:
                yield {**FEATURES, **(SPIRE if "spire" in path else {}), path: value}


@pytest.mark.parametrize("part", range(20))
def test_each_boolean_value(comparison: Comparison, part: int) -> None:
    cases, wrong, rejected = list(flips(comparison.chart))[part::20], {}, []
    for given in cases:
        try:
            found, wanted = comparison.rights(given)
        except helm.HelmFailed as error:
            rejected.append(f"{list(given)[-1]}: {error.message}")
            continue
        if found != wanted:
            wrong[list(given)[-1]] = found, wanted
    assert wrong == {}
    assert len(cases) >= 15 and len(rejected) <= len(cases) / 4, rejected


@pytest.mark.parametrize("case", CASES)
def test_the_refusal_has_the_line_that_accepts_the_rights(
    chart: Path, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    monkeypatch.setattr(tools, "open_chart", lambda *_, **__: contextlib.nullcontext(chart))
    values, names = CASES[case]
    spec = rendering.with_unchecked_rendering(cluster(values), lambda _: None, dry_run=True)
    if names:
        with pytest.raises(errors.ConfigInvalid) as refusal:
            rendering.with_rendering(spec, lambda _: None, dry_run=True)
        line = yaml.safe_load(re.findall("`(acceptedRights: .*)`", refusal.value.hint or "")[0])
        assert set(line["acceptedRights"]) == names
        spec = spec.model_copy(update={"addons": cluster(values, **line).addons})
    rendering.with_rendering(spec, lambda _: None, dry_run=True)


def test_the_namespace_of_bgps_secrets_is_created(chart: Path) -> None:
    given = {"bgpControlPlane.enabled": True, "tls.secretsNamespace.create": False}
    file = ValuesFile("values", json.dumps(cilium_values.effective(cluster(given))).encode())
    manifest = helm.Chart(str(chart), (file,)).render("cilium", "kube-system", {}, ())
    found = {
        (obj["kind"], obj["metadata"]["name"]): obj
        for obj in yaml.load_all(manifest, yaml.CSafeLoader)
        if obj
    }
    assert ("Namespace", found["ConfigMap", "cilium-config"]["data"]["bgp-secrets-namespace"]) in found
