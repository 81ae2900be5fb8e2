"""The command lines that tests/bench/commands times, and the bars of their ratios."""

from __future__ import annotations

import dataclasses
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.bench.machines import CURRENT

RELEASE = "b3a536a4"
KUBECTL, SSH, JOIN = "kubectl get nodes,pods -A", "ssh in parallel", "join, until its kubelet runs"


@dataclasses.dataclass(frozen=True)
class Case:
    """A line of shell, which runs on the workstation or on the first control plane.

    `beside` names the case with which it is compared. The default is the same case of the earlier commit,
    unless it `is_new`. `bar` is the highest acceptable ratio.
    """

    line: str
    bar: float | None = None
    beside: str = ""
    is_new: bool = False
    is_on_machine: bool = False
    codes: tuple[int, ...] = (0,)


def _over_ssh(command: str, bar: float | None = None, file: str = "cluster.yaml", **more: Any) -> Case:
    return Case(f"kubeboot {command} --config {file}", bar, **more)


CASES: Mapping[str, Case] = {
    KUBECTL: Case(f"{KUBECTL} --kubeconfig admin.conf"),
    "status --kubeconfig": Case("kubeboot status --kubeconfig admin.conf", 4, KUBECTL),
    SSH: Case("xargs -P0 -I{} ssh -F ssh_config {} true <addresses"),
    "exec -- true": Case("kubeboot exec --config cluster.yaml -- true", 2, SSH),
    **{
        command: _over_ssh(command, 0.5)
        for command in ("status", "addon list", "access list", "kubeconfig", "plan", "up", "doctor")
    },
    "support": Case("kubeboot support --config cluster.yaml -o support.tar.gz && rm support.tar.gz", 0.5),
    "token list": _over_ssh("token list"),
    "addon show": _over_ssh("addon show metrics-server"),
    "upgrade plan": _over_ssh("upgrade plan", codes=(0, 10)),
    "config print --running": _over_ssh("config print --running", beside="status", is_new=True),
    **{command: _over_ssh(command) for command in ("config validate", "config print", "artifacts list")},
    **{
        command: Case(f"kubeboot {command}")
        for command in (
            *("--help", "version", "completion bash", "config schema"),
            *("token generate", "certs certificate-key"),
        )
    },
    "config migrate": Case("kubeboot config migrate kubeadm.yaml"),
    **{command: Case(f"kubeboot {command} bundle.tar") for command in ("bundle show", "bundle verify")},
    **{
        command: Case(f"kubeboot {command} site.backup --identity identity.txt")
        for command in ("backup show", "backup verify")
    },
    **{
        f"{name} on a machine": Case(f"kubeboot {name}{more}", is_on_machine=True, codes=codes)
        for name, more, codes in (
            ("status", "", (0,)),
            ("certs status", "", (0,)),
            ("etcd status", "", (0,)),
            ("etcd snapshot list", "", (0,)),
            ("etcd snapshot status", " /root/etcd.db", (0,)),
            ("preflight", "", (0, 3)),
        )
    },
    "plan --out": _over_ssh("plan --out reviewed.plan", beside="plan", is_new=True),
    "up --plan": _over_ssh("up --plan reviewed.plan", beside="up", is_new=True),
    "up with pools": _over_ssh("up", file="pools.yaml", beside="up", is_new=True),
    "plan with pools": _over_ssh("plan", file="pools.yaml", beside="plan", is_new=True),
}
"""In the order in which they run. The first run of each is not timed, so it may apply the pools."""
JOIN_BAR = 2 / 3


@dataclasses.dataclass(frozen=True)
class Sample:
    """Seconds on the clock, and seconds of processor time of the command and its children."""

    seconds: float
    processor: float = 0.0


Results = Mapping[str, Mapping[str, Sequence[Sample]]]
"""The samples by commit and case."""


@dataclasses.dataclass(frozen=True)
class Row:
    """The medians of one case. `ratio` compares it with `beside`, or else with the earlier commit."""

    name: str
    now: Sample
    before: Sample | None
    beside: str
    ratio: float | None
    bar: float | None

    @property
    def is_missed(self) -> bool:
        return self.ratio is not None and self.bar is not None and self.ratio > self.bar


def rows(found: Results, earlier: str) -> Iterator[Row]:
    now, before = (
        {name: _median(samples) for name, samples in found.get(commit, {}).items()}
        for commit in (CURRENT, earlier)
    )
    for name, median in now.items():
        case = CASES.get(name, Case("", JOIN_BAR if name == JOIN else None))
        other = now.get(case.beside) if case.beside else before.get(name)
        ratio = round(median.seconds / other.seconds, 2) if other and name not in (KUBECTL, SSH) else None
        bar = case.bar if case.beside or earlier == RELEASE else None
        yield Row(name, median, before.get(name), case.beside, ratio, bar)


def table(found: Sequence[Row], earlier: str) -> Iterator[str]:
    """Yield the lines of a Markdown table. Processor time is in parentheses."""

    def cell(sample: Sample | None) -> str:
        processor = f" ({sample.processor:.2f})" if sample and sample.processor else ""
        return f"{sample.seconds:.2f}{processor}" if sample else ""

    yield f"| command | {earlier} | now | ratio | goal |"
    yield "|---|---|---|---|---|"
    for row in found:
        ratio = "" if row.ratio is None else f"{row.ratio:.2f}{row.beside and f' to {row.beside}'}"
        goal = "" if row.bar is None else f"{row.bar:.2g}{', missed' if row.is_missed else ''}"
        yield f"| {row.name} | {cell(row.before)} | {cell(row.now)} | {ratio} | {goal} |"


def _median(samples: Sequence[Sample]) -> Sample:
    return Sample(*map(statistics.median, zip(*map(dataclasses.astuple, samples), strict=True)))
