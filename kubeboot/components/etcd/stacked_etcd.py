"""Stacked etcd: its data directory, and its static pod as kubeadm writes it."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import availability, static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod, Volume
from kubeboot.components.etcd import data, local_member, set_aside
from kubeboot.config import derived, etcd_flags, memory
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT
from kubeboot.migrations import manifests
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.steps import files
from kubeboot.steps.restarts import INPUTS_ANNOTATION

METRICS_PORT = local_member.METRICS_PORT
MANIFEST = "etcd/manifest"
CERTIFICATES = f"{PKI_DIR}/etcd"
ADVERTISED = "kubeadm.kubernetes.io/etcd.advertise-client-urls"
"""kubeadm finds the members by this annotation."""


class EnsureDataDir(files.EnsureDir):
    """etcd's data directory, readable by root only.

    The step is blocked if the directory holds another etcd's data, or if this machine's own data is missing,
    or if `pod` would not find its log.
    """

    pod: StaticPod = dataclasses.field(repr=False)
    mode: int = 0o700
    owns_content: bool = True
    may_start_anew: bool = False
    """The machine is joining other members, which have the data that it has lost."""
    is_known: bool = False
    """The data has been compared with that of the other members."""

    def check(self, view: View, values: Values) -> Check:
        missing = data.find_missing(view.host)
        if missing is not None and not (self.may_start_anew and missing.is_replaceable):
            return Blocked(missing.message, missing.hint, missing.reason)
        if view.host.stat(f"{self.path}/member") and not (self.is_known or self._is_own(view.host)):
            return Blocked(
                f"{self.path} holds the data of another etcd cluster or member",
                hint=f"run `{set_aside.COMMAND}` on {self.on}, which keeps the data, and then run the same "
                "command again",
                reason="KB_ETCD_DATA",
            )
        return self._check_log(view.host) or super().check(view, values)

    def _check_log(self, host: HostView) -> Blocked | None:
        """The marker would stay beside the former log, and so would not keep etcd from starting empty."""
        current, wanted = local_member.find_log_directory(host, self.path), log_directory(self.pod, self.path)
        if current == wanted or not local_member.list_files(host, current):
            return None
        return Blocked(
            f"etcd would look for its write-ahead log in {wanted} instead of {current}, and so start empty",
            hint=f"set `wal-dir` in etcd.extraArgs, and its volume, so that the log stays in {current}; to "
            "use another disk, move the data there and mount it at the same path",
            reason="KB_DATA_LOCATION",
        )

    def _is_own(self, host: HostView) -> bool:
        """Return whether the data is this member's. The marker proves that, except during a repair."""
        if host.stat(self.pod.path) is not None:
            return True
        is_marked = data.marked_directory(host) == self.path.rstrip("/")
        return is_marked and host.stat(local_member.NOTE_FILE) is None


class EnsureEtcd(EnsureStaticPod):
    """etcd's manifest. Its undo also removes the data that etcd writes.

    A manifest that lacks only the data marker is no reason to restart etcd.
    The new manifest is then stored as a pending file and installed before etcd's next start.
    """

    data_dir: str

    def exact_file(self) -> str | None:
        """Return None, because a script may still replace the manifest with the pending one."""
        return None

    def check(self, view: View, values: Values) -> Check:
        if not self._lacks_marker(view.host):
            return super().check(view, values)
        path = data.waiting_manifest(view.host)
        is_there = view.host.read(path) == self._manifest(view.host, view.host.read(self.pod.path))
        return (
            Ok()
            if is_there
            else Drift(f"write {path}, which becomes etcd's manifest at its next start", no_impact=True)
        )

    def undo(self, view: View) -> Sequence[Undo]:
        path = data.waiting_manifest(view.host) if self._lacks_marker(view.host) else self.pod.path
        log_dir = log_directory(self.pod, self.data_dir)
        is_inside = log_dir.startswith(f"{self.data_dir.rstrip('/')}/")
        trees = (self.data_dir,) if is_inside else (self.data_dir, log_dir)
        return (*files.undo_path(view, path), *(undo for at in trees for undo in files.undo_tree(view, at)))

    def apply(self, target: Target, values: Values) -> None:
        path = data.waiting_manifest(target.host)
        if self._lacks_marker(target.host):
            manifest = self._manifest(target.host, target.host.read(self.pod.path))
            target.host.write(path, manifest, 0o600)
        else:
            target.host.remove(path)
            super().apply(target, values)

    def is_current(self, host: HostView) -> bool:
        return super().is_current(host) or self._lacks_marker(host)

    def _manifest(self, host: HostView, current: bytes | None) -> bytes:
        """Keep the current manifest if kubeboot wrote it and etcd would behave the same with a new one."""
        wanted = super()._manifest(host, current)
        if current is None or current == wanted:
            return wanted
        digests = [host.sha256(path) for path in self.pod.inputs]
        if not static_pod.is_as_written(current.decode(errors="replace"), digests):
            return wanted
        ignored = static_pod.FIRST_START if host.stat(f"{self.data_dir}/member") else ()
        return current if _normalized(current, ignored) == _normalized(wanted, ignored) else wanted

    def _lacks_marker(self, host: HostView) -> bool:
        """Return whether the manifest is current except for the marker."""
        unmarked = dataclasses.replace(self, pod=manifests.without_data_marker(self.pod))
        current = host.read(self.pod.path)
        return current is not None and current == unmarked._manifest(host, current)


