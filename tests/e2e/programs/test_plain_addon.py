"""A directory of manifests is applied to, and deleted from, a real API server."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.config import included_files
from kubeboot.config.spec import AddonTemplates, ClusterSpec
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.operations.addons import addon
from tests.e2e.support import bare
from tests.fakes import manifests
from tests.fakes.commands import quiet

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_objects_come_and_go(tmp_path: Path) -> None:
    keys = {name: ObjectKey.of(obj) for name, obj in manifests.OBJECTS.items()}
    given = ClusterSpec(addonTemplates=AddonTemplates(directory=str(tmp_path)))

    def enable(without: str = "", *, yes: bool = False) -> int:
        manifests.write(tmp_path / "site", without=without)
        spec = included_files.read(given)[0]
        options = addon.AddonOptions("site", spec, api=api, confirm_deletion=lambda names: yes)
        return addon.enable(options, quiet).changed

    def missing() -> set[str]:
        return {name for name, key in keys.items() if api.get(*key) is None}

    with bare.running() as server, contextlib.closing(server.client()) as api:
        settings = yaml_text.dump(ClusterSpec().model_dump(mode="json", by_alias=True))
        api.apply({
            "apiVersion": "v1", "kind": "ConfigMap", "data": {configmaps.KUBEBOOT_KEY: settings},
            "metadata": {"name": configmaps.KUBEBOOT, "namespace": "kube-system"},
        })  # fmt: skip
        assert enable() and not enable() and not missing()
        assert manifests.PASSWORD not in json.dumps(api.list("v1", "ConfigMap"))
        enable("kind namespace map")
        assert missing() == {"map"}
        assert "deletionTimestamp" not in (api.get(*keys["namespace"]) or {})["metadata"]
        enable()
        with pytest.raises(errors.KubebootError, match="team/shop, PersistentVolume disk"):
            enable("ledger kind volume")
        assert not missing()
        # No controller runs that would remove the finalizer.
        api.patch_merge("v1", "PersistentVolume", "disk", {"metadata": {"finalizers": None}})
        enable("ledger kind volume", yes=True)
        assert missing() == {"ledger", "kind", "volume"}
