"""Cilium's real chart, rendered by the real Helm: APIs, certificates, unknown values and digests."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.artifacts import tools
from kubeboot.cluster.charts import unknown_values
from kubeboot.cluster.cilium import rendering
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, cilium_notes, cilium_values, existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Notice
from tests.e2e.support import charts, cilium
from tests.fakes.api import FakeApi
from tests.fakes.charts import a_definition

pytestmark = [pytest.mark.cluster, pytest.mark.long]

CLASS, MONITOR = "gateway.networking.k8s.io/v1/GatewayClass", "monitoring.coreos.com/v1/ServiceMonitor"
HUBBLE = {"hubble.enabled": True, "hubble.relay.enabled": True}
MESH = {"clustermesh.useAPIServer": True, "cluster.name": "one", "cluster.id": 1}
MONITORED = {"prometheus.enabled": True, "prometheus.serviceMonitor.enabled": True}


@pytest.fixture(scope="module")
def chart(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("chart")
    with charts.helm_in(directory):
        yield cilium.chart(directory)


@dataclasses.dataclass
class Site:
    """A cluster that keeps its last rendering."""

    chart: Path
    api: FakeApi = dataclasses.field(default_factory=FakeApi)
    spec: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    renderings: int = 0
    warnings: list[str] = dataclasses.field(default_factory=list)

    def open_chart(self, *_: object, **__: object) -> contextlib.AbstractContextManager[Path]:
        self.renderings += 1
        return contextlib.nullcontext(self.chart)

    def up(self, values: dict[str, Any]) -> dict[str, Any]:
        """Return the objects by KIND/NAME."""
        network = {"podNetwork": "cilium", "kubeProxy": False}
        given = {"networking": network, "addons": {"cilium": {"values": cilium_values.nested(values)}}}
        spec = existing_cluster.from_data(given).model_copy(
            update={"addon_templates": self.spec.addon_templates}
        )
        events: list[Any] = []
        self.spec = rendering.with_rendering(spec, events.append, dry_run=True, api=self.api)
        self.warnings = [
            each.message for each in events if isinstance(each, Notice) and each.level == "warning"
        ]
        found = objects.load(addons.find(self.spec, "cilium"), self.spec, {})
        return {f"{obj['kind']}/{obj['metadata']['name']}": obj for obj in found}

    def serve(self, name: str) -> None:
        """The fake's discovery lists the kinds of its objects."""
        version, _, kind = name.rpartition("/")
        self.api.apply(a_definition(kind, version.partition("/")[0]))
        self.api.apply({"apiVersion": version, "kind": kind, "metadata": {"name": "other"}})


