"""Ask a Kubernetes version what its components accept: a Go program that is linked with them prints it.

The modules come from Go's module cache, or through its proxy. A first build takes some minutes.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

KUBERNETES = "k8s.io/kubernetes"
PROGRAM = Path(__file__).parent / "dump"
_STAGED = re.compile(r"^\s*(k8s\.io/\S+) v0\.0\.0$", re.MULTILINE)
_ENVIRONMENT = {"CGO_ENABLED": "0", "GOFLAGS": "", "GOWORK": "off", "GOOS": "linux"}
_AS_THE_LAB = (
    "-trimpath",
    "-gcflags=all=-dwarf=false",
    "-buildvcs=false",
    "-tags=netgo,osusergo",
    "-ldflags=-s -w",
)
"""Go does not compile again what the lab has compiled with the same flags."""


def source(version: str, module: str = KUBERNETES) -> Path:
    """Where the source of a module of this Kubernetes version is; it is downloaded where it is missing."""
    name = f"{module}@{version if module == KUBERNETES else _library(version)}"
    with tempfile.TemporaryDirectory() as directory:
        return Path(json.loads(_run(Path(directory), "go", "mod", "download", "-json", name))["Dir"])


def accepted(version: str) -> dict[str, Any]:
    """What the program says that is linked with this version."""
    with tempfile.TemporaryDirectory(prefix="kubeboot-components-") as directory:
        top = Path(directory)
        shutil.copytree(PROGRAM, top, dirs_exist_ok=True)
        (top / "go.mod").write_text(_requirements(version, source(version) / "go.mod"))
        _run(top, "go", "build", "-mod=mod", *_AS_THE_LAB, "-o", "program")
        return dict(json.loads(_run(top, "./program")))


def _requirements(version: str, theirs: Path) -> str:
    """Kubernetes names its own libraries without a version."""
    names = sorted(set(_STAGED.findall(theirs.read_text())))
    (go,) = re.findall(r"^go (\S+)$", theirs.read_text(), re.MULTILINE)
    replaced = "".join(f"replace {name} => {name} {_library(version)}\n" for name in names)
    return f"module kubeboot.io/components\n\ngo {go}\n\nrequire {KUBERNETES} {version}\n\n{replaced}"


def _library(version: str) -> str:
    """Kubernetes v1.37.3 is published with libraries v0.37.3."""
    return version.replace("v1.", "v0.", 1)


def _run(directory: Path, *command: str) -> str:
    variables = {**os.environ, **_ENVIRONMENT}
    done = subprocess.run(
        command, cwd=directory, env=variables, check=True, stdout=subprocess.PIPE, text=True
    )
    return done.stdout
