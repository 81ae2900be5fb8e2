"""A new rendering of Cilium's chart keeps its CA, and each certificate that is still right."""

from __future__ import annotations

import base64
import datetime
import json
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from kubeboot.cluster.cilium.certificates import Keeper
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from tests.fakes.datacentre import cilium, cilium_chart, clusters

Secrets = dict[str, dict[str, str]]
CA, SERVER = "cilium-ca", "hubble-server-certs"


def rendered(earlier: Secrets, days: int = 0, **values: Any) -> tuple[Secrets, Keeper]:
    def read(key: ObjectKey) -> list[Any]:
        return [{"data": earlier[key.name], "metadata": {}}] if key.name in earlier else []

    now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
    keeper = Keeper(read, (), "cert" in values.get("tls", {}).get("ca", {}), now)
    found = keeper.keep(list(cilium_chart.objects("1.20.5", values)))
    secrets = {obj["metadata"]["name"]: obj["data"] for obj in found if obj["kind"] == "Secret"}
    assert secrets[SERVER]["ca.crt"] == secrets[CA]["ca.crt"]
    parse(secrets[SERVER]["tls.crt"]).verify_directly_issued_by(parse(secrets[CA]["ca.crt"]))
    return secrets, keeper


def parse(text: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(base64.b64decode(text))


@pytest.mark.parametrize(
    ("days", "values", "is_replaced"),
    [
        (0, {"debug": {"enabled": True}}, False),
        (0, {"tls": {"ca": {"certValidityDuration": 3650}}}, False),
        (330, {}, False),
        (340, {}, True),
        (400, {}, True),
        (0, {"hubble": {"tls": {"server": {"extraDnsNames": ["hubble.example.org"]}}}}, True),
        (0, {"hubble": {"tls": {"auto": {"certValidityDuration": 90}}}}, True),
    ],
)
def test_a_certificate_is_replaced_only_for_a_reason(days: int, values: Any, is_replaced: bool) -> None:
    first, _ = rendered({})
    second, _ = rendered(first, days, **values)
    assert (second[CA], second[SERVER] != first[SERVER]) == (first[CA], is_replaced)


@pytest.mark.parametrize("days", [31, 100])
def test_an_expiring_ca_gets_new_dates_for_its_key(days: int) -> None:
    first, keeper = rendered({}, tls={"ca": {"certValidityDuration": 60}})
    end = parse(first[CA]["ca.crt"]).not_valid_after_utc
    assert keeper.renewal == end - datetime.timedelta(days=30)
    second, keeper = rendered(first, days)
    renewed = parse(second[CA]["ca.crt"])
    assert keeper.extends_authority and renewed.not_valid_after_utc > end + datetime.timedelta(days=1000)
    assert renewed.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert (second[CA]["ca.key"], second[SERVER]["tls.crt"]) == (
        first[CA]["ca.key"],
        first[SERVER]["tls.crt"],
    )


def test_the_users_ca_wins_and_stays_after_its_value_is_removed() -> None:
    own, first = rendered({})[0][CA], rendered({})[0]
    second, _ = rendered(first, tls={"ca": {"cert": own["ca.crt"], "key": own["ca.key"]}})
    assert second[CA] == own
    assert rendered(second)[0] == second


@pytest.mark.parametrize("damage", [{}, {"ca.crt": "x"}, {"ca.key": ""}, {"ca.key": "another"}])
def test_a_damaged_ca_is_replaced(damage: dict[str, str]) -> None:
    first, other = rendered({})[0], rendered({})[0][CA]["ca.key"]
    broken = {name: other if text == "another" else text for name, text in (first[CA] | damage).items()}
    assert rendered(first | {CA: broken if damage else {}})[0][CA]["ca.crt"] != first[CA]["ca.crt"]


@pytest.mark.parametrize("is_own", [True, False])
def test_a_job_that_issues_the_certificates_finds_the_ca(is_own: bool) -> None:
    data = rendered({})[0][CA]
    secret = {"data": data, "metadata": {"labels": {LABEL: "cilium"} if is_own else {}}}
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "certgen"}}
    keeper = Keeper(lambda _: [secret], (), False, datetime.datetime.now(datetime.UTC))
    found = keeper.keep([job | {"spec": {"args": ["--ca-secret-name=cilium-ca"]}}])
    assert [obj["data"] for obj in found[1:]] == [data] * is_own
    assert keeper.keep([job]) == [job]


@pytest.mark.sim
@pytest.mark.slow
def test_the_ca_survives_every_rendering_and_its_key_stays_in_secrets() -> None:
    def secrets() -> Secrets:
        return {name: cluster.store.get("secrets", f"kube-system/{name}")["data"] for name in (CA, SERVER)}

    def addon(**options: object) -> dict[str, Any]:
        return {"addons": {"cilium": options}}

    cluster, hubble = clusters.created(clusters.SMALL, **cilium.SETTINGS), {"hubble": {"enabled": True}}
    texts = [cluster.run("up -v", addon(values=hubble)).require_success().text]
    first = secrets()
    del cluster.store.tables["secrets"][f"kube-system/{CA}"]
    for line, options in (
        ("plan -v", {"values": {"debug": {"enabled": True}}}),
        ("up -v", {"values": {"debug": {"enabled": True}}}),
        ("up -v", {"version": "1.21.0"}),
        ("addon show cilium --print-values", {}),
    ):
        texts.append(cluster.run(line, addon(**options)).text)
    assert secrets() == first
    del cluster.store.tables["configmaps"]["kube-system/kubeboot-addon-cilium"]
    cluster.run("up", addon(managed=True, values=hubble)).require_success()
    assert secrets() == first and len(cluster.centre.renderings) >= 5
    texts.append(json.dumps(cluster.store.list("configmaps")))
    texts += (
        file.read_text(errors="replace")
        for file in Path(cluster.centre.directory).rglob("*")
        if file.is_file()
    )
    key = first[CA]["ca.key"]
    for form in (key[60:100], base64.b64decode(key).decode().splitlines()[1]):
        assert not any(form in text for text in texts)
