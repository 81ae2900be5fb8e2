"""The etcd flags that differ between minor versions. etcd exits if it is given an unknown flag.

The data is from the upgrade guides on etcd.io, compared with etcd's source at v3.5.33, v3.6.16 and v3.7.3.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from kubeboot.config import versions

_RENAMED = (
    "bootstrap-defrag-threshold-megabytes", "compact-hash-check-time", "compaction-batch-limit",
    "compaction-sleep-interval", "corrupt-check-time", "distributed-tracing-address",
    "distributed-tracing-instance-id", "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name", "downgrade-check-time", "enable-distributed-tracing", "memory-mlock",
    "peer-skip-client-san-verification", "snapshot-catchup-entries", "warning-apply-duration",
    "warning-unary-request-duration", "watch-progress-notify-interval",
)  # fmt: skip
_GATES = {
    "compact-hash-check-enabled": "CompactHashCheck",
    "enable-lease-checkpoint": "LeaseCheckpoint",
    "enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "initial-corrupt-check": "InitialCorruptCheck",
    "stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}
_GATE_FLAGS = {gate: f"experimental-{name}" for name, gate in _GATES.items()}
_ADDED_IN_3_6 = ("log-format", "max-learners", "warning-unary-request-duration")
_VERSION_2 = (
    "enable-v2", "experimental-enable-v2v3", "proxy", "proxy-dial-timeout", "proxy-failure-wait",
    "proxy-read-timeout", "proxy-refresh-interval", "proxy-write-timeout",
)  # fmt: skip
_WITHOUT_VERSION_2 = dict.fromkeys(_VERSION_2, "remove it: Kubernetes does not use the etcd v2 API")
NEW_NAMES = {
    **{f"experimental-{name}": f"use `{name}`" for name in _RENAMED},
    **{flag: f"use etcd.featureGates.{gate}" for gate, flag in _GATE_FLAGS.items()},
}
WITHOUT_GATES = "3.5"
"""The minor version that has `experimental-…` flags in place of feature gates and of later flags."""
REMOVED: Mapping[str, Mapping[str, str]] = {
    "3.5": dict.fromkeys((*_ADDED_IN_3_6, "experimental-warning-unary-request-duration"), "remove it"),
    "3.6": _WITHOUT_VERSION_2,
    "3.7": {
        **_WITHOUT_VERSION_2,
        **NEW_NAMES,
        **dict.fromkeys(("discovery", "discovery-proxy"), "remove it: an existing cluster does not use it"),
    },
}
"""The flags that each etcd minor version lacks, with a fix that the previous minor version accepts too."""
DOUBLED: Mapping[str, Mapping[str, str]] = {
    "3.6": {
        name: NEW_NAMES[name]
        for name in ("experimental-initial-corrupt-check", "experimental-watch-progress-notify-interval")
    }
}
"""Flags that each minor version rejects in combination with their new names, which kubeboot always sets."""


def etcd_minor(kubernetes_version: str) -> str:
    """Return the etcd minor version that belongs to this Kubernetes version, such as `3.7`."""
    version = versions.parse(kubernetes_version)
    release = versions.RELEASES.get(version.minor) if version else None
    return (release or versions.RELEASES[versions.DEFAULT]).etcd


def spell(flags: Iterable[tuple[str, str]], kubernetes_version: str) -> tuple[tuple[str, str], ...]:
    """Return the flags as this Kubernetes version's etcd spells them, so one configuration fits all."""
    return without_gates(flags) if etcd_minor(kubernetes_version) == WITHOUT_GATES else tuple(flags)


def without_gates(flags: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return the flags as etcd 3.5 spells them."""
    return tuple(each for name, value in flags for each in _as_experimental(name, value))


def _as_experimental(name: str, value: str) -> Iterator[tuple[str, str]]:
    if name == "feature-gates":
        yield from ((_GATE_FLAGS[gate], is_on) for gate, is_on in read_gates(value) if gate in _GATE_FLAGS)
    else:
        yield f"experimental-{name}" if name in _RENAMED else name, value


def read_gates(value: str) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each gate in a value of `--feature-gates`."""
    items = (item.partition("=") for item in value.split(",") if item)
    return ((gate.strip(), is_on.strip()) for gate, _, is_on in items)


def lacks_gate(name: str, kubernetes_version: str) -> bool:
    """Return whether this Kubernetes version's etcd has neither feature gates nor a flag for this gate."""
    return etcd_minor(kubernetes_version) == WITHOUT_GATES and name not in _GATE_FLAGS
