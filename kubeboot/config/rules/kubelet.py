"""Rules for KubeletConfiguration, which reject settings that prevent the kubelet from starting.

They follow the kubelet's pkg/kubelet/apis/config/validation and the checks of its eviction, CPU, memory and
container log managers.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Collection, Iterator, Mapping
from decimal import Decimal
from typing import Any

from kubeboot.config import derived, syntax
from kubeboot.config.problems import Problem, did_you_mean, quote_value
from kubeboot.config.rules.settings import ComponentSettings, Rule, check

_COUNT = (0, math.inf)
_RANGES: Mapping[str, tuple[float, float]] = {
    "containerLogMaxFiles": (2, math.inf),
    "containerLogMaxWorkers": (1, math.inf),
    "eventBurst": _COUNT,
    "eventRecordQPS": _COUNT,
    "imageGCHighThresholdPercent": (0, 100),
    "imageGCLowThresholdPercent": (0, 100),
    "iptablesDropBit": (0, 31),
    "iptablesMasqueradeBit": (0, 31),
    "kubeAPIBurst": _COUNT,
    "kubeAPIQPS": _COUNT,
    "maxOpenFiles": _COUNT,
    "maxParallelImagePulls": (1, math.inf),
    "maxPods": _COUNT,
    "nodeLeaseDurationSeconds": _COUNT,
    "nodeStatusMaxImages": (-1, math.inf),
    "oomScoreAdj": (-1000, 1000),
    "podsPerCore": _COUNT,
    "readOnlyPort": (0, 65535),
    "registryBurst": _COUNT,
    "registryPullQPS": _COUNT,
    "tracing.samplingRatePerMillion": (0, 1_000_000),
}
_CHOICES: Mapping[str, tuple[str, ...]] = {
    "authorization.mode": ("Webhook", "AlwaysAllow"),
    "configMapAndSecretChangeDetectionStrategy": ("Watch", "Cache", "Get"),
    "cpuManagerPolicy": ("none", "static"),
    "hairpinMode": ("promiscuous-bridge", "hairpin-veth", "none"),
    "imagePullCredentialsVerificationPolicy": (
        "NeverVerify", "NeverVerifyPreloadedImages", "NeverVerifyAllowlistedImages", "AlwaysVerify",
    ),
    "logging.format": ("text", "json"),
    "memoryManagerPolicy": ("None", "Static"),
    "memoryReservationPolicy": ("None", "TieredReservation"),
    "memorySwap.swapBehavior": ("NoSwap", "LimitedSwap"),
    "topologyManagerPolicy": ("none", "best-effort", "restricted", "single-numa-node"),
    "topologyManagerScope": ("container", "pod"),
}  # fmt: skip
_GATED: Mapping[str, str] = {
    "crashLoopBackOff.maxContainerRestartPeriod": "KubeletCrashLoopBackOffMax",
    "defaultPodSysctls": "DefaultPodSysctls",
    "imagePullCredentialsVerificationPolicy": "KubeletEnsureSecretPulledImages",
    "memorySwap.swapBehavior": "NodeSwap",
    "preloadedImagesVerificationAllowlist": "KubeletEnsureSecretPulledImages",
    "serverTLSBootstrap": derived.ASKS_FOR_CERTIFICATE,
    "shutdownGracePeriodByPodPriority": "GracefulNodeShutdownBasedOnPodPriority",
}
_ENFORCED = (
    "pods", "system-reserved", "kube-reserved", "system-reserved-compressible", "kube-reserved-compressible",
    "none",
)  # fmt: skip
_SIGNALS = (
    "memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available", "imagefs.inodesFree",
    "containerfs.available", "containerfs.inodesFree", "allocatableMemory.available", "pid.available",
)  # fmt: skip
_RESERVABLE = ("cpu", "memory", "ephemeral-storage", "pid")
_KUBEBOOT_DEFAULTS = {"serializeImagePulls": False}
"""Defaults of kubeboot that differ from the kubelet's, and that a rule checks."""
_DEFAULT_EVICTION = "100Mi"
"""The default of memory.available in evictionHard."""


