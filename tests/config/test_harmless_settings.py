"""Only the settings that are known to have no secret are shown."""

from __future__ import annotations

import pytest

from kubeboot.config import harmless_settings, new_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import configmaps
from tests.fakes import schema_paths

PRIVATE = (
    "extraArgs.value", "kubeletExtraArgs.value", "extraEnvs.value", "snapshots.command", "dns.corefile",
    "dns.extraCorefile", "oidc.requiredClaims.*", "patches.inline.patch", "ssh.options.*",
    "files.content", "healthCheck",
)  # fmt: skip
"""A new setting is hidden. Add it here, or else to `harmless_settings` if it cannot have a secret."""


def test_every_setting_of_the_schema_is_classified() -> None:
    for name in schema_paths.leaves():
        shown = harmless_settings.only_public(schema_paths.document(name, "canary"))
        assert ("canary" not in str(shown)) == name.endswith(PRIVATE), name


def test_every_listed_setting_exists() -> None:
    known = {*schema_paths.leaves(), "apiVersion", "kind", "clusterState"}
    assert {".".join(path) for path in harmless_settings.PUBLIC} <= known


def test_the_defaults_are_public() -> None:
    document = configmaps.cluster_document(new_cluster.with_defaults(ClusterSpec()), "192.0.2.1:8443")
    assert harmless_settings.only_public(document) == document


@pytest.mark.parametrize(
    ("name", "value", "is_shown"),
    [
        *(("a", each, True) for each in ("3", "1h30m", "2Gi", "/etc/a.yaml", "A=true,B=false", "fd00::/64")),
        ("a", "https://192.0.2.1:2379,https://[fd00::1]:2379", True),
        ("authorization-mode", "Node,RBAC", True),
        *(("a", each, False) for each in ("horse", "key=horse", "https://example.org/horse", "3,horse")),
    ],
)
def test_a_flag_is_shown_if_it_is_known_or_its_value_is_plain(name: str, value: str, is_shown: bool) -> None:
    document = {"etcd": {"extraArgs": [{"name": name, "value": value}]}}
    assert (harmless_settings.only_public(document) == document) == is_shown
