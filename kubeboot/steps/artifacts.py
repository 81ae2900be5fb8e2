"""Steps that install binaries and images, and send the bundle to a machine."""

from __future__ import annotations

import dataclasses
import functools
import posixpath
import signal
from collections.abc import Sequence
from typing import Any

from kubeboot.artifacts import cache
from kubeboot.artifacts.api import Binary, Catalog, Image, Source
from kubeboot.artifacts.bundle import Bundle
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.config import containerd
from kubeboot.config.node import NodeSettings
from kubeboot.engine import journal, last_working
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import (
    Blocked,
    Check,
    Drift,
    Impact,
    Later,
    Ok,
    Semaphore,
    Step,
    StepRef,
    Target,
    View,
)
from kubeboot.engine.undo import RemoveImage, Undo
from kubeboot.engine.values import Key, Values
from kubeboot.host import model
from kubeboot.host.api import HostTarget, HostView
from kubeboot.migrations.artifacts import LOWERED_BINARIES
from kubeboot.steps import files, kubelet_restart, restarts, units
from kubeboot.steps.units import UnitReader

EXISTING_IMAGES: Key[frozenset[model.Image]] = Key("images")
"""The images in containerd at the start of the run, listed once because that takes a tenth of a second."""
_sha256 = functools.cache(cache.file_sha256)
"""Cached, because a fleet sends the same file to many machines."""


class EnsureBinary(Step):
    """An executable with the sha256 in the catalog."""

    binary: Binary
    source: Source = dataclasses.field(repr=False, compare=False)
    reader: UnitReader | None = None
    """The unit that runs the binary."""
    is_shared: bool = False
    """Other software installs this binary too, and an existing version is kept."""

    def exact_file(self) -> str | None:
        return None if self.is_shared else self.binary.path

    def check(self, view: View, values: Values) -> Check:
        release = f"{self.binary.name} {self.binary.version}"
        stat = view.host.stat(self.binary.path)
        if stat is None:
            return Drift(f"install {release} as {self.binary.path}", "create")
        if stat.kind == "dir":
            return Blocked(f"{self.binary.path} is a directory", "move or rename the directory")
        if self.is_shared:
            return Ok()
        if stat.kind != "file" or not (self.is_current(view.host) or has_newer(view.host, self.binary)):
            return Drift(f"replace {self.binary.path} with {release}", "change")
        modes = files.describe_mode_drift(stat, 0o755, "root:root")
        return Drift(f"{self.binary.path}: {modes}", "change", no_impact=True) if modes else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        restart = (
            self.reader.undo_prepare_restart(view) if self.reader and not self.is_current(view.host) else ()
        )
        return (*restart, *files.undo_path(view, self.binary.path, self.binary.sha256))

    def is_current(self, host: HostView) -> bool:
        """Return whether the file is the executable in the catalog."""
        return host.sha256(self.binary.path) == self.binary.sha256

    def apply(self, target: Target, values: Values) -> None:
        if has_newer(target.host, self.binary):
            target.host.chmod(self.binary.path, 0o755)
            return
        if self.reader and not self.is_current(target.host):
            self.reader.prepare_restart(target)
        staged = last_working.staged_path(self.binary.sha256)
        if target.host.sha256(staged) == self.binary.sha256:
            target.host.copy_file(staged, self.binary.path, self.binary.sha256)
        else:
            target.host.put(self.binary.path, self.source.binary(self.binary), self.binary.sha256, 0o755)


def has_newer(host: HostView, binary: Binary) -> bool:
    """Return whether the machine has the intact, newer version of a binary whose pin was lowered."""
    stat = host.stat(binary.path) if (binary.name, binary.version) in LOWERED_BINARIES else None
    if stat is None or stat.kind != "file" or (installed := host.sha256(binary.path)) == binary.sha256:
        return False
    return any(each.fingerprint == installed for each in journal.read_written(host).get(binary.path, ()))


class ListImages(Step):
    """Lists the images in containerd for later steps; it changes nothing."""

    produces: frozenset[Key[Any]] = frozenset({EXISTING_IMAGES})

    def check(self, view: View, values: Values) -> Check:
        return Ok()

    def read(self, view: View, key: Key[Any]) -> frozenset[model.Image]:
        return frozenset(view.host.images())


