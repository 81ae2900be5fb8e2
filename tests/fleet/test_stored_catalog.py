"""Which differences between two catalogs change the Secret kubeboot-fleet."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.artifacts.api import Binary, Catalog
from kubeboot.config.spec import NodeOptions
from kubeboot.fleet.discovery import record
from kubeboot.kube.clients.api import Object


def secret(stored: Object | None, sha256: str, size: int) -> Object:
    catalog = Catalog("v1.37.3", "amd64", (Binary("runc", "v1.5.4", sha256, size, "/usr/bin/runc"),), ())
    return record.secret(mock.Mock(get=lambda *_: stored), (), {}, {"amd64": catalog}, NodeOptions())


@pytest.mark.parametrize(("before", "after"), [(0, 9), (9, 0), (9, 9)])
def test_a_checksum_is_a_change_and_a_size_is_not(before: int, after: int) -> None:
    stored = secret(None, "a" * 64, before)
    assert secret(stored, "a" * 64, after) == stored
    assert secret(stored, "b" * 64, after) != stored
