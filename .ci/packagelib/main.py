"""Build the release files in dist/."""

from __future__ import annotations

import argparse
import hashlib
import subprocess
import sys
from pathlib import Path

from packagelib import manpage, pyz, sbom, wheels

TOP = Path(__file__).parents[2]
DIST = TOP / "dist"
NAMESPACE = "kubeboot-release"
"""The namespace of the signature, which `ssh-keygen -Y verify -n` needs."""


def main() -> None:
    """Replace the contents of dist/ with the release files and their checksums."""
    parser = argparse.ArgumentParser(prog=".ci/package", description=__doc__)
    parser.add_argument("--sign-key", type=Path, metavar="FILE", help="sign SHA256SUMS with this SSH key")
    key = parser.parse_args().sign_key
    if key is not None and not key.is_file():
        parser.error(f"the signing key {key} is not a file")
    if key is not None and key.resolve().is_relative_to(DIST.resolve()):
        parser.error("the signing key must not be in dist/, which every build empties")
    DIST.mkdir(exist_ok=True)
    for old in DIST.iterdir():
        old.unlink()
    subprocess.run((sys.executable, "-m", "hatchling", "build", "-d", str(DIST)), cwd=TOP, check=True)
    (own,) = DIST.glob("*.whl")
    dependencies = wheels.locked(TOP / "requirements.lock", wheels.cache())
    pyz.build(own, dependencies, DIST / "kubeboot.pyz")
    (DIST / "kubeboot.1").write_text(manpage.page(), encoding="utf-8")
    sbom.write(TOP, {wheel for paths in dependencies.values() for wheel in paths}, DIST / "kubeboot.cdx.json")
    sums = write_sums(DIST)
    if key is not None:
        sign(sums, key)
    for path in sorted(DIST.iterdir()):
        print(f"{path.stat().st_size:>10,}  dist/{path.name}")


def write_sums(directory: Path) -> Path:
    """Write SHA256SUMS for all files in the directory, and return its path."""
    files = sorted(directory.iterdir())
    sums = directory / "SHA256SUMS"
    sums.write_text(
        "".join(f"{hashlib.sha256(f.read_bytes()).hexdigest()}  {f.name}\n" for f in files), encoding="utf-8"
    )
    return sums


def sign(sums: Path, key: Path) -> None:
    """Write SHA256SUMS.sig. ssh-keygen prompts for the passphrase, if the key has one."""
    command = ("ssh-keygen", "-q", "-Y", "sign", "-n", NAMESPACE, "-f", str(key), str(sums))
    if subprocess.run(command, check=False).returncode:
        raise SystemExit(f"error: ssh-keygen could not sign {sums.name} with {key}; see its message")


if __name__ == "__main__":
    main()
