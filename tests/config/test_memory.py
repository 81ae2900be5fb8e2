"""`saveMemory` is a default only for new clusters, and the user's environment variables take precedence."""

from __future__ import annotations

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.config import existing_cluster, new_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ApiServer, ClusterSpec, Variable
from kubeboot.kube.objects import configmaps


def variables(spec: ClusterSpec) -> tuple[tuple[str, str], ...]:
    return control_plane_pods.api_server_pod(
        spec, NodeSettings("cp-1", "192.0.2.11", "control_plane"), ""
    ).variables


def test_only_a_new_cluster_gets_save_memory_by_default() -> None:
    assert variables(new_cluster.with_defaults(ClusterSpec())) == (
        ("GODEBUG", "disablethp=1"),
        ("GOGC", "50"),
    )
    existing = existing_cluster.apply_changes(ClusterSpec(profile="default"), ClusterSpec())
    assert variables(existing) == () and configmaps.cluster_document(existing, "a:1")["saveMemory"] is False


def test_a_user_variable_overrides_the_one_that_kubeboot_sets() -> None:
    own = ApiServer(extra_envs=(Variable(name="GOGC", value="200"),))
    assert variables(ClusterSpec(save_memory=True, api_server=own))[1:] == (("GOGC", "200"),)
