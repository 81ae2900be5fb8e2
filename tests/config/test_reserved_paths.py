"""No pool may declare a path that kubeboot has written on any simulated machine."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.config import reserved_paths
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from tests.fakes.datacentre.clusters import DEDICATED, SMALL, created

pytestmark = [pytest.mark.sim, pytest.mark.slow]
FEATURES: dict[str, Any] = {
    "pools": {"all": {"sysctls": {"vm.max_map_count": 262144}, "kubelet": {"maxPods": 60}}},
    "kubelet": {"shutdownGracePeriod": "30s"},
    "oidc": [{"issuerURL": "https://login.example.org", "audiences": ["kubernetes"]}],
}


@pytest.mark.parametrize(("machines", "settings"), [(DEDICATED, {}), (SMALL, FEATURES)])
def test_every_written_path_is_reserved(machines: str, settings: dict[str, Any]) -> None:
    cluster = created(machines, **settings)
    paths = set[str]()
    for name in cluster.names:
        paths |= {path for path in journal.read_written(cluster[name]) if path.startswith("/")}
        paths |= {getattr(undo, "path", "/") for _, undo in journal.read_intact_undos(cluster[name])}
    lasting = {path for path in paths if path != "/" and not path.startswith("/run")}
    assert len(lasting) > 40
    assert sorted(path for path in lasting if not reserved_paths.find(ClusterSpec(), path)) == []
