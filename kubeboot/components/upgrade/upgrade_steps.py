"""The steps that only an upgrade has: copies of executables, cordons and gates."""

from __future__ import annotations

import base64
import dataclasses
import json
import re
from collections.abc import Iterator, Mapping

from kubeboot.artifacts.api import Binary, Catalog, Image, Source
from kubeboot.components.cluster import addons
from kubeboot.components.node import drain
from kubeboot.components.runtime import crictl
from kubeboot.config import containerd
from kubeboot.engine import last_working
from kubeboot.engine.last_working import STAGED_DIR
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import kubelet_version
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.records.upgrade_record import CORDONED, held_until
from kubeboot.migrations.artifacts import LATER_BINARIES, LOWERED_BINARIES, LOWERED_IMAGES
from kubeboot.steps import artifacts, waits

# The catalogs of the old version, which allow a rollback without a bundle or a download.

CATALOGS = "kubeboot-upgrade"
"""The ConfigMap with one key for each architecture."""


class KeepCatalogs(Step):
    """Stores the catalogs of what the machines had installed before the upgrade in the cluster."""

    catalogs: Mapping[str, Catalog]
    """The catalogs by architecture."""

    def check(self, view: View, values: Values) -> Check:
        return Ok() if read_catalogs(view.api) == dict(self.catalogs) else Drift("store the old catalog")

    def apply(self, target: Target, values: Values) -> None:
        data = {f"{arch}.json": _encode(catalog) for arch, catalog in self.catalogs.items()}
        meta = {"name": CATALOGS, "namespace": KUBE_SYSTEM}
        target.api.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": data})


def read_catalogs(api: ApiView) -> dict[str, Catalog]:
    """Return the catalogs that `KeepCatalogs` stored, or none if this version cannot read them."""
    config_map = api.get("v1", "ConfigMap", CATALOGS, KUBE_SYSTEM) or {}
    try:
        return {
            name.removesuffix(".json"): Catalog.from_data(json.loads(base64.b64decode(text)))
            for name, text in (config_map.get("data") or {}).items()
        }
    except (ValueError, TypeError, KeyError):
        return {}


def _encode(catalog: Catalog) -> str:
    return base64.b64encode(json.dumps(dataclasses.asdict(catalog), sort_keys=True).encode()).decode()


def read_installed(host: HostView, version: str, wanted: Catalog) -> Catalog:
    """Return the machine's installed executables and images of `version` that correspond to `wanted`.

    Images of earlier versions and of the wanted version may be present too. A running image is preferred,
    then a pinned one; the wanted image is used only if there is no other. Likewise, a wanted executable is
    used if none is installed at its path, because an adopted machine has containerd elsewhere. So is one
    with a lowered pin, of which each machine keeps its own version.
    """
    binaries = tuple(
        Binary(binary.name, version, sha256, stat.size, binary.path)
        if (binary.name, binary.version) not in LOWERED_BINARIES
        and (sha256 := host.sha256(binary.path))
        and (stat := host.stat(binary.path))
        else binary
        for binary in wanted.binaries
        if binary.name not in LATER_BINARIES  # these may differ between machines, so a rollback keeps them
    )
    found, running = host.images(), {each.image for each in host.containers() if each.pid}
    images = []
    for image in wanted.images:
        same = [other for other in found if _repository(other.name) == _repository(image.name)]
        same.sort(
            key=lambda each: (
                running.isdisjoint({each.name, each.id} - {""}),
                not each.pinned,
                each.name == image.name,
            )
        )
        for other in same[:1]:
            images.append(Image(image.component, other.name, other.digest))
    return Catalog(version, wanted.arch, binaries, tuple(images))


# Staged executables: new ones are copied before a machine is upgraded, and old ones are kept for rollback.


