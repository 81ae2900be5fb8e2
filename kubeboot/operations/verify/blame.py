"""Attributes failed probes to Nodes. One broken Node also makes the probes of its sound peers fail."""

from __future__ import annotations

import collections
import statistics
from collections.abc import Iterator, Mapping

from kubeboot.operations.verify.model import Check, Outcome, Probe, Result

_WILDCARD_FIX = (
    "set `dns.wildcardDomains: drop` in your Cluster file, and run `kubeboot up` with it; if only a server "
    "in dns.upstream has the wildcard, remove the domain from the machine's resolv.conf instead"
)


def judge(problems: Mapping[Probe, str]) -> Iterator[Outcome]:
    """Yield an outcome for each check and Node that the probes decide. A passed probe has no problem.

    A failure belongs to the end at which the larger share of similar probes has failed, or else to both.
    """
    results: dict[tuple[object, ...], list[bool]] = collections.defaultdict(list)
    for probe, problem in problems.items():
        for end in _ends(probe):
            results[_similar(probe), *end].append(bool(problem))
    shares = {key: statistics.fmean(failed) for key, failed in results.items()}
    failures: dict[tuple[Check, str], list[str]] = {}
    for probe, problem in problems.items():
        ends = {end: shares[_similar(probe), *end] for end in _ends(probe)}
        if not problem:
            failures.setdefault((probe.check, _subject(probe)), [])
            continue
        for node in sorted({node for (_, node), share in ends.items() if share == max(ends.values())}):
            failures.setdefault((probe.check, node), []).append(f"{probe.hop}: {problem}")
    for (check, node), messages in failures.items():
        more = f" (and {len(messages) - 1} more)" if messages[1:] else ""
        first = "".join(messages[:1])
        hint = _WILDCARD_FIX if check is Check.DNS and "has a wildcard" in first else ""
        yield Outcome(check, node, Result.FAILED if messages else Result.PASSED, first + more, hint)


def _subject(probe: Probe) -> str:
    """Return the Node for which a passed probe counts."""
    is_served = probe.check in (Check.NODE_PORT, Check.POLICY) and probe.target
    return probe.target if is_served else probe.source.node


def _ends(probe: Probe) -> Iterator[tuple[str, str]]:
    if probe.kind != "denied":  # Only the target's Node has to enforce its policy.
        yield "source", probe.source.node
    if probe.target:
        yield "target", probe.target


def _similar(probe: Probe) -> tuple[object, ...]:
    """Between two Nodes, only the probes within each Node can show which of them is broken."""
    check = Check.ACROSS_NODES if probe.check is Check.SAME_NODE else probe.check
    return check, probe.kind, ":" in probe.address, bool(probe.target)
