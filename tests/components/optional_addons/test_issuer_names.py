"""The names of cert-manager's issuer `cluster`. The journey publish_site runs the policy itself."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from kubeboot.components.optional_addons import issuer_names
from kubeboot.engine.step import Undecided
from tests.fakes.api import FakeApi
from tests.fakes.certificates import ADMITTED, ISSUER, LISTED, REFUSED, certificate
from tests.fakes.datacentre import clusters, earlier
from tests.fakes.datacentre.clusters import Cluster, Report, at, kill

POLICY = "kubeboot-cluster-issuer"


def decision(*found: Any) -> Undecided | None:
    [step] = issuer_names.review_steps("cert-manager", {"names": LISTED}, "addons/cert-manager/recorded")
    assert isinstance(step, issuer_names.ReviewUses)
    return step.decision(FakeApi(*found))


def test_exactly_the_certificates_that_the_policy_would_refuse_need_a_decision() -> None:
    assert [spec for spec in ADMITTED if decision(certificate(**spec))] == []
    assert [spec for spec in REFUSED if not decision(certificate(**spec))] == []


@pytest.mark.parametrize(
    ("user", "is_reported"),
    [
        ("system:serviceaccount:cert-manager:controller", False),
        ("alice", False),
        ("system:serviceaccount:mesh:agent", True),
    ],
)
def test_a_program_that_makes_direct_requests_needs_a_decision(user: str, is_reported: bool) -> None:
    request = certificate(username=user) | {"kind": "CertificateRequest"}
    assert bool(decision(request)) == is_reported


def listed(cluster: Cluster) -> Any:
    assert cluster.store.get("validatingadmissionpolicybindings", POLICY)["spec"]["policyName"] == POLICY
    variables = cluster.store.get("validatingadmissionpolicies", POLICY)["spec"]["variables"]
    return json.loads(next(each["expression"] for each in variables if each["name"] == "listed"))


@pytest.mark.sim
@pytest.mark.slow
def test_a_new_issuer_signs_nothing_until_names_are_listed() -> None:
    cluster = clusters.created("cp-1")
    cluster.run("addon enable cert-manager").require_success()
    assert listed(cluster) == []
    cluster.put(certificate(dnsNames=["old.example.org"]))
    changed = cluster.run("addon enable cert-manager --set names=WWW.example.org")
    assert changed.code == 1 and "still renews names that are not listed" in changed.text
    assert listed(cluster) == ["www.example.org"]
    failed = cluster.run("up")
    assert (failed.code, failed.last["reason"]) == (1, "KB_DECISION")
    [fix] = re.findall("`kubeboot (addon enable .*?)`", failed.last["message"])
    cluster.run(fix).require_success()
    assert listed(cluster) == ["old.example.org", "www.example.org"] and not cluster.run("plan").code


@pytest.mark.sim
@pytest.mark.slow
def test_up_derives_the_list_of_version_1_4_and_keeps_its_ca() -> None:
    cluster = earlier.revived(earlier.V1_4)

    def run(line: str, **options: Any) -> Report:
        return cluster.run_on("workstation", f"{line} --config cluster.yaml", **options)

    authority = cluster.store.get("certificates", "cert-manager/cluster")["spec"]
    cluster.put(certificate("web", dnsNames=["web.example.org"], ipAddresses=["192.0.2.7"]))
    cluster.put(certificate("public", dnsNames=["bank.example"], issuerRef={**ISSUER, "name": "acme"}))
    cluster.put(certificate("team", commonName="team", isCA=True))
    run("up", listen=at("addons/cert-manager/recorded", kill))
    failed = run("up")
    assert failed.code == 1 and "kubectl -n default delete certificate team" in failed.last["message"]
    for name in ("team", "web"):
        cluster.store.delete("certificates", f"default/{name}")
    run("up").require_success()
    assert listed(cluster) == ["192.0.2.7", "web.example.org"]
    assert cluster.store.get("certificates", "cert-manager/cluster")["spec"] == authority
