"""The checks, their probes and their outcomes."""

from __future__ import annotations

import dataclasses
import enum
from typing import Literal

from kubeboot.pki import addresses


class Check(enum.StrEnum):
    """A row of the report. The values are part of the JSON output."""

    POD = "pod"
    LOGS = "logs"
    EXEC = "exec"
    SAME_NODE = "same-node"
    ACROSS_NODES = "across-nodes"
    FULL_SIZE = "full-size"
    SERVICE = "service"
    NODE_PORT = "node-port"
    DNS = "dns"
    API = "api"
    POLICY = "network-policy"
    VOLUME = "volume"
    GATEWAY = "gateway"


class Result(enum.StrEnum):
    """Several outcomes together have the first of these results that any of them has."""

    FAILED = "failed"
    SKIPPED = "skipped"
    PASSED = "passed"


@dataclasses.dataclass(frozen=True)
class Outcome:
    """The result of a check on one Node or, without a `node`, in the whole cluster."""

    check: Check
    node: str
    result: Result
    message: str = ""
    hint: str = ""
    """The fix, if the check itself knows the cause."""


@dataclasses.dataclass(frozen=True)
class Endpoint:
    """A pod, Service or server. It has one address per IP family, and `node` is empty unless it is on one."""

    name: str
    addresses: tuple[str, ...]
    port: int
    node: str = ""


Kind = Literal["tcp", "udp", "full-tcp", "full-udp", "dns-tcp", "dns-udp", "search", "api", "denied"]
"""The probes of templates/verify/probe.pl."""


@dataclasses.dataclass(frozen=True)
class Probe:
    """An exchange that the pod `source` starts. `target` is the other Node that could be at fault, if any."""

    check: Check
    kind: Kind
    source: Endpoint
    destination: str
    address: str
    port: int
    target: str = ""
    arguments: tuple[str, ...] = ()

    @property
    def hop(self) -> str:
        """The probe in the words of the report."""
        protocol = "UDP" if self.kind.endswith(("udp", "search")) else "TCP"
        place = f" ({addresses.join(self.address, self.port)})" if self.address else ""
        return f"{protocol} from a pod on {self.source.node} to {self.destination}{place}"


@dataclasses.dataclass(frozen=True)
class Report:
    """The outcomes of a run, and the facts that a bug report needs."""

    outcomes: tuple[Outcome, ...]
    version: str
    network: str
    platforms: tuple[tuple[str, str], ...]
    """Each Node's name, with its operating system, kernel and runtime."""
    guesses: tuple[tuple[Check, str], ...] = ()
    """Where to look after a failure, if that differs for this pod network."""

    @property
    def failures(self) -> tuple[Outcome, ...]:
        return tuple(each for check in Check for each in self.of(check, Result.FAILED))

    @property
    def has_passed(self) -> bool:
        """A run in which no pod has reached another one has proved nothing."""
        return not self.failures and bool(self.of(Check.SAME_NODE, Result.PASSED))

    def of(self, check: Check, result: Result) -> tuple[Outcome, ...]:
        return tuple(each for each in self.outcomes if (each.check, each.result) == (check, result))

    def result(self, check: Check) -> Result:
        return next((result for result in Result if self.of(check, result)), Result.SKIPPED)
