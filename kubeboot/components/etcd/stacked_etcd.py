"""Stacked etcd: its data directory, and its static pod as kubeadm writes it."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Sequence

from kubeboot import render
from kubeboot.artifacts.api import Catalog
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import PKI, EnsureStaticPod, StaticPod, Volume
from kubeboot.components.etcd import data, local_member
from kubeboot.config import derived, etcd_flags, memory
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.steps import files
from kubeboot.steps.restarts import INPUTS_ANNOTATION

METRICS_PORT = 2381
MANIFEST = "etcd/manifest"
CERTIFICATES = f"{PKI}/etcd"
ADVERTISED = "kubeadm.kubernetes.io/etcd.advertise-client-urls"
"""kubeadm finds the members by this annotation."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class EnsureDataDir(files.EnsureDir):
    """etcd's data directory, readable by root only.

    Blocked by the data of another etcd, and where this machine's own data is missing.
    """

    manifest: str
    mode: int = 0o700
    owns_content: bool = True
    may_start_anew: bool = False
    """The machine joins others, which have the data that it has lost."""

    def check(self, view: View, values: Values) -> Check:
        missing = data.find_missing(view.host)
        if missing is not None and not (self.may_start_anew and missing.is_replaceable):
            return Blocked(missing.message, missing.hint, missing.reason)
        if view.host.stat(f"{self.path}/member") and not self._is_own(view.host):
            return Blocked(
                f"{self.path} holds the data of another etcd",
                hint=f"if it is not needed, run `kubeboot reset`; else move {self.path}/member away",
                reason="KB_ETCD_DATA",
            )
        return super().check(view, values)

    def _is_own(self, host: HostView) -> bool:
        """The marker outlasts a deleted manifest. It does not count while a restore has moved that away."""
        if host.stat(self.manifest) is not None:
            return True
        link = host.stat(data.LINK)
        is_marked = link is not None and posixpath.dirname(link.target or "") == self.path.rstrip("/")
        return is_marked and host.stat(local_member.REPAIR_DIR) is None


@dataclasses.dataclass(frozen=True, kw_only=True)
class EnsureEtcd(EnsureStaticPod):
    """etcd's manifest. Its undo also removes the data that etcd writes.

    The manifest of an earlier kubeboot lacks the marker of etcd's data alone. That is no reason to restart
    etcd: the new manifest waits beside the marker, and gets into its place before etcd's next start.
    """

    data_dir: str

    def exact_file(self) -> str | None:
        """None: a script may still replace the manifest by the one that waits."""
        return None

    def check(self, view: View, values: Values) -> Check:
        if not self._lacks_marker(view.host):
            return super().check(view, values)
        path = data.waiting_manifest(view.host)
        is_there = view.host.read(path) == self._manifest(view.host, view.host.read(self.pod.path))
        return (
            Ok()
            if is_there
            else Drift(f"write {path} as etcd's manifest from its next start on", no_impact=True)
        )

    def undo(self, view: View) -> Sequence[Undo]:
        path = data.waiting_manifest(view.host) if self._lacks_marker(view.host) else self.pod.path
        return (*files.undo_path(view, path), *files.undo_tree(view, self.data_dir))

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
        """The current manifest if kubeboot wrote it and etcd would behave the same with a new one."""
        wanted = super()._manifest(host, current)
        if current is None or current == wanted:
            return wanted
        digests = [host.sha256(path) for path in self.pod.inputs]
        if not static_pod.is_as_written(current.decode(errors="replace"), digests):
            return wanted
        ignored = static_pod.FIRST_START if host.stat(f"{self.data_dir}/member") else ()
        return current if _normalized(current, ignored) == _normalized(wanted, ignored) else wanted

    def _lacks_marker(self, host: HostView) -> bool:
        """Whether the manifest is as an earlier kubeboot writes it, and else current."""
        volumes = tuple(volume for volume in self.pod.volumes if volume.path != data.LINK)
        earlier = dataclasses.replace(self.pod, volumes=volumes)
        current = host.read(self.pod.path)
        return current is not None and current == dataclasses.replace(self, pod=earlier)._manifest(
            host, current
        )


def _normalized(manifest: bytes, ignored_flags: tuple[str, ...]) -> object:
    """The pod without its digest, and with its flags sorted by name.

    Earlier versions ordered the flags differently in `init` and `up`. The values of a repeated flag keep
    their order, because the last one wins.
    """
    pod = render.load_untrusted(manifest)
    pod["metadata"]["annotations"].pop(INPUTS_ANNOTATION, None)
    container = pod["spec"]["containers"][0]
    words = [word for word in map(str, container.get("command", ())) if not word.startswith(ignored_flags)]
    if all(word.startswith("-") for word in words[1:]):  # a patch may give a value as a separate word
        words.sort(key=lambda word: word.partition("=")[0])
    container["command"] = words
    return pod


def manifest_refs(spec: ClusterSpec) -> frozenset[StepRef]:
    """The step before everything that needs etcd; none where etcd runs on other machines."""
    return frozenset({MANIFEST} if spec.etcd.external is None else ())


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """The data directory and the manifest, before the kubelet; none where etcd runs on other machines."""
    if spec.etcd.external is not None:
        return ()
    etcd_pod = pod(spec, node, catalog.image("etcd").name)
    return (
        data_dir_step(spec, node, etcd_pod),
        data.mark_step(node.name, spec.etcd.data_dir, {"etcd/data-dir"}),
        *data.watch_steps(node),
        EnsureEtcd(
            id=MANIFEST,
            title="Write etcd's static pod",
            on=node.name,
            requires=frozenset({"pki/", data.MARKED}),
            impact=Impact.API_GAP,
            pod=etcd_pod,
            timeout_scale=node.timeout_scale,
            keeps_timeouts=node.keeps_timeouts,
            data_dir=spec.etcd.data_dir,
            configures=static_pod.RUNS,
        ),
    )


def data_dir_step(
    spec: ClusterSpec, node: NodeSettings, made: StaticPod, *, may_start_anew: bool = False
) -> Step:
    """The step for the data directory, which comes before the manifest of `made`."""
    return EnsureDataDir(
        id="etcd/data-dir",
        title="Create etcd's data directory",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=spec.etcd.data_dir,
        manifest=made.path,
        may_start_anew=may_start_anew,
    )


def pod(spec: ClusterSpec, node: NodeSettings, image: str) -> StaticPod:
    """etcd on this machine, as the first member of its cluster."""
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
    return static_pod.with_patches(static_pod.with_user_settings(etcd, component), spec)


def peer_url(pod: StaticPod) -> str:
    """Where the other members find this one, by its first start's flags and the user's."""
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
