"""Static pods: kubeadm's command and probes, with the user's flags, volumes, variables and patches."""

from __future__ import annotations

import dataclasses
import functools
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal

from kubeboot.base import templating, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.config import own_address
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import Argument, ClusterSpec, Component, HostPathMount, Patch
from kubeboot.engine.step import Check, ConfiguredUnit, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.steps import files, hidden_values
from kubeboot.steps.restarts import INPUTS_ANNOTATION

RUNS = ConfiguredUnit("kubelet.service")
"""The kubelet notices changed manifests without a restart."""
_UNPATCHED = '\n    image: "'
"""The template quotes the image. Applying a patch writes the manifest again, without those quotes."""
STARTUP = 240
"""Seconds that a process may need to start, before --timeout-scale."""
IDLE_READINESS = 5
"""Seconds between readiness probes with `tuneResources`. A new kubelet delays the first probe by up to one
period, so it must be shorter than the start of an API server."""
_STAY_READY = ("kube-scheduler", "haproxy")
"""Once these are ready, a readiness probe tests nothing that their liveness probe does not."""


@dataclasses.dataclass(frozen=True)
class Volume:
    """A host path in the container; with an empty `path`, a directory in memory.

    `optional`: omitted where the path does not exist.
    """

    name: str
    path: str
    mount_path: str
    read_only: bool = True
    kind: str = "DirectoryOrCreate"
    optional: bool = False


@dataclasses.dataclass(frozen=True)
class Probe:
    """An HTTP probe of the pod's port; times in seconds."""

    kind: Literal["liveness", "readiness", "startup"]
    path: str
    delay: int
    period: int
    failures: int
    timeout: int = 15


