"""The kubelet's merged configuration, and the drop-in that preserves a machine's custom settings."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kubeboot.cluster.setup import existing_settings
from kubeboot.components.effective.kubelet import Kubelet, find_files
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import component_schema, derived
from kubeboot.config.derived import value_at
from kubeboot.config.patches import json_patch
from kubeboot.config.rules import kubelet_and_proxy
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.operations.adopt.comparison import component_config, intended
from kubeboot.operations.adopt.comparison.differences import Difference, Rule, Subject, between, find_rule
from kubeboot.operations.adopt.installers import certificate_directory
from kubeboot.preflight.model import read_each

_KIND = "KubeletConfiguration"
_SUBJECT = Subject(
    intended.KUBELET_CONFIG,
    "KubeletSetting",
    f"kubeboot's kubelet reads {kubelet_service.CONFIG_DIR}/*.conf: correct these files or move them",
)
_EVICTION_HARD = {
    "memory.available": "100Mi",
    "nodefs.available": "10%",
    "nodefs.inodesFree": "5%",
    "imagefs.available": "15%",
    "imagefs.inodesFree": "5%",
}
"""The kubelet fills these in before it reads drop-ins, so a drop-in adds to them."""
_GROUPS = (
    frozenset({"serializeImagePulls", "maxParallelImagePulls", "--serialize-image-pulls"}),
    frozenset(
        {"serverTLSBootstrap", "tlsCertFile", "tlsPrivateKeyFile", "--tls-cert-file", "--cloud-provider"}
        | {"--rotate-server-certificates", derived.ASKS_FOR_CERTIFICATE}
    ),
    frozenset({"crashLoopBackOff", "KubeletCrashLoopBackOffMax"}),
)
"""Settings that only work together. If the user has set one, or has disabled its feature gate, its whole
group is preserved.

A cloud provider gives a Node addresses that kubeboot has no record of and signs no certificates for.
"""


def read(host: HostView, kubelet: Kubelet, version: str, planned: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the fields that are set once the kubelet has merged its files, except unknown ones."""
    paths = find_files(host, kubelet, planned)
    stored = batch_reads.fetch_and_read(host, lambda: read_each(host.read, paths))
    linked = certificate_directory.find(host)
    texts = (
        certificate_directory.with_usual_paths(planned.get(path, stored[path] or b""), linked)
        for path in paths
    )
    base, *drop_ins = map(existing_settings.read_fields, texts)
    merged = functools.reduce(json_patch.merge, drop_ins, with_early_defaults(base))
    known = component_schema.for_version(version).types[_KIND].keys() - {"apiVersion", "kind"}
    return component_config.without_zeros({name: value for name, value in merged.items() if name in known})


def with_early_defaults(base: Mapping[str, Any]) -> dict[str, Any]:
    """Add the defaults that depend on the main file's other fields and that drop-ins do not change."""
    fields = component_config.without_zeros(base)
    if "evictionHard" not in fields or fields.get("mergeDefaultEvictionSettings"):
        fields["evictionHard"] = json_patch.merge(_EVICTION_HARD, fields.get("evictionHard", {}))
    if "nodeStatusUpdateFrequency" in fields:
        fields.setdefault("nodeStatusReportFrequency", fields["nodeStatusUpdateFrequency"])
    return fields


def compare(before: Mapping[str, Any], after: Mapping[str, Any], version: str) -> list[Difference]:
    """Return all differences between two merged configurations."""
    defaults = {"serverTLSBootstrap": False, **component_schema.for_version(version).defaults[_KIND]}
    return list(component_config.without_defaults(between(_SUBJECT, before, after), defaults))


def keeping_settings(
    differences: Iterable[Difference], kubelet: Kubelet, shared: Mapping[str, Any], requested: Sequence[Rule]
) -> dict[str, Any]:
    """Return the drop-in that reverts the unwanted differences. A value of None removes a field.

    A requested setting replaces the cluster's `shared` value, but not one that only this machine has.
    """
    usual = with_early_defaults(shared)
    unrequested = [
        each
        for each in differences
        if not find_rule(each, requested) or each.before != value_at(usual, each.path)
    ]
    lost = [each for each in unrequested if not find_rule(each, intended.CHANGES)]
    chosen = {*(each.path[0] for each in lost), *(flag for flag, value in kubelet.flags.items() if value)}
    gates = {each.path[-1]: each.before for each in lost if each.path[0] == "featureGates"}
    chosen |= {
        gate
        for gate, is_on in derived.kubelet_gates({"featureGates": gates}, kubelet.pairs).items()
        if not is_on
    }
    grouped = {name for group in _GROUPS if group & chosen for name in group}
    settings: dict[str, Any] = {}
    for each in unrequested:
        if each in lost or each.path[0] in grouped:
            parent = functools.reduce(
                lambda fields, name: fields.setdefault(name, {}), each.path[:-1], settings
            )
            parent[each.path[-1]] = each.before
    return settings


def find_invalid(fields: Mapping[str, Any], kubelet: Kubelet, spec: ClusterSpec) -> set[str]:
    """Return the reasons why a kubelet would not start with this configuration and its feature gate flags."""
    managed = {name.partition(".")[0] for name in kubelet_and_proxy.managed_kubelet_fields(spec)}
    settings = {name: value for name, value in fields.items() if name not in managed}
    settings["featureGates"] = derived.kubelet_gates(fields, kubelet.pairs)
    return {
        str(each) for each in kubelet_and_proxy.check_kubelet(spec.model_copy(update={"kubelet": settings}))
    }