def _normalized(manifest: bytes, ignored_flags: tuple[str, ...]) -> object:
    """Return the pod without its digest and with its flags sorted by name.

    The values of a repeated flag keep their order, because the last one wins.
    """
    pod = yaml_text.load_untrusted(manifest)
    pod["metadata"]["annotations"].pop(INPUTS_ANNOTATION, None)
    container = pod["spec"]["containers"][0]
    words = [word for word in map(str, container.get("command", ())) if not word.startswith(ignored_flags)]
    if all(word.startswith("-") for word in words[1:]):  # a patch may give a value as a separate word
        words.sort(key=lambda word: word.partition("=")[0])
    container["command"] = words
    return pod


def manifest_refs(spec: ClusterSpec) -> frozenset[StepRef]:
    """Return the step that precedes everything that needs etcd, or none if etcd runs on other machines."""
    return frozenset({MANIFEST} if spec.etcd.external is None else ())


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Return the steps for the data directory and the manifest, or none if etcd runs on other machines."""
    if spec.etcd.external is not None:
        return ()
    etcd_pod = pod(spec, node, catalog.image("etcd").name)
    started = "etcd/ready" if node.role == "etcd" else "control-plane/ready"
    return (
        data_dir_step(spec.etcd.data_dir, node, etcd_pod),
        data.mark_step(node.name, spec.etcd.data_dir, {"etcd/data-dir"}),
        *data.watch_steps(node),
        EnsureEtcd(
            id=MANIFEST,
            title="Write the etcd static pod manifest",
            on=node.name,
            requires=frozenset({"pki/", data.MARKED}),
            impact=Impact.API_GAP,
            operation=availability.StopMember(node.name),
            pod=etcd_pod,
            timeout_scale=node.timeout_scale,
            keeps_timeouts=node.keeps_timeouts,
            data_dir=spec.etcd.data_dir,
            configures=static_pod.RUNS,
        ),
        data.seal_step(node.name, spec.etcd.data_dir, started),
    )


def data_dir_step(
    data_dir: str, node: NodeSettings, made: StaticPod, *, may_start_anew: bool = False
) -> Step:
    """Return the step for the data directory, which precedes the manifest of the pod `made`."""
    return EnsureDataDir(
        id="etcd/data-dir",
        title="Create etcd's data directory",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=data_dir,
        pod=made,
        may_start_anew=may_start_anew,
    )


def pod(spec: ClusterSpec, node: NodeSettings, image: str) -> StaticPod:
    """Return the etcd pod for this machine as the first member of its cluster."""
    component = derived.etcd(spec)
    flags = etcd_flags.spell(_flags(spec, node), spec.kubernetes_version)
    etcd = StaticPod(
        name="etcd",
        image=image,
        command=static_pod.build_command("etcd", flags, component.extra_args),
        port=METRICS_PORT,
        probes=static_pod.build_probes("/livez", "/readyz", "/readyz"),
        volumes=_volumes(spec),
        variables=memory.variables(spec) if node.role == "control_plane" else (),
        requests=(("cpu", "100m"), ("memory", "100Mi")),
        inputs=(f"{CERTIFICATES}/ca.crt",),
        probe_host=loopback(node.address),
        probe_scheme="HTTP",
        annotations=((ADVERTISED, addresses.url(node.address, CLIENT_PORT)),),
    )
    if node.role == "control_plane":
        etcd = static_pod.with_idle_probes(etcd, spec)
    return static_pod.with_patches(static_pod.with_user_settings(etcd, component), spec, node.address)


def log_directory(pod: StaticPod, data_dir: str) -> str:
    """Return the host directory of the pod's write-ahead log, including the user's flags and patches."""
    if not (pod.patches or "wal" in str((pod.command, pod.variables)).lower()):  # Rendering is slow.
        return local_member.default_log_directory(data_dir)
    manifest = pod.render("", tuple(volume.path for volume in pod.volumes))
    return local_member.log_directory(manifest.encode(), data_dir)


def peer_url(pod: StaticPod) -> str:
    """Return the pod's advertised peer URL, including the user's flags and patches."""
    flags = (word.partition("=") for word in pod.patched_command())
    return next(value for name, _, value in flags if name == "--initial-advertise-peer-urls").split(",")[0]


def _flags(spec: ClusterSpec, node: NodeSettings) -> tuple[tuple[str, str], ...]:
    local = loopback(node.address)
    client, peer = (addresses.url(node.address, port) for port in (CLIENT_PORT, PEER_PORT))
    return (
        ("name", node.name),
        ("data-dir", spec.etcd.data_dir),
        ("listen-client-urls", f"{addresses.url(local, CLIENT_PORT)},{client}"),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer),
        ("initial-advertise-peer-urls", peer),
        ("initial-cluster", f"{node.name}={peer}"),
        ("listen-metrics-urls", f"http://{addresses.join(local, METRICS_PORT)}"),
        ("cert-file", f"{CERTIFICATES}/server.crt"),
        ("key-file", f"{CERTIFICATES}/server.key"),
        ("trusted-ca-file", f"{CERTIFICATES}/ca.crt"),
        ("client-cert-auth", "true"),
        ("peer-cert-file", f"{CERTIFICATES}/peer.crt"),
        ("peer-key-file", f"{CERTIFICATES}/peer.key"),
        ("peer-trusted-ca-file", f"{CERTIFICATES}/ca.crt"),
        ("peer-client-cert-auth", "true"),
        ("snapshot-count", "10000"),
        ("feature-gates", derived.format_gates(derived.ETCD_GATES)),
        ("watch-progress-notify-interval", "5s"),
    )


def _volumes(spec: ClusterSpec) -> tuple[Volume, ...]:
    return (
        Volume("etcd-certs", CERTIFICATES, CERTIFICATES, read_only=False),
        Volume("etcd-data", spec.etcd.data_dir, spec.etcd.data_dir, read_only=False),
        Volume("etcd-data-marker", data.LINK, data.LINK, kind="File"),
    )