class EnsureImage(Step):
    """An image in containerd with the digest in the catalog."""

    image: Image
    source: Source = dataclasses.field(repr=False, compare=False)
    pinned: bool = True
    """Protect it from the kubelet's garbage collection, because no registry may have it."""

    def check(self, view: View, values: Values) -> Check:
        if model.Image(self.image.name, self.image.digest, self.pinned) in (
            values.get(EXISTING_IMAGES) or ()
        ):
            return Ok()
        current = _find_image(view, self.image.name)
        if current is None and view.host.unit(containerd.UNIT).active != "active":
            return Later("containerd")
        if current is None:
            return Drift(f"import {self.image.name}", "create")
        if not self._is_same(current):
            return Drift(f"replace {self.image.name}, which has digest {current.digest[:19]}", "change")
        return Drift(f"pin {self.image.name}", "change") if self.pinned > current.pinned else Ok()

    def _is_same(self, current: model.Image) -> bool:
        """A catalog that was read from an external runtime has the ids of images instead of their digests."""
        return bool(self.image.digest) and self.image.digest in (current.digest, current.id)

    def undo(self, view: View) -> Sequence[Undo]:
        return () if _find_image(view, self.image.name) else (RemoveImage(self.image.name),)

    def apply(self, target: Target, values: Values) -> None:
        current = _find_image(target.view, self.image.name)
        if current is not None and self._is_same(current):
            target.host.pin_image(self.image.name, pinned=self.pinned)
        else:
            target.host.import_images(self.source.image(self.image), (self.image.name,), self.pinned)


class UnpackDamagedImages(Step):
    """Repairs images whose unpacked files were damaged by a power loss.

    containerd reuses unpacked layers, even after an image is deleted and imported again. So the damaged
    layers are removed, with all layers on top of them, and containerd unpacks them for the next container.
    """

    impact: Impact = Impact.RESTART

    def check(self, view: View, values: Values) -> Check:
        damaged = view.host.damaged_images()
        if not damaged:
            return kubelet_restart.check(view.host)
        return Drift(f"unpack images with damaged files again: {', '.join(map(str, damaged))}", "change")

    def undo(self, view: View) -> Sequence[Undo]:
        return kubelet_restart.UNDO

    def apply(self, target: Target, values: Values) -> None:
        with kubelet_restart.afterwards(target.host):  # it would wait for minutes after so many failures
            for snapshot in {image.snapshot for image in target.host.damaged_images()}:
                target.host.remove_snapshot(snapshot)
            end_api_server_without_etcd(target.host)


def end_api_server_without_etcd(host: HostTarget) -> None:
    """Kill an API server that has no etcd: its requests hang, which stalls a new kubelet for two minutes."""
    if host.unit(restarts.KUBELET_UNIT).active != "active":
        return
    pids = {process.name: process.pid for process in host.processes()}
    has_etcd = host.stat(f"{MANIFEST_DIR}/etcd.yaml") is not None
    if has_etcd and "etcd" not in pids and "kube-apiserver" in pids:
        host.kill(pids["kube-apiserver"], signal.SIGKILL)


def unpack_step(on: str) -> Step:
    """Return the step that repairs unpacked images."""
    return UnpackDamagedImages(
        id="runtime/unpacked-images",
        title="Repair unpacked images",
        on=on,
        requires=frozenset({"runtime/service"}),
    )


def _find_image(view: View, name: str) -> model.Image | None:
    return next((image for image in view.host.images() if image.name == name), None)


# The source of all binaries and images is verified once, before anything in it is used.

VERIFY_STEP = "artifacts/verify"
VERIFIED_STAMP = f"{journal.STATE_DIR}/verified"
SUMS_PER_SECOND = 1e9
INSTALLING = Semaphore("host", "binaries", capacity=2)
"""Two binaries at a time, so that containerd's, which most steps wait for, are installed first."""