class StageBinaries(Step):
    """Stages copies of the executables that will be installed, and of the ones that they replace.

    A reset removes them with the journal's directory.
    """

    binaries: tuple[Binary, ...]
    source: Source = dataclasses.field(repr=False, compare=False)

    def check(self, view: View, values: Values) -> Check:
        missing = [binary.name for binary, _ in self._missing(view.host)]
        return Drift(f"copy {', '.join(missing)}") if missing else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        host.mkdir(STAGED_DIR, 0o700)
        for binary, current in tuple(self._missing(host)):
            old, new = last_working.staged_path(current), last_working.staged_path(binary.sha256)
            if current and host.stat(old) is None:
                host.copy_file(binary.path, old, current)
            if host.stat(new) is None:
                host.put(new, self.source.binary(binary), binary.sha256, 0o755)

    def _missing(self, host: HostView) -> Iterator[tuple[Binary, str]]:
        """Yield the binaries to replace that lack a copy, each with the checksum of the current file."""
        for binary in self.binaries:
            if binary.name == crictl.NAME and crictl.is_user_managed(host, binary.path):
                continue
            if artifacts.has_newer(host, binary):
                continue
            current = host.sha256(binary.path) or ""
            sums = (current, binary.sha256) if current else (binary.sha256,)
            if current != binary.sha256 and any(
                host.stat(last_working.staged_path(each)) is None for each in sums
            ):
                yield binary, current


class RemoveStagedBinaries(Step):
    """Removes the staged executables that a rollback does not need."""

    kept: frozenset[str]
    """The SHA-256 checksums of the executables to keep."""

    def check(self, view: View, values: Values) -> Check:
        count = len(self._unused(view.host))
        return Drift(f"remove {count} copies of executables", "remove", no_impact=True) if count else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in self._unused(target.host):
            target.host.remove(f"{STAGED_DIR}/{name}")

    def _unused(self, host: HostView) -> tuple[str, ...]:
        return tuple(name for name in host.listdir(STAGED_DIR) if name not in self.kept)


class UnpinImages(Step):
    """Unpins the images of other versions, so that the kubelet can remove them when it needs the space."""

    images: tuple[str, ...]
    """The names of the current images."""

    def check(self, view: View, values: Values) -> Check:
        old = self._old(view.host)
        return Drift(f"unpin {', '.join(old)}", "change", no_impact=True) if old else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in self._old(target.host):
            target.host.pin_image(name, pinned=False)

    def _old(self, host: HostView) -> tuple[str, ...]:
        """Return the old pinned images, except the pause image that an adopted containerd is set to use."""
        repositories = {_repository(name) for name in self.images}
        kept = re.findall(r"[^'\"\s]+", host.runtime_config()) if host.stat(containerd.KEPT) else ()
        used = {*self.images, *map(LOWERED_IMAGES.get, self.images), *kept}
        return tuple(
            image.name
            for image in host.images()
            if image.pinned and image.name not in used and _repository(image.name) in repositories
        )


def _repository(image: str) -> str:
    return image.partition("@")[0].rpartition(":")[0]


# An upgrade uncordons only the Nodes that it cordoned itself.


class HoldPods(Step):
    """Cordons the Node until its machine has this version.

    The machine was down and cannot pull the new kube-proxy image, so Services would not work on it.
    """

    node: str
    version: str

    def check(self, view: View, values: Values) -> Check:
        node = view.api.get("v1", "Node", self.node)
        if node is None or held_until(node) == self.version:
            return Ok()
        is_marked = CORDONED in (node["metadata"].get("annotations") or {})
        is_theirs = node["spec"].get("unschedulable") and not is_marked
        return Ok() if is_theirs else Drift(f"cordon {self.node} until it has {self.version}", "change")

    def apply(self, target: Target, values: Values) -> None:
        drain.cordon(target.api, self.node, CORDONED, self.version)


class Uncordon(Step):
    """Uncordons the Node if the upgrade cordoned it."""

    node: str
    version: str
    """The version that the machines have after this run."""

    def check(self, view: View, values: Values) -> Check:
        node = view.api.get("v1", "Node", self.node)
        return Drift(f"uncordon {self.node}", "change") if node and may_uncordon(node, self.version) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        drain.uncordon(target.api, self.node, CORDONED)


def may_uncordon(node: Object, version: str) -> bool:
    """Return whether an upgrade cordoned the Node and no longer needs to keep it cordoned."""
    if held_until(node):
        return kubelet_version(node) == version
    return CORDONED in (node["metadata"].get("annotations") or {})