@pytest.fixture
def site(chart: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    found = Site(chart)
    monkeypatch.setattr(tools, "open_chart", found.open_chart)
    return found


@pytest.mark.parametrize(
    ("values", "api", "name"),
    [
        ({"gatewayAPI.enabled": True}, CLASS, "GatewayClass/cilium"),
        (
            {"gatewayAPI.enabled": True, "gatewayAPI.gatewayClass.create": "true"},
            CLASS,
            "GatewayClass/cilium",
        ),
        (MONITORED, MONITOR, "ServiceMonitor/cilium-agent"),
        (
            HUBBLE | {"hubble.metrics.enabled": ["dns"], "hubble.metrics.serviceMonitor.enabled": True},
            MONITOR,
            "ServiceMonitor/hubble",
        ),
    ],
)
def test_an_object_follows_its_api(site: Site, values: dict[str, Any], api: str, name: str) -> None:
    before = site.up(values)
    assert name not in before and [api in each for each in site.warnings] == [True]
    site.serve(MONITOR if api == CLASS else CLASS)
    assert (site.up(values), site.renderings) == (before, 1)
    site.serve(api)
    after = site.up(values)
    assert name in after and site.warnings == []
    assert {key: after[key] for key in before} == before, "nothing restarts, and no certificate changes"
    assert (site.up(values), site.renderings) == (after, 2)


def test_the_default_values_ask_for_no_api(site: Site) -> None:
    site.up({})
    assert cilium_notes.read(site.spec) == cilium_notes.Notes(apis={})


def test_certificates_stay_and_new_ones_have_the_same_ca(site: Site, tmp_path: Path) -> None:
    first = site.up(HUBBLE)
    second = site.up(HUBBLE | MESH)
    for name in ("cilium-ca", "hubble-relay-client-certs"):
        assert second[f"Secret/{name}"] == first[f"Secret/{name}"]
    authority = first["Secret/cilium-ca"]["data"]
    assert authority["ca.key"] not in repr(addons.find(site.spec, "cilium").description)
    (tmp_path / "ca.crt").write_bytes(base64.b64decode(authority["ca.crt"]))
    leaves = [obj["data"] for obj in second.values() if obj.get("type") == "kubernetes.io/tls"]
    assert len(leaves) >= 5 and second["Secret/hubble-server-certs"] != first["Secret/hubble-server-certs"]
    for data in leaves:
        assert data["ca.crt"] == authority["ca.crt"]
        command = ("openssl", "verify", "-CAfile", tmp_path / "ca.crt", "-purpose", "sslserver")
        subprocess.run(command, input=base64.b64decode(data["tls.crt"]), check=True)
    assert site.up(HUBBLE | {"hubble.tls.auto.method": "cronJob"})["Secret/cilium-ca"]["data"] == authority


def test_a_given_ca_is_used(site: Site) -> None:
    own = site.up(HUBBLE)["Secret/cilium-ca"]["data"]
    site.spec = ClusterSpec()
    site.up(HUBBLE)
    given = HUBBLE | {"tls.ca.cert": own["ca.crt"], "tls.ca.key": own["ca.key"]}
    found = site.up(given)
    assert (found["Secret/cilium-ca"]["data"], found["Secret/hubble-server-certs"]["data"]["ca.crt"]) == (
        own,
        own["ca.crt"],
    )
    assert (
        site.up(given | {"debug.enabled": True})["Secret/hubble-server-certs"]
        == found["Secret/hubble-server-certs"]
    )


def test_no_real_key_is_reported_and_misspelt_ones_are(chart: Path) -> None:
    defaults = yaml.load((chart / "values.yaml").read_text(), yaml.CSafeLoader)
    texts = " ".join(file.read_text() for file in (chart / "templates").rglob("*.*"))
    real = (
        *re.findall(r"\.Values\.([\w.]+\w)", texts.replace(".Values.AsMap", "")),
        *(f"{at}.{key}".strip(".") for at, key in re.findall(r'hasKey \.Values([\w.]*) "(\w+)"', texts)),
        *("socketLB.hostNamespaceOnly", "extraConfig.any", "hubble.relay.nodeSelector.disk", "podLabels.any"),
        *("operator.resources.limits.cpu", "operator.affinity.nodeAffinity", "podSecurityContext.runAsUser"),
    )
    given: dict[str, Any] = {}
    for path in sorted(real, key=len, reverse=True):
        *parents, name = path.split(".")
        place = given
        for parent in parents:
            place = place.setdefault(parent, {})
        place.setdefault(name, 1)
    for values in (defaults, given, cilium.lab_values()):
        assert unknown_values.describe(str(chart), values) == ()
    wrong = {
        "enableIpv4Masquerade": "enableIPv4Masquerade",
        "gatewayAPI.enable": "enabled",
        "socketLB.hostNamspaceOnly": "hostNamespaceOnly",
        "image.tags": "tag",
        "operator.podDisruptionBudget.maxUnavailabel": "maxUnavailable",
    }
    found = unknown_values.describe(str(chart), cilium_values.nested(dict.fromkeys(wrong, 1)))
    assert dict(text.split("`")[1::2] for text in found) == wrong


def test_the_digests_are_those_that_helm_would_use(site: Site, tmp_path: Path) -> None:
    """A release fills the digests that are empty in the source."""
    site.chart = shutil.copytree(site.chart, tmp_path / "published")
    file, numbers = site.chart / "values.yaml", iter(range(100))
    text = re.sub('igest: ""', lambda _: f'igest: "sha256:{next(numbers):064}"', file.read_text())
    file.write_text(text.replace("useDigest: false", "useDigest: true"))
    values = HUBBLE | {"hubble.ui.enabled": True, "envoy.enabled": True}
    flags = (f"--set={path}=true" for path in values)
    manifest = subprocess.check_output(("helm", "template", "cilium", site.chart, *flags), text=True)
    wanted = dict(re.findall(r'image: "?(\S+)@(sha256:\w+)', manifest))
    site.up(values)
    assert len(wanted) == 6 and cilium_notes.read(site.spec).digests == wanted
    assert set(addons.images(site.spec).values()) == set(wanted)
    site.up(values | {"image.tag": "v1.20.5-own"})
    assert set(wanted) - set(cilium_notes.read(site.spec).digests) == {"quay.io/cilium/cilium:v1.20.5"}
