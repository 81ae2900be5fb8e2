"""The binaries of the lab that benchmarks run, and the processor time that they report."""

from __future__ import annotations

from pathlib import Path

import pytest
from lablib import cache, lock

from tests.bench import machines


def test_a_binary_is_selected_by_cluster_version_and_not_by_file_age(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBEBOOT_LAB_CACHE", str(tmp_path))
    for minor in ("", "1.36"):
        entry = cache.entry("kubeadm", lock.load(minor=minor).executables["kubeadm"].key)
        entry.mkdir()
        (entry / "kubeadm").write_text("earlier" if minor else "current")
    assert machines.executable("kubeadm").read_text() == "current"


def test_cpu_time_excludes_idle_time_and_reports_stolen_time(tmp_path: Path) -> None:
    stat = tmp_path / "stat"
    stat.write_text("cpu  1000 100 500 90000 700 20 80 300 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n")
    used = machines.processor_time(stat).since(machines.ProcessorTime(busy=7.0, stolen=1.0))
    assert used == machines.ProcessorTime(busy=10.0, stolen=2.0)
