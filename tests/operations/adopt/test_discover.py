"""The errors that explain why a cluster cannot be read for adoption."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.components.cluster.foreign_cluster import ForeignCluster
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine
from kubeboot.pki import sealed
from tests.fakes.host import FakeHost

FILES = dict.fromkeys(sealed.shared_files(external_etcd=False), b"x")


@pytest.mark.parametrize(
    ("missing", "reason", "why"),
    [
        ("ca.key", "KB_CA_KEY_MISSING", r"cp-1 lacks ca\.key in /etc/kubernetes/pki"),
        ("", "KB_NO_CONTROL_PLANE", "none of its API servers responds"),
    ],
)
def test_the_cause_is_named(missing: str, reason: str, why: str) -> None:
    entry = Machine("cp-1", frozenset({"control_plane"}), address="192.0.2.1")
    reached = ConnectedMachine(entry, FakeHost("cp-1"), Facts("cp-1"))  # type: ignore[arg-type]
    files = {name: data for name, data in FILES.items() if name != missing}
    state = ControlPlaneState(reached, files, False, foreign=ForeignCluster(True))
    with pytest.raises(errors.KubebootError, match=why) as told:
        discover._require_readable_foreign([state])
    assert told.value.reason == reason
