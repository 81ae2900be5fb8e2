"""What flannel's WireGuard backend needs on a machine: a place for its key, and routes that prevent leaks."""

from __future__ import annotations

from kubeboot.base import templating
from kubeboot.components.network import flannel_backends
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.routes import has_blackhole
from kubeboot.steps import files, units

KEY_DIR = "/var/lib/kubeboot-wireguard"
KEY_FILE = f"{KEY_DIR}/key"
"""flannel generates the key. In its default location under /run, every boot would replace it."""
UNIT = "kubeboot-pod-blackhole.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"


def is_used(spec: ClusterSpec) -> bool:
    """Return whether the cluster's flannel uses WireGuard."""
    return flannel_backends.is_used(spec) and flannel_backends.of(spec) is flannel_backends.WIREGUARD


class EnsureBlackhole(units.EnsureActive):
    """The unit has run, and its routes still exist."""

    ranges: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        unit_check = super().check(view, values)
        if not isinstance(unit_check, Ok):
            return unit_check
        lost = ", ".join(each for each in self.ranges if not has_blackhole(view.host, each))
        return Drift(f"add the blackhole route for {lost} again", "change") if lost else Ok()


class RemoveWireGuard(Step):
    """The key and the unit with its routes do not exist."""

    def check(self, view: View, values: Values) -> Check:
        paths = " and ".join(path for path in (UNIT_FILE, KEY_DIR) if view.host.stat(path))
        return Drift(f"remove {paths}", "remove") if paths else Ok()

    def apply(self, target: Target, values: Values) -> None:
        units.remove_unit(target.host, UNIT)
        target.host.remove_tree(KEY_DIR)


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for a Node with flannel. They belong to a phase that precedes the kubelet."""
    if not node.is_node:
        return ()
    if not is_used(spec):
        title = "Check for unused WireGuard files"
        return (RemoveWireGuard(id="kernel/wireguard-unused", title=title, on=node.name),)
    ranges = spec.networking.pod_ranges
    key_directory = files.EnsureDir(
        id="kernel/wireguard-key",
        title="Create the directory for the WireGuard key",
        on=node.name,
        path=KEY_DIR,
        mode=0o700,
        owns_content=True,
    )
    unit = files.EnsureUnitFile(
        id="kernel/wireguard-unit",
        title="Write the service that drops unencrypted pod traffic",
        on=node.name,
        path=UNIT_FILE,
        data=templating.template(f"systemd/{UNIT}.j2", ranges=ranges).encode(),
        unit=UNIT,
    )
    blackhole = EnsureBlackhole(
        id="kernel/wireguard-blackhole",
        title="Drop pod traffic that cannot use WireGuard",
        on=node.name,
        requires=frozenset({unit.id}),
        triggered_by=frozenset({unit.id}),
        unit=UNIT,
        ranges=ranges,
    )
    return (key_directory, unit, blackhole)
