"""The defragmentation script understands the real etcdctl of each supported etcd version."""

from __future__ import annotations

import functools
import shutil
import subprocess
from pathlib import Path

import pytest
from lablib import build, lock

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.etcd import defragmentation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from tests.e2e.support import bare
from tests.e2e.support.harness import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.parametrize("minor", ["1.33", "1.36", ""], ids=["etcd-3.5", "etcd-3.6", "newest"])
def test_a_database_that_exceeded_its_quota_is_defragmented(tmp_path: Path, minor: str) -> None:
    for program in build.executables(lock.load(minor=minor), "etcd", "etcdctl").values():
        shutil.copy(program, tmp_path)
    port, pair = bare.free_port(), bare.authority("unused")
    for name in ("ca", "healthcheck-client"):
        (tmp_path / f"{name}.crt").write_bytes(pair.certificate)
        (tmp_path / f"{name}.key").write_bytes(pair.key)
    settings = {"dataDir": f"{tmp_path}/data", "defragmentation": {"minFreeMegabytes": 1}}
    node = NodeSettings("cp-1", "192.0.2.11", "control_plane")
    script = defragmentation.script(ClusterSpec.model_validate({"etcd": settings}), node)
    script = script.replace("https://127.0.0.1:2379", f"http://127.0.0.1:{port}")
    script = script.replace(f"{PKI_DIR}/etcd", str(tmp_path))
    etcdctl = (tmp_path / "etcdctl", f"--endpoints=127.0.0.1:{port}")
    run = functools.partial(subprocess.run, capture_output=True, text=True)
    etcd = [f"{tmp_path}/etcd", *bare.etcd_flags(tmp_path / "data", port), f"--quota-backend-bytes={8 << 20}"]

    with bare.process(etcd, tmp_path):
        eventually("etcd", 60, lambda: run((*etcdctl, "endpoint", "health")).returncode == 0)
        spare = [f"spare-{number}" for number in range(20)]
        for key in spare:
            run((*etcdctl, "put", key, ""), check=True)
        revision = 1 + len(spare)
        while run((*etcdctl, "put", "key"), input="x" * (1 << 19)).returncode == 0:
            revision += 1
        run((*etcdctl, "compact", "--physical", str(revision)), check=True)
        assert "NOSPACE" in run((*etcdctl, "alarm", "list")).stdout

        def is_defragmented() -> bool:
            run((*etcdctl, "del", spare.pop()), check=True)  # Freed pages are counted after later commits.
            return "were freed" in run(("sh", "-c", script), check=True).stdout

        eventually("a defragmentation", 30, is_defragmented, every=2)
    assert (tmp_path / "data/member/snap/db").stat().st_size < 4 << 20
