"""The share of virtual machines: kubeboot.pyz as it is released, the bundle, and the machines' settings.

kubeboot.pyz contains wheels for every architecture and stores its compiled code on the machine's own disk, so
the host needs neither the machine's Python version nor its architecture.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import yaml

from lablib import build, cache, emulation, lock, machine_share, tools
from lablib.machine_state import BUNDLE, SHARE, Lab, Machine
from lablib.progress import say

_NOT_PACKAGED = shutil.ignore_patterns(
    ".git", ".venv", ".vagrant", "dist", ".*_cache", "__pycache__", "tests"
)
_SLOW = "".join(f'export {name}="${{{name}:-{value}}}"\n' for name, value in emulation.VARIABLES.items())


def built_bundle(arch: str, *, since: str = "", addons: bool) -> Path:
    """Return the bundle for this architecture without container-only patches, building it if missing."""
    return build.build_of(_locks(arch, since, addons=addons))


def has_bundle(arch: str, *, since: str = "", addons: bool) -> bool:
    """Return whether that bundle has been built."""
    return cache.entry("bundle", build.bundle_key(_locks(arch, since, addons=addons))).is_dir()


def _locks(arch: str, since: str, *, addons: bool) -> tuple[lock.Lock, ...]:
    return build.locks(since=since, addons=addons, arch=arch, own_kernel=True)


def refresh(share: Path, checkout: Path, bundle: Path | None) -> None:
    """Fill the share from the checkout. A copy is packaged, so that the checkout's dist/ is unchanged."""
    say("building kubeboot.pyz")
    (share / "bin").mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as tree:
        shutil.copytree(checkout, tree, dirs_exist_ok=True, ignore=_NOT_PACKAGED, symlinks=True)
        tools.run([f"{tree}/.ci/package"])
        shutil.copy(f"{tree}/dist/kubeboot.pyz", share / "bin" / "kubeboot")
    if bundle is not None:
        machine_share.link_file(bundle, share / BUNDLE)


def write_settings(share: Path, lab: Lab) -> None:
    """Write what lets kubeboot run without flags on Vagrant's VMs. vm/provisioner.rb uploads these files."""
    (share / "launcher").write_text(
        f'#!/bin/sh\n{_SLOW if lab.emulated else ""}exec {SHARE}/bin/kubeboot "$@"\n'
    )
    for machine in lab.machines:
        settings = _cluster_file(lab, machine, has_bundle=(share / BUNDLE).exists())
        (share / f"{machine.name}.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def _cluster_file(lab: Lab, machine: Machine, *, has_bundle: bool) -> dict[str, object]:
    """The address is set because a closed machine has two interfaces, and no default route."""
    return {
        "apiVersion": "kubeboot.io/v1alpha1",
        "kind": "Cluster",
        "node": {"advertiseAddress": machine.address},
        **({"artifacts": {"bundle": f"{SHARE}/{BUNDLE}"}} if has_bundle else {}),
        **(emulation.KUBEBOOT_SETTINGS if lab.emulated and machine.role == "control_plane" else {}),
    }
