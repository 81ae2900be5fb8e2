"""The field `oidc` is checked as an API server would check it, and becomes structured authentication."""

from __future__ import annotations

import textwrap
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.config import derived, security, versions
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import API_VERSION, ClusterSpec
from kubeboot.kube.objects import cluster, configmaps
from tests.config.support import load
from tests.fakes import tls

URL = "https://login.example.org"
ISSUER = {"issuerURL": URL, "audiences": ["kubernetes"]}
OTHER = {**ISSUER, "issuerURL": f"{URL}/other", "usernamePrefix": "other:", "groupsPrefix": "other:"}
CA = tls.authority().certificate.decode()


def spec(**fields: Any) -> ClusterSpec:
    return load(
        yaml_text.dump({"apiVersion": API_VERSION, "kind": "Cluster", "oidc": [ISSUER], **fields})
    ).spec


def issuer(**fields: Any) -> dict[str, Any]:
    return {"oidc": [{**ISSUER, **fields}]}


def flag(name: str, value: str) -> dict[str, Any]:
    return {"apiServer": {"extraArgs": [{"name": name, "value": value}]}}


@pytest.mark.parametrize("minor", versions.RELEASES)
def test_issuers_keep_the_limit_on_anonymous_requests(minor: int) -> None:
    common = {"kubernetesVersion": f"1.{minor}", "profile": "default"}
    written = dict(security.authentication_config(spec(**common, oidc=[ISSUER, OTHER])))
    assert [each["claimMappings"]["groups"]["prefix"] for each in written.pop("jwt")] == ["oidc:", "other:"]
    assert written == security.authentication_config(spec(**common, oidc=[])) and "anonymous" in written


@pytest.mark.parametrize(
    "fields", [{"profile": "kubeadm"}, {"profile": "default", **flag("anonymous-auth", "true")}]
)
def test_an_adopted_cluster_gets_issuers_and_keeps_its_anonymous_access(fields: dict[str, Any]) -> None:
    found = spec(**fields)
    assert security.authentication_config(found).keys() == {"apiVersion", "kind", "jwt"}
    assert derived.AUTHENTICATION_CONFIG in (each.value for each in derived.api_server(found).extra_args)


def test_the_field_is_stored() -> None:
    found = spec(**issuer(certificateAuthority=CA, usernamePrefix="", requiredClaims={"hd": "example.org"}))
    text = yaml_text.dump(configmaps.cluster_document(found, "192.0.2.1:8443"))
    assert cluster.parse_spec(text, "the ConfigMap").oidc == found.oidc


PATCH = '[{"op": "add", "path": "/spec/containers/0/command/-", "value": "--oidc-client-id=a"}]'
VOLUME = {"name": "authentication-config", "hostPath": "/etc/own", "mountPath": "/etc/own"}


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (issuer(issuerURL="http://login.example.org"), "must begin with https://"),
        (issuer(issuerURL="https://me:hunter2@login.example.org"), "user name or password"),
        (issuer(issuerURL=f"{URL}?a=b"), "query or fragment"),
        (issuer(issuerURL=f"{URL}/#a"), "query or fragment"),
        (issuer(issuerURL=f"{URL}:https"), "invalid host or port"),
        (issuer(issuerURL="https://"), "invalid host or port"),
        (issuer(issuerURL=f"{URL}/%zz"), "invalid characters"),
        (issuer(issuerURL="https://kubernetes.default.svc.cluster.local"), "ServiceAccount tokens"),
        (flag("service-account-issuer", URL), "ServiceAccount tokens"),
        (issuer(discoveryURL=f"{URL}/"), "must differ from issuerURL"),
        (issuer(discoveryURL="login.internal"), "discoveryURL: must begin with https://"),
        (issuer(audiences=[]), "audiences: must not be empty"),
        (issuer(audiences=[""]), "audiences: must not be empty"),
        (issuer(audiences=["a", "a"]), "an audience twice"),
        (issuer(usernameClaim=""), "usernameClaim: must not be empty"),
        (issuer(requiredClaims={"": "a"}), "without a name"),
        (issuer(usernamePrefix="system:node:"), "is reserved"),
        (issuer(groupsPrefix="kubeadm:"), "is reserved"),
        (issuer(usernamePrefix="-"), "only as a flag"),
        (issuer(certificateAuthority="/etc/ca.crt"), "PEM format"),
        (issuer(certificateAuthority=CA.replace("\n", " ")), "PEM format"),
        (issuer(certificateAuthority=textwrap.indent(CA, " ")), "PEM format"),
        (issuer(certificateAuthority=CA + tls.authority().key.decode()), "private key"),
        ({"oidc": [ISSUER, ISSUER]}, "issuerURL: is listed twice"),
        ({"oidc": [{**each, "discoveryURL": f"{URL}/a"} for each in (ISSUER, OTHER)]}, "is listed twice"),
        ({"oidc": [OTHER, ISSUER]}, "needs usernamePrefix and groupsPrefix"),
        ({"oidc": [ISSUER] * 65}, "accepts 64"),
        (flag("oidc-client-id", "a"), "`oidc-client-id` cannot be used together with `oidc`"),
        (flag("authentication-config", "/etc/kubernetes/pki/own.yaml"), "cannot be used together"),
        ({"patches": {"inline": [{"target": "kube-apiserver", "type": "json", "patch": PATCH}]}}, "together"),
        ({"apiServer": {"extraVolumes": [VOLUME]}}, "authentication-config"),
        (
            {"kubernetesVersion": "1.33", "featureGates": {"StructuredAuthenticationConfiguration": False}},
            "needs the feature gate",
        ),
    ],
)
def test_an_unusable_issuer_is_refused(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigProblems) as caught:
        spec(**fields)
    (problem,) = map(str, caught.value.problems)
    assert message in problem and "hunter2" not in problem