@dataclasses.dataclass(frozen=True)
class StaticPod:
    """One container on the host's network. `inputs` are files that the process reads only when it starts.

    `port` is the probes' port (0: neither port nor probes). `serves` are the other addresses and ports on
    which the process listens; they are declared so that the scheduler knows them.
    """

    name: str
    image: str
    command: tuple[str, ...]
    port: int
    probes: tuple[Probe, ...]
    volumes: tuple[Volume, ...]
    requests: tuple[tuple[str, str], ...]
    inputs: tuple[str, ...]
    serves: tuple[tuple[str, int], ...] = ()
    probe_host: str = "127.0.0.1"
    probe_scheme: Literal["HTTP", "HTTPS"] = "HTTPS"
    annotations: tuple[tuple[str, str], ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    capabilities: tuple[str, ...] = ()
    tier: str = "control-plane"
    user: int | None = None
    grace: int | None = None
    patches: tuple[Patch, ...] = ()

    @property
    def path(self) -> str:
        """The path of the pod's manifest."""
        return f"{MANIFEST_DIR}/{self.name}.yaml"

    def enduring(self, seconds: int) -> StaticPod:
        """Return a copy of the pod whose startup probe allows at least `seconds`."""
        return dataclasses.replace(
            self,
            probes=tuple(
                dataclasses.replace(probe, failures=max(probe.failures, seconds // probe.period))
                if probe.kind == "startup"
                else probe
                for probe in self.probes
            ),
        )

    def render(self, inputs: str, present: Iterable[str] = ()) -> str:
        """Return the manifest. `present` lists the paths of the optional volumes that exist."""
        existing_paths = frozenset(present)
        volumes = tuple(v for v in self.volumes if not v.optional or v.path in existing_paths)
        text = templating.template(
            "static-pods/pod.yaml.j2",
            pod=self,
            volumes=volumes,
            inputs=inputs,
            command=literal_words(self.command, [name for name, _ in self.variables]),
            variables=escape_variables(self.variables),
        )
        return (
            yaml_text.dump(user_patches.apply(yaml_text.load(text), self.patches)) if self.patches else text
        )

    def patched_command(self) -> tuple[str, ...]:
        """Return the container's command with the user's patches applied."""
        manifest = yaml_text.load(self.render("", tuple(volume.path for volume in self.volumes)))
        return tuple(str(word) for word in manifest["spec"]["containers"][0]["command"])


@functools.lru_cache(maxsize=16)
def read_container(manifest: bytes | None) -> Mapping[str, Any]:
    """Return the container in a manifest, or an empty mapping if the manifest is missing or damaged."""
    try:
        pod = yaml_text.load_untrusted(manifest or b"")
        container = pod["spec"]["containers"][0]
        return container if container["command"] else {}
    except (ValueError, LookupError, TypeError, AttributeError):
        return {}


FIRST_START = ("--initial-cluster=", "--initial-cluster-state=")
"""The etcd flags that differ between members and are never changed."""


def read_flags(container: Mapping[str, Any]) -> list[str]:
    """Return the flags in a container's command, except for etcd's initial cluster flags."""
    words = (str(word) for word in container["command"][1:])
    return [unescape(word) for word in words if not word.startswith(FIRST_START)]


def with_patches(pod: StaticPod, spec: ClusterSpec, address: str = own_address.PLACEHOLDER) -> StaticPod:
    """Return the pod with the user's patches, and with the machine's address in its flags and patches.

    Raises ConfigInvalid if a patch cannot be applied.
    """
    patches = tuple(
        each.model_copy(update={"patch": own_address.fill_in(each.patch, address)})
        for each in user_patches.for_target(spec, pod.name)
    )
    command = tuple(own_address.fill_in(word, address) for word in pod.command)
    patched_pod = dataclasses.replace(pod, command=command, patches=patches)
    patched_pod.render("", tuple(volume.path for volume in pod.volumes))
    return patched_pod


def build_command(
    name: str, defaults: Iterable[tuple[str, str]], extra: Sequence[Argument]
) -> tuple[str, ...]:
    """Build the command as kubeadm does: the sorted defaults that are not in `extra`, then `extra`."""
    user_flags = {argument.name for argument in extra}
    defaults_left = sorted((flag, value) for flag, value in defaults if flag not in user_flags)
    user_values = [(argument.name, argument.value) for argument in extra]
    return (name, *(f"--{flag}={value}" for flag, value in [*defaults_left, *user_values]))


def with_user_settings(pod: StaticPod, component: Component) -> StaticPod:
    """Return the pod with the user's volumes and variables, which replace defaults of the same name.

    Volumes that are files count as inputs.
    """
    user_volumes = tuple(map(_volume, component.extra_volumes))
    user_variables = tuple((variable.name, variable.value) for variable in component.extra_envs)
    defaults = ((name, value) for name, value in pod.variables if name not in dict(user_variables))
    by_name = {volume.name: volume for volume in (*pod.volumes, *user_volumes)}
    return dataclasses.replace(
        pod,
        volumes=tuple(by_name[name] for name in sorted(by_name)),
        inputs=(*pod.inputs, *(v.path for v in user_volumes if v.kind.startswith("File"))),
        variables=(*defaults, *user_variables),
    )


def _volume(mount: HostPathMount) -> Volume:
    return Volume(mount.name, mount.host_path, mount.mount_path, mount.read_only, mount.path_type)


def build_probes(live: str, ready: str | None, start: str) -> tuple[Probe, ...]:
    """Return kubeadm's liveness and readiness probes, and a startup probe that runs every second.

    As with kubeadm, a process has four minutes to start, times --timeout-scale.
    """
    readiness = (Probe("readiness", ready, 0, 1, 3),) if ready else ()
    return (Probe("liveness", live, 10, 10, 8), *readiness, Probe("startup", start, 0, 1, STARTUP))


def with_idle_probes(pod: StaticPod, spec: ClusterSpec) -> StaticPod:
    """Return the pod with fewer probes if `tuneResources` is set.

    A start is still noticed within a second, because the kubelet tests readiness as soon as the startup probe
    passes. Failover does not depend on these probes: haproxy checks the API servers itself.
    Patched probes stay as they are, because the patch was written for them.
    """
    probes = {probe.kind: probe for probe in pod.probes}
    is_patched = any("Probe" in each.patch for each in user_patches.for_target(spec, pod.name))
    if not spec.tune_resources or is_patched:
        return pod
    if pod.name in _STAY_READY:
        probes["startup"] = dataclasses.replace(probes.pop("readiness"), kind="startup", failures=STARTUP)
    else:
        probes["readiness"] = dataclasses.replace(probes["readiness"], period=IDLE_READINESS, failures=2)
    return dataclasses.replace(pod, probes=tuple(probes.values()))


def has_idle_probes(manifest: bytes | None) -> bool:
    """Return whether the scheduler's manifest was written with `tuneResources`."""
    container = read_container(manifest)
    return "startupProbe" in container and "readinessProbe" not in container


# The step for a manifest, which restarts the pod when one of its input files has changed.

UNKNOWN = "known once the files that it reads are there"
_MODE = 0o600
_INPUTS = re.compile(rf"""^( +{INPUTS_ANNOTATION}: )(["']?)([^"'\n]*?)(?:\+(\d+))?\2$""", re.MULTILINE)
"""The value is quoted by the template or, in a patched manifest, by the YAML writer."""
_STARTUP = re.compile(rb"^ +startupProbe:\n +failureThreshold: (\d+)$", re.MULTILINE)


class EnsureStaticPod(Step):
    """A static pod's manifest, with the digest of its input files in an annotation.

    The kubelet restarts a static pod when its manifest changes. The pod therefore restarts after a new CA or
    kubeconfig, even if a run was killed between writing the two files. The annotation also counts the repairs
    of input files (PodReader). A longer startup time from an earlier --timeout-scale is kept, because
    shortening it does not justify a restart.
    """

    pod: StaticPod
    timeout_scale: float = 1.0
    keeps_timeouts: bool = False
    """`timeout_scale` applies only if there is no manifest yet."""
    impact: Impact = Impact.RESTART

    def exact_file(self) -> str | None:
        return self.pod.path

    def check(self, view: View, values: Values) -> Check:
        path, current = self.pod.path, view.host.read(self.pod.path)
        wanted = self._manifest(view.host, current)
        if current != wanted:
            unpatched = wanted
            if self.pod.patches:
                pod, inputs, present = self._parts(view.host, current)
                unpatched = dataclasses.replace(pod, patches=()).render(inputs, present).encode()
            diff = files.unified_diff(path, *hide_values(current or b"", wanted, unpatched))
            if current is None:
                return Drift(f"create {path}", "create", diff)
            return Drift(f"change {path}", "change", diff)
        stat = view.host.stat(path)
        mode_drift = files.describe_mode_drift(stat, _MODE, "root:root") if stat else None
        return Drift(f"{path}: {mode_drift}", "change", no_impact=True) if mode_drift else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.pod.path)

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(self.pod.path, self._manifest(target.host, target.host.read(self.pod.path)), _MODE)

    def is_current(self, host: HostView) -> bool:
        """Return whether the manifest already has the desired content."""
        current = host.read(self.pod.path)
        return current == self._manifest(host, current)

    def pod_on(self, host: HostView) -> StaticPod:
        """Return the pod for the current state of this machine."""
        return self.pod

    def _manifest(self, host: HostView, current: bytes | None) -> bytes:
        pod, inputs, present = self._parts(host, current)
        return pod.render(inputs, present).encode()

    def _parts(self, host: HostView, current: bytes | None) -> tuple[StaticPod, str, tuple[str, ...]]:
        """Return the pod, and the arguments of its `render`."""
        written = _startup_seconds(current or b"")
        scale = 1.0 if written and self.keeps_timeouts else self.timeout_scale
        pod = self.pod_on(host).enduring(max(math.ceil(STARTUP * scale), written))
        batch_reads.prefetch(
            host,
            *(functools.partial(host.stat, volume.path) for volume in pod.volumes if volume.optional),
            *(functools.partial(host.sha256, path) for path in pod.inputs),
        )
        present = tuple(v.path for v in pod.volumes if v.optional and host.stat(v.path))
        digests = tuple(host.sha256(path) for path in pod.inputs)
        repairs = _repair_count((current or b"").decode(errors="replace"))
        inputs = _inputs(pod, digests, present) + (f"+{repairs}" if repairs else "")
        return pod, inputs, present


@dataclasses.dataclass(frozen=True)
class PodReader:
    """A static pod whose process reads its input files only when it starts.

    If a file was edited manually, the process may have read the wrong content. So the manifest is changed
    before the file is repaired, and the kubelet restarts the pod.
    """

    manifest: str

    def prepare_restart(self, target: Target, mark: str = "mended") -> None:
        """Increase the manifest's count of repairs; without a manifest no process has read the file."""
        manifest_text = (target.host.read(self.manifest) or b"").decode(errors="replace")
        if manifest_text:
            count = _repair_count(manifest_text) + 1
            target.host.write(
                self.manifest, _INPUTS.sub(rf'\1"{mark}+{count}"', manifest_text).encode(), _MODE
            )

    def undo_prepare_restart(self, view: View) -> Sequence[Undo]:
        """Return the records that restore the current manifest."""
        return files.undo_path(view, self.manifest) if view.host.stat(self.manifest) else ()


def _inputs(pod: StaticPod, digests: Sequence[str | None], present: Sequence[str]) -> str:
    existing = [digest for digest in digests if digest is not None]
    if len(existing) != len(digests):
        return UNKNOWN
    return _digest(pod.render("", present), existing)


def _digest(manifest: str, existing: Sequence[str]) -> str:
    """Return the digest for the annotation, which must be empty in `manifest`."""
    return files.digest(manifest, *existing)[:32]


def _repair_count(manifest: str) -> int:
    """Return how often an input file was repaired."""
    annotation = _INPUTS.search(manifest)
    return int(annotation[4] or 0) if annotation else 0


def is_as_written(manifest: str, digests: Sequence[str | None]) -> bool:
    """Return whether the manifest is unchanged since some version of kubeboot wrote it.

    `digests` are the digests of its input files. The result is also False if an input file has changed.
    """
    annotation = _INPUTS.search(manifest)
    existing = [digest for digest in digests if digest is not None]
    blanks = (_INPUTS.sub(rf"\g<1>{quotes}", manifest) for quotes in ('""', "''"))
    return annotation is not None and annotation[3] in {_digest(blank, existing) for blank in blanks}


def with_new_inputs(manifest: str, changed: str, digests: Sequence[str]) -> str:
    """Return the changed manifest with the annotation that kubeboot would write for it.

    `digests` are the digests of its input files. A manifest that was edited manually keeps its annotation.
    """
    annotation = _INPUTS.search(manifest)
    for quotes in ('""', "''") if annotation else ():
        before, after = (_INPUTS.sub(rf"\g<1>{quotes}", text) for text in (manifest, changed))
        if annotation and annotation[3] == _digest(before, digests):
            return changed.replace(annotation[3], _digest(after, digests))
    return changed


def _startup_seconds(manifest: bytes) -> int:
    """Return the startup time that a manifest allows, in seconds. The startup probe runs every second."""
    probe = _STARTUP.search(manifest)
    return int(probe[1]) if probe else 0


def hide_values(before: bytes, after: bytes, unpatched: bytes) -> tuple[bytes, bytes]:
    """Return both manifests of a diff without the values of environment variables and patches."""
    old, new = (each.decode(errors="replace") for each in (before, after))
    was_patched = bool(old) and _UNPATCHED not in old
    is_patched = None
    if was_patched or after != unpatched:
        is_patched = hidden_values.from_patches(unpatched.decode(), new, new, was_patched=was_patched)

    def is_secret(path: hidden_values.Path, value: str) -> bool:
        return ("env" in path and path[-1] == "value") or bool(is_patched and is_patched(path, value))

    old, new = hidden_values.hide(old, new, is_secret)
    return old.encode(), new.encode()


# Escaping for container commands and variables, in which Kubernetes expands `$(NAME)` and replaces `$$` by
# `$`.
#
# Only text that would change is escaped: a different manifest would restart the pod.

_SERVICE = re.compile(r"\$\([A-Z0-9_]+_(SERVICE|PORT)(_[A-Z0-9_]+)?\)")
"""Variables that the kubelet adds for each Service, such as KUBERNETES_SERVICE_HOST."""


def escape(wanted: str, names: Iterable[str]) -> str:
    """Escape `wanted` so that the container receives it literally. `names` are the container's variables."""
    changed = "$$" in wanted or any(f"$({name})" in wanted for name in names) or _SERVICE.search(wanted)
    return wanted.replace("$", "$$") if changed else wanted


def unescape(written: str) -> str:
    """Return the original of an escaped text."""
    return written.replace("$$", "$")


def literal_words(wanted: Iterable[str], names: Iterable[str]) -> tuple[str, ...]:
    """Escape each word of a command."""
    known = tuple(names)
    return tuple(escape(word, known) for word in wanted)


def escape_variables(wanted: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Escape the values of variables, in which Kubernetes expands the names of earlier variables."""
    pairs = tuple(wanted)
    names = [name for name, _ in pairs]
    return tuple((name, escape(value, names[:n])) for n, (name, value) in enumerate(pairs))


def parse_flags(words: Iterable[object]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each `--name=value`, `--name value` and `--name`."""
    texts = [unescape(str(word)) for word in words]
    for word, following in zip(texts, (*texts[1:], "-"), strict=True):
        name, has_value, value = word.lstrip("-").partition("=")
        if word.startswith("-"):
            yield name, value if has_value else "true" if following.startswith("-") else following