def _seconds(text: object) -> float:
    return (syntax.parse_go_duration(text) if isinstance(text, str) else None) or 0.0


def _is_zero_or_a_second(text: object) -> bool:
    return _seconds(text) == 0 or _seconds(text) >= 1


def _enforces(part: str) -> Callable[[Collection[str], str], bool]:
    """Enforcing a reservation needs the name of its cgroup."""
    return lambda enforced, cgroup: bool(cgroup) or not {part, f"{part}-compressible"} & set(enforced)


def _amount(resources: Mapping[str, str] | None, name: str) -> Decimal:
    return syntax.parse_quantity((resources or {}).get(name, "0")) or Decimal(0)


def _reserves_cpu(policy: str, kube: Any, system: Any, cpus: str | None) -> bool:  # noqa: ANN401
    return policy != "static" or bool(cpus) or _amount(kube, "cpu") + _amount(system, "cpu") > 0


def _reserves_memory(policy: str, reserved: Any, kube: Any, system: Any, hard: Any) -> bool:  # noqa: ANN401
    """Return whether the sum of reservedMemory equals the memory that the node withholds from pods."""
    eviction = (hard or {"memory.available": _DEFAULT_EVICTION}).get("memory.available", "0")
    if policy != "Static" or (eviction.endswith("%") and reserved):
        return True
    limits = [node.get("limits") or {} for node in reserved or ()]
    amounts = (syntax.parse_quantity(str(limit.get("memory", 0))) or 0 for limit in limits)
    kept = _amount(kube, "memory") + _amount(system, "memory") + (syntax.parse_quantity(eviction) or 0)
    return sum(amounts, Decimal(0)) == kept


