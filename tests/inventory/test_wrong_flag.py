"""A file that was passed with the wrong one of --inventory and --config is recognized."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubeboot.base import user_files
from kubeboot.config import file_kinds
from tests.cli.support import run
from tests.every import every

pytestmark = pytest.mark.slow

SAMPLES = Path(__file__).parents[2] / "inventories"


@every("name", ["single.ini", "edge", "edge/hosts.ini", "ha-3", "ha-3/hosts.yaml", "lab"])
def test_an_inventory_as_the_configuration(name: str) -> None:
    ran = run("plan", "--config", str(SAMPLES / name))
    assert ran.code == 4 and "is an Ansible inventory" in ran.err and "--inventory" in ran.err


@every("name", ["own-balancers", "own-balancers/cluster.yaml"])
def test_a_configuration_as_the_inventory(name: str) -> None:
    ran = run("plan", "-i", str(SAMPLES / name))
    assert ran.code == 4 and f"--config {SAMPLES / name}" in ran.err


@every("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_kinds_are_told_apart_in_files_from_windows(encoding: str) -> None:
    for text, expected in (
        ("[kube_node]\nn1\n", (True, False)),
        ("all:\n vars:\n  kubeboot_cluster:\n   apiVersion: kubeboot.io/v1alpha1\n", (True, False)),
        ("apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nall: 1\n", (False, True)),
        ("hosts:\n- name: a\n", (False, False)),
    ):
        data = user_files.decode(text.replace("\n", "\r\n").encode(encoding))
        assert (file_kinds.is_inventory(data), file_kinds.is_configuration(data)) == expected, text