class VerifySource(Step):
    """The files of the source match their checksums. `reset` removes the stamp with kubeboot's directory."""

    source: Source = dataclasses.field(repr=False, compare=False)

    def check(self, view: View, values: Values) -> Check:
        if view.host.read(VERIFIED_STAMP) == self._stamp():
            return Ok()
        return Drift("verify the checksum of every file", "create")

    def _stamp(self) -> bytes:
        return f"{self.source.identity()}\n".encode()

    def apply(self, target: Target, values: Values) -> None:
        stamp = self._stamp()  # of the source as it is before it is verified
        self.source.verify()
        target.host.write(VERIFIED_STAMP, stamp, 0o600)


def verify_steps(node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return the step that verifies the source. All steps that install binaries and images require it."""
    size = sum(binary.size for binary in catalog.binaries) + sum(image.size for image in catalog.images)
    verify = VerifySource(
        id=VERIFY_STEP,
        title="Verify binaries and images",
        on=node.name,
        requires=frozenset({"trees/"}),
        cost=size / SUMS_PER_SECOND,
        source=source,
    )
    return (verify,)


def binary_step(
    step_id: str,
    node: NodeSettings,
    catalog: Catalog,
    source: Source,
    name: str,
    reader: units.UnitReader | None = None,
    *,
    is_shared: bool = False,
    kind: type[EnsureBinary] = EnsureBinary,
) -> Step:
    """Return the step that installs one binary of the catalog; `reader` is the unit that runs it."""
    entry = catalog.binary(name)
    return kind(
        id=step_id,
        title=f"Install {name} {entry.version}",
        on=node.name,
        requires=frozenset({VERIFY_STEP, "trees/"}),
        semaphores=frozenset({INSTALLING}),
        cost=0.05 + entry.size / 200e6,
        binary=entry,
        source=source,
        reader=reader,
        is_shared=is_shared,
    )


def inputs_step(
    step_id: str, node: NodeSettings, unit: str, digest: str, requires: frozenset[StepRef]
) -> Step:
    """Return the step for the drop-in that sets the digest of a unit's inputs in its environment."""
    return files.EnsureFile(
        id=step_id,
        title=f"Record the input digest of {unit}",
        on=node.name,
        requires=requires,
        path=f"/etc/systemd/system/{unit}.d/10-kubeboot-inputs.conf",
        data=f"[Service]\nEnvironment={units.INPUTS_VARIABLE}={digest}\n".encode(),
    )


# The bundle, which is sent once to a machine that installs everything from it.

BUNDLE_DIR = f"{journal.STATE_DIR}/bundles"
SEND_STEP = "artifacts/bundle"


class EnsureBundle(Step):
    """The bundle is on the machine. `reset` removes it with kubeboot's directory.

    Only its name and size are checked: its files have their own checksums, which are verified on use.
    """

    bundle: Bundle = dataclasses.field(repr=False, compare=False)

    def check(self, view: View, values: Values) -> Check:
        sent = view.host.stat(bundle_path(self.bundle))
        size = self.bundle.path.stat().st_size
        is_complete = sent is not None and sent.size == size
        return Ok() if is_complete else Drift(f"send {self.bundle.path.name}, {size >> 20} MiB")

    def apply(self, target: Target, values: Values) -> None:
        target.host.mkdir(BUNDLE_DIR, 0o700)
        target.host.put(
            bundle_path(self.bundle), cache.read_chunks(self.bundle.path), _sha256(self.bundle.path), 0o600
        )


def bundle_path(bundle: Bundle) -> str:
    """Return the path of a bundle on the machines, which depends on its content."""
    return posixpath.join(BUNDLE_DIR, bundle.contents_id())


def with_bundle_first(plan: Plan, on: str, bundle: Bundle) -> Plan:
    """Return the plan with a step that sends the bundle, if it installs binaries or images."""
    if not any(isinstance(step, EnsureBinary | EnsureImage) for step in plan.steps):
        return plan
    send = EnsureBundle(
        id=SEND_STEP,
        title="Send the bundle",
        on=on,
        requires=frozenset({"trees/"}),
        cost=10.0,
        bundle=bundle,
    )
    steps = (
        dataclasses.replace(step, requires=step.requires | {SEND_STEP})
        if isinstance(step, EnsureBinary | EnsureImage)
        else step
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=(send, *steps))