# Gates: what must hold before the next machine or stage.


@dataclasses.dataclass(frozen=True)
class NodeUpgraded(waits.NodeReady):
    """Waits until the Node is Ready with this kubelet version and its network pods are Ready too."""

    version: str = ""
    agents: frozenset[tuple[str, str]] = frozenset()
    """The pod network's DaemonSets, apart from built-in ones."""

    @property
    def sentence(self) -> str:
        return f"{self.name} to be Ready with {self.version}"

    def check_node(self, node: Object, view: View) -> str | None:
        running = kubelet_version(node)
        if running != self.version:
            return f"its kubelet reports {running or 'no version'}"
        return super().check_node(node, view) or self._waiting_pod(view)

    def _waiting_pod(self, view: View) -> str | None:
        own = addons.daemon_sets() | self.agents
        pods = (pod for pod, owner in daemon_pods(view.api, self.name) if owner in own)
        waiting = next((pod for pod in pods if not object_status.is_ready(pod)), None)
        return f"{full_name(waiting)} is not Ready" if waiting else None


def daemon_pods(api: ApiView, node: str) -> Iterator[tuple[Object, tuple[str, str]]]:
    """Yield a Node's non-terminating DaemonSet pods, each with its DaemonSet's namespace and name."""
    for pod in drain.pods_on_node(api, node):
        meta = pod["metadata"]
        for owner in meta.get("ownerReferences") or ():
            if owner["kind"] == "DaemonSet" and "deletionTimestamp" not in meta:
                yield pod, (meta["namespace"], owner["name"])


@dataclasses.dataclass(frozen=True)
class DaemonSetsRolledOut:
    """Waits until every Ready Node runs the current pods of kubeboot's DaemonSets."""

    deadline: float = 600.0
    sentence: str = "kube-proxy and flannel to be replaced on every Node"
    names: frozenset[tuple[str, str]] = frozenset()
    """The DaemonSets to wait for instead of the built-in ones."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return next(_unfinished_rollouts(view.api, self.names or addons.daemon_sets(), own=True), None)

    def explain(self, view: View) -> str:
        return "see `kubectl get daemonsets,pods -A -o wide`"


def _unfinished_rollouts(api: ApiView, names: frozenset[tuple[str, str]], *, own: bool) -> Iterator[str]:
    """Describe the unfinished rollouts in system namespaces, of these DaemonSets or of all others."""
    silent = waits.count_silent_nodes(api)
    for each in (
        each for namespace in SYSTEM_NAMESPACES for each in api.list("apps/v1", "DaemonSet", namespace)
    ):
        meta, status = each["metadata"], each.get("status", {})
        if ((meta["namespace"], meta["name"]) in names) is not own:
            continue
        wanted = status.get("desiredNumberScheduled", 0) - silent
        done = min(status.get("updatedNumberScheduled", 0), status.get("numberAvailable", 0))
        if not object_status.is_observed(each):
            yield f"{full_name(each)}: the DaemonSet controller has not observed the change yet"
        elif done < wanted:
            by_hand = each.get("spec", {}).get("updateStrategy", {}).get("type") == "OnDelete"
            note = " (updateStrategy is OnDelete, so delete the old pods manually)" if by_hand else ""
            yield f"{full_name(each)}: {done} of {wanted} pods are replaced{note}"


# The upgrade does not wait for user-managed DaemonSets, because their rollouts may never complete.


def describe_other_daemon_sets(api: ApiView) -> str:
    """Describe the unfinished rollouts of user-managed DaemonSets in system namespaces, or return ""."""
    return "; ".join(_unfinished_rollouts(api, addons.daemon_sets(), own=False))


def describe_other_pods(api: ApiView, node: str) -> str:
    """List the pods of user-managed DaemonSets on a Node that are not Ready, or return ""."""
    others = (pod for pod, owner in daemon_pods(api, node) if owner not in addons.daemon_sets())
    return shortened([full_name(pod) for pod in others if not object_status.is_ready(pod)])