_RULES = (
    Rule(("imageGCHighThresholdPercent", "imageGCLowThresholdPercent"), lambda high, low: low < high,
         "imageGCHighThresholdPercent, {0}, must be higher than imageGCLowThresholdPercent, {1}",
         "set both"),
    Rule(("imageMaximumGCAge", "imageMinimumGCAge"),
         lambda most, least: _seconds(most) == 0 or _seconds(most) > _seconds(least),
         "imageMaximumGCAge, {0}, must be longer than imageMinimumGCAge, {1}"),
    Rule(("imageMinimumGCAge",), lambda age: _seconds(age) >= 0, "must not be negative"),
    Rule(("serializeImagePulls", "maxParallelImagePulls"), lambda one, many: not one or (many or 1) <= 1,
         "serializeImagePulls pulls one image at a time, but maxParallelImagePulls is {1}",
         "keep one of them"),
    Rule(("shutdownGracePeriodCriticalPods", "shutdownGracePeriod"),
         lambda critical, all_: _seconds(critical) <= _seconds(all_),
         "shutdownGracePeriodCriticalPods, {0}, must not be longer than shutdownGracePeriod, {1}",
         "increase shutdownGracePeriod, the time for all pods"),
    Rule(("shutdownGracePeriod",), _is_zero_or_a_second, "must be 0s or at least 1s"),
    Rule(("shutdownGracePeriodCriticalPods",), _is_zero_or_a_second, "must be 0s or at least 1s"),
    Rule(("shutdownGracePeriodByPodPriority", "shutdownGracePeriod"),
         lambda by_priority, all_: not by_priority or _seconds(all_) == 0,
         "cannot be used together with shutdownGracePeriod", "keep one of them"),
    Rule(("enforceNodeAllocatable",), lambda enforced: set(enforced) <= set(_ENFORCED),
         f"{{0}} may contain only {', '.join(_ENFORCED)}"),
    Rule(("enforceNodeAllocatable",), lambda enforced: len(set(enforced)) == len(enforced),
         "contains a duplicate value", "keep one of them"),
    Rule(("enforceNodeAllocatable",), lambda enforced: "none" not in enforced or len(enforced) == 1,
         "`none` cannot be combined with other values", "remove the others"),
    Rule(("enforceNodeAllocatable",),
         lambda enforced: not any({part, f"{part}-compressible"} <= set(enforced)
                                  for part in ("system-reserved", "kube-reserved")),
         "a reservation cannot be listed both with and without `-compressible`", "keep one of them"),
    Rule(("enforceNodeAllocatable", "systemReservedCgroup"), _enforces("system-reserved"),
         "`system-reserved` needs systemReservedCgroup",
         "remove `system-reserved`, or set the cgroup of system services: /system.slice"),
    Rule(("enforceNodeAllocatable", "kubeReservedCgroup"), _enforces("kube-reserved"),
         "`kube-reserved` needs kubeReservedCgroup",
         "remove `kube-reserved`, or set the cgroup of the kubelet and containerd"),
    Rule(("cgroupsPerQOS", "enforceNodeAllocatable"),
         lambda grouped, enforced: grouped or set(enforced) <= {"none"},
         "node allocatable cannot be enforced without cgroupsPerQOS",
         "also set `enforceNodeAllocatable: [none]`"),
    Rule(("reservedSystemCPUs", "systemReservedCgroup", "kubeReservedCgroup"),
         lambda cpus, *cgroups: not cpus or not any(cgroups),
         "reservedSystemCPUs cannot be used with systemReservedCgroup or kubeReservedCgroup",
         "keep one of them"),
    Rule(("cpuManagerPolicy", "kubeReserved", "systemReserved", "reservedSystemCPUs"), _reserves_cpu,
         "the static CPU manager needs CPU time that is reserved for the system",
         "add `kubeReserved: {cpu: 500m}`, or the amount that your machines need"),
    Rule(("memoryManagerPolicy", "reservedMemory", "kubeReserved", "systemReserved", "evictionHard"),
         _reserves_memory,
         "the static memory manager needs reservedMemory equal to the memory of kubeReserved, "
         "systemReserved and evictionHard together"),
    Rule(("systemCgroups", "cgroupRoot"), lambda system, root: not system or root,
         "systemCgroups needs cgroupRoot"),
    Rule(("runOnce",), lambda once: not once, "is no longer supported",
         "remove the line"),
    Rule(("cpuCFSQuotaPeriod",), lambda period: 0.001 <= _seconds(period) <= 1,
         "must be between 1ms and 1s, but is {0}"),
    Rule(("containerLogMonitorInterval",), lambda interval: _seconds(interval) >= 3,
         "must be at least 3s, but is {0}"),
    Rule(("containerLogMaxSize",), lambda size: syntax.parse_quantity(size) is not None,
         "`{0}` is not a quantity", "write it like 10Mi"),
    Rule(("crashLoopBackOff.maxContainerRestartPeriod",), lambda period: 1 <= _seconds(period or "1s") <= 300,
         "must be between 1s and 300s, but is {0}"),
    Rule(("podLogsDir",), lambda path: path.startswith("/") and "//" not in path and path.isascii()
         and not {".", ".."} & set(path.split("/")) and (path == "/" or not path.endswith("/")),
         "`{0}` must be an absolute path, without `..` or a trailing slash"),
    Rule(("enableSystemLogQuery", "enableSystemLogHandler"), lambda query, handler: not query or handler,
         "enableSystemLogQuery needs enableSystemLogHandler"),
    Rule(("memoryThrottlingFactor",), lambda factor: factor is None or 0 < factor <= 1,
         "must be greater than 0 and at most 1, but is {0}"),
    Rule(("userNamespaces.idsPerPod",),
         lambda ids: ids is None or (0 < ids < 2**32 and ids % 65536 == 0), "must be a multiple of 65536"),
    Rule(("preloadedImagesVerificationAllowlist", "imagePullCredentialsVerificationPolicy"),
         lambda images, policy: not images or policy == "NeverVerifyAllowlistedImages",
         "needs `imagePullCredentialsVerificationPolicy: NeverVerifyAllowlistedImages`"),
)  # fmt: skip


