"""The loss of each part of containerd's data, with a `ctr` that answers like containerd 2.3."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from kubeboot.host import containerd, containerd_data

OVERLAY, CONTENT = "io.containerd.snapshotter.v1.overlayfs", "io.containerd.content.v1.content"
META = "io.containerd.metadata.v1.bolt/meta.db"
HARMLESS = (
    "io.containerd.grpc.v1.cri", "io.containerd.grpc.v1.introspection", "io.containerd.runtime.v2.task",
    "io.containerd.sandbox.controller.v1.shim", "io.containerd.snapshotter.v1.native", "tmpmounts",
)  # fmt: skip
FILES = (
    META, f"{CONTENT}/blobs/sha256/aa", f"{OVERLAY}/metadata.db", f"{OVERLAY}/snapshots/1/fs/pause",
    f"{OVERLAY}/snapshots/2/fs/etcd", *(f"{name}/file" for name in HARMLESS),
)  # fmt: skip
CTR = f"""#!/bin/sh
fail() {{ echo "ctr: $1" >&2; exit 1; }}
case $* in
*"id==bolt") ! grep -qs bad {META} || echo "Message:     invalid database" ;;
*plugins*) echo "              root      $PWD/{CONTENT}" ;;
*"content ls")
    ! grep -qs bad {META} || fail "unknown service containerd.services.content.v1.Content"
    echo "DIGEST SIZE AGE LABELS"
    [ ! -e {META} ] || echo "sha256:aa 553B 2 minutes containerd.io/gc.ref.snapshot.overlayfs=sha256:02" ;;
*"snapshots ls")
    ! grep -qs bad {OVERLAY}/metadata.db || fail "failed to open database file: invalid database"
    echo "KEY PARENT KIND"
    [ ! -e {OVERLAY}/metadata.db ] || printf 'sha256:01  Committed \\nsha256:02 sha256:01 Committed \\n' ;;
*"snapshots info"*) fail "bucket does not exist: not found" ;;
esac
"""


@pytest.mark.parametrize(("loss", "expected"), [
    (f"rm -r {' '.join(HARMLESS)}", ()),
    (f"rm {META}", ()),  # containerd then knows no image, so the usual steps import them.
    (f"rm -r {OVERLAY}/snapshots", (f"{OVERLAY}/snapshots",)),
    (f"rm -r {OVERLAY}/snapshots/2", (f"{OVERLAY}/snapshots",)),
    (f"rm {OVERLAY}/snapshots/*/fs/*", (f"{OVERLAY}/snapshots",)),
    (f"rm {OVERLAY}/metadata.db", (f"{OVERLAY}/metadata.db",)),
    (f"rm -r {CONTENT}", (f"{CONTENT}/blobs",)),
    (f"rm -r {CONTENT} {OVERLAY}", (f"{CONTENT}/blobs", f"{OVERLAY}/metadata.db")),
    (f"echo bad >{OVERLAY}/metadata.db", (f"{OVERLAY}/metadata.db",)),
    (f"echo bad >{META}", (META,)),
])  # fmt: skip
def test_a_loss_is_named(tmp_path: Path, loss: str, expected: tuple[str, ...]) -> None:
    for name, text in (dict.fromkeys(FILES, "data") | {"bin/ctr": CTR, "bin/sleep": "#!/bin/sh\n"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    query = containerd_data.list_lost()
    script = f"{loss}\n{query.argv[2].removeprefix(containerd.LISTENING)}"
    env = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    done = subprocess.run(("sh", "-c", script), cwd=tmp_path, env=env, capture_output=True, check=True)
    found = query.parse(done.stdout)
    assert tuple(each.path for each in found) == tuple(f"{tmp_path}/{name}" for name in expected)
    assert all(each.is_database == ("bad" in loss) and each.root == str(tmp_path) for each in found)
