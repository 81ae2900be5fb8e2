"""`kubeconfig --merge` replaces a context only with the same cluster."""

from __future__ import annotations

import uuid
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import clocks, errors
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.machine import endpoint_check
from kubeboot.components.cluster import identity
from kubeboot.fleet.options import MergeOptions
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.operations.kubeconfig import kubeconfig
from kubeboot.pki import build
from kubeboot.pki.kubeconfig import Kubeconfig, decode, encode
from tests.fakes.host import FakeHost

OLD, NEW = (build.authority("kubernetes", build.new_key(), days=1, at=clocks.utc_now()) for _ in range(2))
ORIGINAL, COPY = (str(uuid.UUID(int=number)) for number in (1, 2))
FIRST, SECOND = "https://192.0.2.11:8443", "https://192.0.2.12:8443"


def merge(
    file: Path, cluster_id: str, server: str = FIRST, authority: bytes = OLD, *, reply: str | None = None
) -> list[str]:
    """Merge a control plane's kubeconfig, and return the warnings. `reply` comes from the former server."""
    host, warnings = FakeHost(), list[str]()
    host.write(ADMIN_CONF, encode(Kubeconfig("shop", server, authority, "admin", b"crt", b"key")))
    host.write(identity.PATH, cluster_id.encode())
    inventory = Inventory("hosts.ini", (Machine("cp-1", frozenset({"control_plane"})),))
    with (
        mock.patch.object(kubeconfig, "ask_for_id", return_value=reply),
        mock.patch.object(endpoint_check, "find_problem", return_value=None),
    ):
        kubeconfig.merge(MergeOptions(str(file), inventory), lambda machine: host, warn=warnings.append)
    merged = decode(file.read_bytes())
    assert (merged.server, merged.authority) == (server, authority)
    return warnings


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "config"


def test_a_context_follows_each_stage_of_a_ca_rotation(file: Path) -> None:
    for authority in (OLD, OLD + NEW, NEW + OLD, NEW):
        assert merge(file, "", authority=authority) == []


def test_after_a_whole_rotation_the_cluster_is_recognized_by_its_id(file: Path) -> None:
    merge(file, ORIGINAL)
    with pytest.raises(errors.ConfigInvalid, match="another cluster called shop"):
        merge(file, COPY, authority=NEW)
    assert merge(file, ORIGINAL, SECOND, NEW) == []


@pytest.mark.parametrize(("recorded", "reply"), [(ORIGINAL, ORIGINAL), ("", ORIGINAL), ("", "")])
def test_a_copy_does_not_take_the_context_of_a_running_cluster(file: Path, recorded: str, reply: str) -> None:
    merge(file, recorded)
    before = file.read_bytes()
    with pytest.raises(errors.ConfigInvalid, match=f"still runs at {FIRST}"):
        merge(file, COPY, SECOND, reply=reply)
    assert file.read_bytes() == before


def test_the_context_of_a_lost_cluster_moves_with_a_warning(file: Path) -> None:
    merge(file, ORIGINAL)
    (warning,) = merge(file, COPY, SECOND)
    assert f"from {FIRST} to {SECOND}" in warning


def test_another_address_of_the_same_cluster_needs_no_warning(file: Path) -> None:
    merge(file, "")
    assert merge(file, ORIGINAL, SECOND, reply=ORIGINAL) == []