def _is_percentage(text: str) -> bool:
    try:
        return 0 <= float(text.removesuffix("%")) <= 100
    except ValueError:
        return False


def _is_threshold(text: str) -> bool:
    if text.endswith("%"):
        return _is_percentage(text)
    return (syntax.parse_quantity(text) or 0) > 0


def _is_reclaim(text: str) -> bool:
    return _is_percentage(text) and text != "0%" if text.endswith("%") else _is_amount(text)


def _is_amount(text: str) -> bool:
    quantity = syntax.parse_quantity(text)
    return quantity is not None and quantity >= 0


def _is_period(text: str) -> bool:
    seconds = syntax.parse_go_duration(text)
    return seconds is not None and seconds >= 0


_THRESHOLD = "a quantity like 500Mi, or a percentage like 10%"
_ENTRIES: Mapping[str, tuple[Collection[str], Callable[[str], bool], str]] = {
    "evictionHard": (_SIGNALS, _is_threshold, _THRESHOLD),
    "evictionSoft": (_SIGNALS, _is_threshold, _THRESHOLD),
    "evictionMinimumReclaim": (_SIGNALS, _is_reclaim, _THRESHOLD),
    "evictionSoftGracePeriod": (_SIGNALS, _is_period, "a duration like 1m30s"),
    "kubeReserved": (_RESERVABLE, _is_amount, "a quantity like 200m or 512Mi"),
    "systemReserved": (_RESERVABLE, _is_amount, "a quantity like 200m or 512Mi"),
    "qosReserved": (("memory",), lambda text: text.endswith("%") and _is_percentage(text), "a percentage"),
}
"""For each mapping: its keys, the condition for a value, and the condition in words."""


def problems(settings: ComponentSettings, broken: Collection[str]) -> Iterator[Problem]:
    """Yield the problems that prevent the kubelet from starting. Fields in `broken` are already reported."""
    schema = settings.schema
    settings = dataclasses.replace(settings, defaults={**settings.defaults, **_KUBEBOOT_DEFAULTS})
    choices = {
        **_CHOICES,
        "showHiddenMetricsForVersion": (schema.previous_minor,),
        "tlsMinVersion": schema.tls_versions,
    }
    yield from check(settings, _RULES, _RANGES, choices, _GATED, broken)
    if "tlsCipherSuites" not in broken:
        for n, suite in enumerate(settings.values.get("tlsCipherSuites") or ()):
            if suite not in schema.tls_cipher_suites:
                message = f"the kubelet {schema.minor} does not support cipher suite {quote_value(suite)}"
                yield Problem(
                    (settings.section, "tlsCipherSuites", n),
                    message,
                    did_you_mean(suite, schema.tls_cipher_suites),
                )
    for field, (keys, is_valid, words) in _ENTRIES.items():
        entries = {} if field in broken else settings.values.get(field) or {}
        for key, value in entries.items():
            if key not in keys:
                fix = did_you_mean(key, keys) or f"known: {', '.join(keys)}"
                yield Problem((settings.section, field, key), f"`{key}` is not allowed here", fix)
            elif not is_valid(value):
                yield Problem((settings.section, field, key), f"must be {words}, but is {quote_value(value)}")
    if not {"evictionSoft", "evictionSoftGracePeriod"} & set(broken):
        soft, periods = (
            settings.values.get(name) or {} for name in ("evictionSoft", "evictionSoftGracePeriod")
        )
        for signal, threshold in soft.items():
            if signal in _SIGNALS and signal not in periods and threshold not in ("0%", "100%"):
                fix = f"add `evictionSoftGracePeriod: {{{signal}: 1m30s}}`"
                yield Problem((settings.section, "evictionSoft", signal), "needs a grace period", fix)
