"""The init benchmark's report: medians, ratios, kubeboot's time breakdown, and a JSON summary."""

from __future__ import annotations

import dataclasses
import re
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.bench.machines import BASELINE, processor_name
from tests.bench.peers import Sample

RATIOS = {
    "ratio_documented": ("kubeboot", "kubeadm"),
    "ratio_tuned": ("kubeboot", "kubeadm-tuned"),
    "ratio_join": ("kubeboot-join", "kubeadm-join"),
    "ratio_empty": ("kubeboot-empty", "scripted"),
}
"""The ratios that have target limits."""
EARLIER = "kubeboot-at-"
"""Precedes the commit in the name of an earlier kubeboot."""
BARS = {f"ratio_{BASELINE}": 0.88, f"ratio_{BASELINE}_join": 0.85}
DIFFERENCES = {
    "restrict_ports_init": ("kubeboot", "kubeboot-open"),
    "restrict_ports_join": ("kubeboot-join", "kubeboot-open-join"),
}
"""The samples with and without a feature whose cost is limited."""
LIMITS = {"second init": 10.0, "second join": 10.0, "preflight": 3.0, **dict.fromkeys(DIFFERENCES, 0.5)}
"""The limits in seconds for commands that change nothing, and for the differences."""
MILESTONES = {
    "kubelet/service": "the kubelet runs",
    "control-plane/rights": "the API server writes down its components' rights",
    "control-plane/ready": "the API server is ready",
    "network/pod-cidr": "the controllers work: the node has its range",
    "proxy/daemonset-kube-proxy": "kube-proxy is applied",
    "proxy/ready": "kube-proxy runs",
    "dns/answers": "DNS answers the machine",
}
"""The critical path of init, keyed by the step that completes each part."""
JOIN_MILESTONES = {
    "kubelet/service": "the kubelet runs",
    "node/registered": "it has registered the Node",
    "node/ready": "flannel runs: the Node is Ready",
}


@dataclasses.dataclass
class Results:
    """All measurements. `failed` has a message for each sample that failed or missed a limit."""

    samples: dict[str, list[Sample]] = dataclasses.field(default_factory=dict)
    floors: list[float] = dataclasses.field(default_factory=list)
    second: list[float] = dataclasses.field(default_factory=list)
    earlier_second: dict[str, list[float]] = dataclasses.field(default_factory=dict)
    help_cpu: list[float] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)

    def add(self, sample: Sample) -> None:
        self.samples.setdefault(sample.peer, []).append(sample)

    def check_limit(self, name: str, seconds: float) -> None:
        if seconds > LIMITS[name]:
            self.failed.append(f"FAILED {name}: {seconds:.1f} s, the limit is {LIMITS[name]:g} s")

    def median(self, peer: str) -> float | None:
        return median([s.seconds for s in self.samples.get(peer, ())])


def lines(found: Results, steps: int) -> Iterator[str]:
    """Yield the lines of the human-readable report."""
    yield f"floor (etcd + kube-apiserver to /readyz): {shown(median(found.floors))}"
    for peer, samples in found.samples.items():
        times = ", ".join(f"{s.seconds:.2f}" for s in samples)
        restarts = ", ".join(str(s.restarts) for s in samples)
        loads = ", ".join(str(s.load) for s in samples)
        middle = shown(found.median(peer))
        yield f"{peer:16} median {middle:>8}  [{times}]  restarts [{restarts}]  load [{loads}]"
        yield f"{'':16} median {shown(median([s.command for s in samples])):>8} until the command ended"
        busy = shown(median([s.processor.busy for s in samples]))
        stolen = ", ".join(f"{s.processor.stolen:.1f}" for s in samples)
        yield f"{'':16} median {busy:>8} of processor time  stolen by the hypervisor [{stolen}]"
        if own := [s.parts["own"] for s in samples if "own" in s.parts]:
            yield f"{'':16} median {shown(median(own)):>8} of it by kubeboot and the programs that it runs"
    yield f"{'second run':16} median {shown(median(found.second)):>8}"
    yield f"{'--help':16} median {shown(median(found.help_cpu)):>8} of processor time"
    for name, value in ratios(found).items():
        yield f"{name:16} {'-' if value is None else value}"
    yield from (f"{name} {seconds:+.2f} s" for name, seconds in differences(found).items())
    yield from found.failed
    ours = found.samples.get("kubeboot", [])
    if ours:
        yield from path(ours, median(found.floors))
        yield from longest(ours, steps)
    if joins := found.samples.get("kubeboot-join"):
        yield "where the time of join goes, in seconds since the command"
        yield from (f"  {at:6.2f}  {what}" for what, at in milestones(joins, JOIN_MILESTONES).items())


def table(found: Results) -> Iterator[str]:
    """Yield the table of docs/performance.md, and the share of time that this checkout saves."""
    counts = ", ".join(f"{peer} {len(samples)}" for peer, samples in found.samples.items())
    yield f"seconds on {processor_name()}, as medians (ranges); samples: {counts}"
    yield "| tool | `init`, until DNS | until it ends | `join`, until a pod | until it ends |"
    yield "|---|---|---|---|---|"
    founders = sorted((peer for peer in found.samples if not peer.endswith("-join")), key=_place)
    for peer in founders:
        yield f"| {peer} | {' | '.join(map(_spread, _columns(found, peer)))} |"
    yield f"| floor | {_spread(found.floors)} | | | |"
    for peer, second in {"kubeboot": found.second, **found.earlier_second}.items():
        yield f"`init` with nothing to change, {peer}: {_spread(second)}"
    for peer in (each for each in founders if each.startswith(EARLIER)):
        pairs = zip(_columns(found, "kubeboot"), _columns(found, peer), strict=True)
        shares = (f"{1 - _median(a) / _median(b):.1%}" if a and b else "-" for a, b in pairs)
        yield f"this checkout saves, in the table's columns, of the time of {peer}: {', '.join(shares)}"


