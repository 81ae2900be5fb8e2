"""Build the release files in dist/, with a checksum for every file and image in their lock."""

from __future__ import annotations

import argparse
import contextlib
import shutil
import subprocess
import tempfile
import zipfile
from pathlib import Path

from kubeboot import __version__
from kubeboot.artifacts import lock, releases, sources, upstream
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.base import errors, yaml_text
from kubeboot.config import addons, versions
from kubeboot.config.spec import Artifacts

TOP = Path(__file__).parents[2]
LOCK = "kubeboot/artifacts/lock.yaml"
_COMPONENTS = frozenset(yaml_text.load((TOP / LOCK).read_bytes())["images"])
_NOT_SOURCE = (".git", ".venv", ".vagrant", "dist", ".*_cache", "__pycache__", "tests", ".hypothesis")


def main() -> None:
    """Build in a copy of the checkout, and replace dist/ only with a complete release."""
    parser = argparse.ArgumentParser(prog=".ci/release", description=__doc__)
    parser.add_argument("--tag", help="fail unless this git tag names kubeboot's version")
    parser.add_argument("--sign-key", type=Path, metavar="FILE", help="sign SHA256SUMS with this SSH key")
    options, dist = parser.parse_args(), TOP / "dist"
    if options.tag and options.tag != f"v{__version__}":
        parser.error(f"the tag is {options.tag}, but kubeboot's version needs the tag v{__version__}")
    if (key := options.sign_key) and (not key.is_file() or key.resolve().is_relative_to(dist.resolve())):
        parser.error("the signing key must be a file outside dist/")
    with tempfile.TemporaryDirectory() as directory:
        known = resolve(Path(directory))
        tree = copy_source(Path(directory, "tree"))
        write_known(tree / LOCK, known)
        if subprocess.run((tree / ".ci/package", *(("--sign-key", key) if key else ()))).returncode:
            raise SystemExit("error: .ci/package failed; see its message")
        require_complete(next(tree.glob("dist/*.whl")))
        shutil.rmtree(dist, ignore_errors=True)
        shutil.copytree(tree / "dist", dist)
    print(f"the lock has checksums of {len(known.files)} files and {len(known.images)} images")


def pinned_release(version: str, arch: str) -> releases.Release:
    """Return everything that kubeboot pins for a Kubernetes version, with the images of all addons."""
    images = {name: image for addon in addons.shipped().values() for name, image in addon.images.items()}
    return releases.find_release(version, arch, optional=_COMPONENTS, addons=images)


def all_pinned() -> list[releases.Release]:
    """Return the pins of every supported Kubernetes version and architecture, and of the tools."""
    supported = versions.RELEASES.values()
    return [
        *(pinned_release(each.version, arch) for each in supported for arch in releases.ARCHITECTURES),
        *map(_pinned_tools, releases.ARCHITECTURES),
    ]


def _pinned_tools(arch: str) -> releases.Release:
    """Return Cilium's chart and Helm, which are the same for all Kubernetes versions."""
    tools = (releases.find_tool(name, version, arch) for name, version in releases.pinned_tools().items())
    return releases.Release("", arch, tuple(tools), ())


def resolve(directory: Path) -> lock.LockData:
    """Read all checksums from upstream. The user's own configuration, lock and cache are not trusted."""
    own = Artifacts.model_validate({"cacheDir": f"{directory}/cache", "lockFile": f"{directory}/lock.yaml"})
    settings = sources.upstream_settings(own, ProgressCallbacks(on_message=print))
    with contextlib.closing(upstream.Upstream(settings)) as site:
        for release in all_pinned():
            site.lock_data(release)
    return settings.shipped.merge(settings.lock.read())


def copy_source(tree: Path) -> Path:
    """Copy what a build needs from the checkout to `tree`, and return it."""
    shutil.copytree(TOP, tree, dirs_exist_ok=True, ignore=shutil.ignore_patterns(*_NOT_SOURCE), symlinks=True)
    return tree


def write_known(path: Path, known: lock.LockData) -> None:
    """Replace `known`, the last section of a shipped lock, and keep the comments before it."""
    pins = path.read_text(encoding="utf-8").partition("\nknown:")[0]
    path.write_text(f"{pins}\n{yaml_text.dump({'known': lock.to_dict(known)})}", encoding="utf-8")


def require_complete(wheel: Path) -> None:
    """Exit unless the lock in this wheel, from which the pyz is made, has every checksum."""
    with zipfile.ZipFile(wheel) as archive:
        known = lock.parse(yaml_text.load(archive.read(LOCK))["known"])
    missing = {
        f"{name} ({each.arch})" for each in all_pinned() for name in upstream.missing_entries(each, known)
    }
    if missing:
        raise SystemExit("\n  ".join(("error: the release has no checksum for:", *sorted(missing))))


if __name__ == "__main__":
    try:
        main()
    except errors.KubebootError as error:
        raise SystemExit(f"error: {error.message}") from None
