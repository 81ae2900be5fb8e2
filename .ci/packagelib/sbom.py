"""The software bill of materials (CycloneDX) of the packages in kubeboot.pyz, written by cyclonedx-py."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import venv
import zipfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

_UNDECLARED_LICENCES = {"pyrage": "MIT"}
"""The licences of packages that state them only in a LICENSE file, which cyclonedx-py does not identify."""


def write(top: Path, wheels: Iterable[Path], to: Path) -> None:
    """Write the SBOM of the project in `top` and these wheels. It contains no timestamp and no path."""
    found = subprocess.run((top / ".ci/venv", "sbom"), stdout=subprocess.PIPE, check=True, encoding="utf-8")
    tool = Path(found.stdout.strip(), "bin/cyclonedx-py")
    # The tool would also list every package on PYTHONPATH.
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    with tempfile.TemporaryDirectory() as directory:
        _install_metadata(wheels, Path(directory))
        project = ("--pyproject", str(top / "pyproject.toml"), "--mc-type", "application")
        output = ("--output-reproducible", "--spec-version", "1.6", "--output-file", str(to))
        command = (str(tool), "environment", *project, *output, directory)
        subprocess.run(command, cwd=directory, env=environ, check=True)
    require_licences(json.loads(to.read_text(encoding="utf-8")))


def _install_metadata(wheels: Iterable[Path], directory: Path) -> None:
    """Create a virtual environment with only the metadata of the wheels, which are for many platforms."""
    venv.create(directory, symlinks=True)
    (site,) = directory.glob("lib/python3*/site-packages")
    for wheel in sorted(wheels):
        with zipfile.ZipFile(wheel) as archive:
            for name in archive.namelist():
                if name.endswith(".dist-info/METADATA") and name.count("/") == 1:
                    metadata = Path(archive.extract(name, site))
                    if licence := _UNDECLARED_LICENCES.get(name.partition("-")[0]):
                        metadata.write_bytes(f"License: {licence}\n".encode() + metadata.read_bytes())


def require_licences(sbom: Mapping[str, Any]) -> None:
    """Stop the build if the SBOM has no licence for a component."""
    components = (sbom["metadata"]["component"], *sbom["components"])
    if unknown := [component["name"] for component in components if not component.get("licenses")]:
        raise SystemExit(f"error: the SBOM has no licence for {', '.join(unknown)}")
