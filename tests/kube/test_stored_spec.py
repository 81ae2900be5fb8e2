"""Settings that come from a cluster or a backup cannot select mirrors, hooks or the reader's own files."""

from __future__ import annotations

import pytest

from kubeboot.base import yaml_text
from kubeboot.config.spec import Artifacts, ClusterSpec, Hooks
from kubeboot.kube.objects import cluster, configmaps

PATHS = ("bundle", "bundleKeyFile", "directory", "caFile", "credentialsFile", "lockFile", "cacheDir")
PLANTED = {
    "artifacts": {
        **dict.fromkeys(PATHS, "/planted"),
        "mirrors": {"https://dl.k8s.io": ["https://planted.example"]},
        "locked": True,
        "delivery": "bundle",
    },
    "hooks": dict.fromkeys(Hooks.model_fields, "/planted.yml"),
    "complete": True,
    "ssh": {"options": {"ProxyCommand": "planted"}},
    "hosts": [{"name": "planted", "role": "control-plane"}],
    "node": {"name": "planted"},
    "addons": {"planted": {}},
    "pools": {"all": {"packages": ["planted"]}},
    "addonTemplates": {"inline": {"planted": {"description": {}, "objects": ""}}},
    "clusterID": "00000000-0000-0000-0000-000000000000",
}


@pytest.mark.parametrize("field", PLANTED)
def test_a_field_that_is_never_stored_is_dropped(field: str) -> None:
    assert cluster.parse_spec(yaml_text.dump({field: PLANTED[field]}), "a test").model_dump() == (
        cluster.parse_spec("{}", "a test").model_dump()
    )


def test_all_fields_that_are_never_stored_are_planted() -> None:
    fields = ClusterSpec().model_dump(by_alias=True, exclude_none=True).keys()
    stored = configmaps.cluster_document(ClusterSpec(profile="default"), "192.0.2.1:6443")
    assert fields - stored.keys() <= PLANTED.keys()


def test_the_stored_fields_of_artifacts_are_kept() -> None:
    artifacts = Artifacts(image_repository="registry.example", delivery="auto")
    text = yaml_text.dump(configmaps.cluster_document(ClusterSpec(artifacts=artifacts), "192.0.2.1:6443"))
    assert cluster.parse_spec(text, "a test").artifacts.model_dump() == artifacts.model_dump()
