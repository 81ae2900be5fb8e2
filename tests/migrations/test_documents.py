"""The documents of earlier versions are converted when they are read."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import yaml_text
from kubeboot.config import loader, new_cluster
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.migrations import documents

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
_LEAVES = st.dictionaries(st.sampled_from(("encryptSecrets", "kubeProxy", "mtu")), st.booleans())


def test_a_cluster_does_not_get_the_settings_of_new_clusters_that_it_has_not_stored() -> None:
    spec = cluster.parse_spec(f"{HEAD}networking: {{podNetwork: cilium}}\n", "the ConfigMap")
    assert (spec.profile, spec.networking.kube_proxy) == ("kubeadm", True)
    assert not (spec.save_memory or spec.tune_resources or spec.compatibility)
    assert not (spec.api_server.encrypt_secrets or spec.networking.restrict_metrics)


@given(
    st.fixed_dictionaries({}, optional={"profile": st.text(), "apiServer": _LEAVES, "networking": _LEAVES})
)
def test_a_conversion_keeps_every_stored_value(stored: dict[str, Any]) -> None:
    converted = documents.stored_settings(stored)
    assert documents.stored_settings(converted) == converted
    for name, value in stored.items():
        assert (
            value.items() <= converted[name].items() if isinstance(value, dict) else value == converted[name]
        )


@pytest.mark.parametrize("spec", [ClusterSpec(), new_cluster.with_defaults(ClusterSpec())])
def test_what_is_stored_today_needs_no_conversion(spec: ClusterSpec) -> None:
    document = configmaps.cluster_document(spec, "10.0.0.1:8443")
    assert documents.stored_settings(document) == document
    read = cluster.parse_spec(yaml_text.dump(document), "the ConfigMap")
    assert configmaps.cluster_document(read, "10.0.0.1:8443") == document


def load(text: str) -> loader.LoadedConfig:
    return loader.load(loader.Sources(texts=(("cluster.yaml", f"{HEAD}{text}"),)))


@pytest.mark.parametrize(("state", "may_create"), [("creating", True), ("removed", True), ("null", False)])
def test_a_file_with_a_cluster_state_opens(state: str, may_create: bool) -> None:
    loaded = load(f"clusterName: shop\nclusterState: {state}\n")
    assert (loaded.spec, loaded.may_create) == (load("clusterName: shop\n").spec, may_create)


@pytest.mark.parametrize("state", ["lost", "[creating]", "true"])
def test_a_cluster_state_that_no_version_wrote_is_refused(state: str) -> None:
    with pytest.raises(ConfigProblems) as refused:
        load(f"clusterState: {state}\n")
    assert [each.path for each in refused.value.problems] == [("clusterState",)]
