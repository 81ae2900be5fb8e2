"""Only the containerd modules refer to containerd's unit, paths and client."""

from __future__ import annotations

import re
from pathlib import Path

import kubeboot

PACKAGE = Path(kubeboot.__file__).parent
OWN = re.compile(r"(?<![-.\w])containerd\.service|/(run|etc|opt|var/lib)/containerd|\bctr -n|containerd-shim")


def test_other_modules_do_not_refer_to_containerd_internals() -> None:
    naming = {
        str(path.relative_to(PACKAGE)) for path in PACKAGE.rglob("*.py") if OWN.search(path.read_text())
    }
    assert "config/containerd.py" in naming
    assert {name for name in naming if not name.endswith("/containerd.py")} == set()