def _place(peer: str) -> tuple[bool, str]:
    return not peer.startswith("kubeboot"), peer


def _columns(found: Results, peer: str) -> Iterator[list[float]]:
    for name in (peer, f"{peer}-join"):
        yield [sample.seconds for sample in found.samples.get(name, ())]
        yield [sample.command for sample in found.samples.get(name, ())]


def _spread(values: Sequence[float]) -> str:
    return f"{_median(values):.1f} ({min(values):.1f}\N{EN DASH}{max(values):.1f})" if values else "-"


def path(samples: Sequence[Sample], floor: float | None) -> Iterator[str]:
    """Yield the critical path: the median seconds since the command started, and each part's duration."""
    yield f"where the time of init goes, in seconds since the command; floor {shown(floor)}"
    before = 0.0
    for what, at in milestones(samples).items():
        beside = f"  (floor {shown(floor)})" if what == MILESTONES["control-plane/ready"] else ""
        yield f"  {at:6.2f}  {at - before:+6.2f}  {what}{beside}"
        before = at


def milestones(samples: Sequence[Sample], steps: Mapping[str, str] = MILESTONES) -> dict[str, float]:
    """Return the median time of each milestone, in seconds since the command started."""
    found = {"the plan begins: Python, facts, preflight": _median([s.parts["plan"] for s in samples])}
    for step, what in steps.items():
        ends = [s.parts["plan"] + s.parts["steps"][step]["at"] for s in samples if step in s.parts["steps"]]
        found |= {what: _median(ends)} if ends else {}
    answered = {"the pod has written its answer": _median([s.seconds for s in samples])}
    return dict(sorted((found | answered).items(), key=lambda pair: pair[1]))


def longest(samples: Sequence[Sample], count: int) -> Iterator[str]:
    """Yield the `count` slowest steps of the median run, in the order in which they finished."""
    middle = sorted(samples, key=lambda s: s.seconds)[(len(samples) - 1) // 2]
    found = middle.parts["steps"]
    yield f"steps of the run of {middle.seconds:.2f} s (began → ended, seconds since the plan began)"
    chosen = sorted(found, key=lambda name: -found[name]["seconds"])[:count]
    for name in sorted(chosen, key=lambda name: found[name]["at"]):
        at, took = found[name]["at"], found[name]["seconds"]
        yield f"  {at - took:6.2f} → {at:6.2f}  {took:6.2f}  {name}"


def ratios(found: Results) -> dict[str, float | None]:
    """Return the ratios of kubeboot's medians to those of the other contenders."""
    result = {name: _ratio(found.median(a), found.median(b)) for name, (a, b) in RATIOS.items()}
    for peer, second in found.earlier_second.items():
        name = f"ratio_{peer.removeprefix(EARLIER)}"
        result[name] = _ratio(found.median("kubeboot"), found.median(peer))
        result[f"{name}_join"] = _ratio(found.median("kubeboot-join"), found.median(f"{peer}-join"))
        result[f"{name}_second"] = _ratio(median(found.second), median(second))
    return result


def missed(found: Results) -> Iterator[str]:
    for name, ratio in ratios(found).items():
        if name in BARS and ratio is not None and ratio > BARS[name]:
            yield f"FAILED {name}: {ratio}, the bar is {BARS[name]}"


def differences(found: Results) -> dict[str, float]:
    """Return the seconds that each feature adds to the median, if both sides were measured."""
    medians = {name: (found.median(on), found.median(off)) for name, (on, off) in DIFFERENCES.items()}
    return {name: round(on - off, 3) for name, (on, off) in medians.items() if on and off}


def _ratio(ours: float | None, theirs: float | None) -> float | None:
    return round(ours / theirs, 3) if ours and theirs else None


def summary(found: Results) -> dict[str, Any]:
    """Return all results for the one-line JSON summary."""
    ours = found.samples.get("kubeboot", [])
    return {
        "floor_seconds": median(found.floors),
        **{f"{re.sub('-', '_', peer)}_seconds": found.median(peer) for peer in found.samples},
        **ratios(found),
        **{f"{name}_seconds": seconds for name, seconds in differences(found).items()},
        "second_run_seconds": median(found.second),
        "help_cpu_seconds": median(found.help_cpu),
        "restarts": {peer: sum(s.restarts for s in samples) for peer, samples in found.samples.items()},
        "failed": found.failed,
        "milestones": {what: round(at, 2) for what, at in milestones(ours).items()} if ours else {},
        "samples": {peer: [_short(s) for s in samples] for peer, samples in found.samples.items()},
    }


def _short(sample: Sample) -> Mapping[str, float]:
    return {
        "seconds": round(sample.seconds, 2),
        "command_seconds": round(sample.command, 2),
        "load": sample.load,
        "restarts": sample.restarts,
        "processor_seconds": sample.processor.busy,
        "stolen_seconds": sample.processor.stolen,
    }


def median(values: Sequence[float]) -> float | None:
    """Return the median, or None if nothing was measured."""
    return round(_median(values), 3) if values else None


def _median(values: Sequence[float]) -> float:
    return statistics.median(values)


def shown(value: float | None) -> str:
    """Format a duration in seconds, or return a dash for None."""
    return "-" if value is None else f"{value:.2f} s"
