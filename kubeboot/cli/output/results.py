"""The results of commands as text and as JSON."""

from __future__ import annotations

import dataclasses
import datetime
import math
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from kubeboot.base import printable
from kubeboot.base.quoting import arg
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import long_lists

if TYPE_CHECKING:
    from kubeboot.cluster.options import InitResult, JoinResult, ResetResult, RunResult
    from kubeboot.kube.objects.serving_requests import ServingRequest
    from kubeboot.operations.status.status import CertificateStatus
    from kubeboot.preflight.model import Finding

DEAD_ENDPOINT = "the control plane endpoint does not work yet; see the warning above"
_UNCONFIRMED = "pod traffic and DNS are not confirmed"
_INSTALL_NETWORK = "install your pod network now: the Node will then become Ready"
_ADD_WORKER = "workloads need a worker; to run them on this machine, use `sudo kubeboot init --single`"
_PRINT_JOIN_COMMAND = "sudo kubeboot token create --print-join-command"


def format_init_result(result: InitResult, terminal: Terminal, now: datetime.datetime) -> str:
    """Format the next steps after init. The join commands follow on stdout."""
    headline = "the cluster needs a pod network" if result.lacks_pod_network else "the cluster is ready"
    if result.unchecked and not result.lacks_pod_network:
        headline = f"the cluster is set up, but {_UNCONFIRMED}"
    if result.endpoint_problem:
        headline = f"the cluster is set up, but its endpoint {result.endpoint} does not work yet"
    lines = [
        "",
        terminal.paint("bold", headline),
        *((_ADD_WORKER,) if result.lacks_worker and not result.endpoint_problem else ()),
        "",
        *((f"{_INSTALL_NETWORK}, and CoreDNS will start", "") if result.lacks_pod_network else ()),
        "to use it from this machine:",
        f"  {f'export KUBECONFIG={arg(result.kubeconfig)}':<64}# as root",
        f"  {'mkdir -p ~/.kube && sudo kubeboot kubeconfig > ~/.kube/config':<64}# as yourself",
        "",
    ]
    if result.is_full:
        lines += ["no other Node can join, because the pod subnet is large enough only for this one"]
        if result.load_balancer_join_command is not None:
            lines += ["", "to add a load balancer, run this on it as root",
                      f"(the token is secret; {_expiry(result, now)}):"]  # fmt: skip
        return printable.lines(*lines)
    if result.join_command is None:
        return printable.lines(
            *lines, "to add a machine, print a join command with", f"  {_PRINT_JOIN_COMMAND}"
        )
    if result.control_plane_join_command is not None:
        lines += ["the second command below joins a machine as an additional control plane;",
                  "its certificate key is secret too, and valid for two hours", ""]  # fmt: skip
    if result.load_balancer_join_command is not None:
        lines += ["the last command below joins a machine as a load balancer; workers connect through",
          f"{result.endpoint}, so join a load balancer before any workers", ""]  # fmt: skip
    when = " once the endpoint works" if result.endpoint_problem else ""
    lines += [
        f"to add a machine{when}, run this on it as root",
        f"(the token is secret; {_expiry(result, now)}):",
    ]
    return printable.lines(*lines)


def _expiry(result: InitResult, now: datetime.datetime) -> str:
    """Describe how long the token is valid."""
    from kubeboot.config import syntax

    if result.token_expires is None:
        return "it does not expire"
    left = syntax.format_duration(result.token_expires - now)
    return f"it expires in {left}, at {format_time(result.token_expires)}"


def format_time(when: datetime.datetime) -> str:
    """Format a time in UTC, because the machines of a cluster may have different time zones."""
    return f"{when.astimezone(datetime.UTC):%Y-%m-%d %H:%M} UTC"


def run_data(result: RunResult) -> dict[str, Any]:
    """Return the JSON fields that the results of all plans share."""
    return {"changed": result.changed, "ok": result.ok, "seconds": round(result.seconds, 3)}


def init_data(result: InitResult) -> dict[str, Any]:
    """Return the result of init as JSON data."""
    return {
        **run_data(result),
        "kubeconfig": result.kubeconfig,
        "endpoint": result.endpoint,
        "joinCommand": result.join_command.reveal() if result.join_command else None,
        "controlPlaneJoinCommand": (
            result.control_plane_join_command.reveal() if result.control_plane_join_command else None
        ),
        "balancerJoinCommand": (
            result.load_balancer_join_command.reveal() if result.load_balancer_join_command else None
        ),
        "tokenExpires": to_rfc3339(result.token_expires),
        "lacksPodNetwork": result.lacks_pod_network,
        **endpoint_data(result.endpoint_problem),
        **_unchecked_data(result.unchecked),
    }


def endpoint_data(problem: str) -> dict[str, str]:
    """Return the JSON field for a control plane endpoint that does not work."""
    return {"endpointProblem": problem} if problem else {}


def _unchecked_data(reason: str) -> dict[str, str]:
    return {"podTrafficUnchecked": reason} if reason else {}


def to_rfc3339(when: datetime.datetime | None) -> str | None:
    """Format a time according to RFC 3339."""
    return f"{when.astimezone(datetime.UTC):%Y-%m-%dT%H:%M:%SZ}" if when else None


def format_join_result(result: JoinResult, terminal: Terminal) -> str:
    """Format the new role of this machine, and the next step."""
    name, cluster = result.node or "this machine", result.cluster or "the cluster"
    if result.endpoint_problem:
        return printable.lines(
            "", terminal.paint("bold", f"{name} has joined {cluster}, but {DEAD_ENDPOINT}")
        )
    if result.role == "load_balancer":
        return printable.lines(
            "", terminal.paint("bold", f"{name} now balances requests to {cluster}'s API servers")
        )
    state = " without a pod network" if result.lacks_pod_network else ", and it is Ready"
    if result.unchecked and not result.lacks_pod_network:
        state = f", but {_UNCONFIRMED}"
    headline = terminal.paint("bold", f"{name} is a node of {cluster}{state}")
    missing = [_INSTALL_NETWORK, ""] if result.lacks_pod_network else []
    return printable.lines(
        "", headline, "", *missing, "to see it, run this on a control plane:", "  sudo kubeboot status"
    )


def join_data(result: JoinResult) -> dict[str, Any]:
    """Return the result of join as JSON data."""
    return {
        **run_data(result),
        "node": result.node,
        "role": result.role,
        "cluster": result.cluster,
        "etcdMembers": result.voters or None,
        "lacksPodNetwork": result.lacks_pod_network,
        **endpoint_data(result.endpoint_problem),
        **_unchecked_data(result.unchecked),
    }


def format_reset_result(result: ResetResult, terminal: Terminal) -> str:
    """Report that the machine is clean, or list what could not be removed."""
    if result.failures:
        return printable.lines("", "could not be removed:", *(f"  {problem}" for problem in result.failures))
    if not result.changed:
        return "nothing to reset: kubeboot has not set up anything on this machine"
    if result.kept:
        headline = terminal.paint(
            "bold", "this machine has been reset, except for what other software needs:"
        )
        return printable.lines("", headline, *(f"  {kept}" for kept in result.kept))
    return printable.lines("", terminal.paint("bold", "this machine has been reset"))


def reset_data(result: ResetResult) -> dict[str, Any]:
    """Return the result of reset as JSON data."""
    return {
        **run_data(result),
        "left": list(result.failures),
        "kept": list(result.kept),
    }


def certificate_data(certificate: CertificateStatus) -> dict[str, Any]:
    """Return a certificate as JSON data."""
    return {
        "name": certificate.name,
        "path": certificate.path,
        "daysLeft": None if certificate.days_left is None else math.floor(certificate.days_left),
        "validFrom": to_rfc3339(certificate.starts),
        "expires": to_rfc3339(certificate.expires),
        "authority": certificate.authority,
        "signer": certificate.signer or None,
        "renewedBy": certificate.renewer,
        "level": certificate.level,
    }


def addon_certificate_data(certificate: CertificateStatus) -> dict[str, Any]:
    """Return the certificate in an addon's Secret as JSON data."""
    data = certificate_data(certificate)
    shared = ("daysLeft", "validFrom", "expires", "authority", "level")
    return {"addon": certificate.addon, "secret": certificate.name, **{key: data[key] for key in shared}}


def request_data(request: ServingRequest) -> dict[str, Any]:
    """Return a kubelet's certificate signing request as JSON data."""
    return {
        "node": request.node,
        "name": request.name,
        "created": to_rfc3339(request.created),
        "refusal": request.refusal or None,
    }


def format_requests(requests: Iterable[ServingRequest], *, merges: bool = False) -> str:
    """Format a table of the kubelets without a serving certificate, or nothing if there are none."""
    rows: Sequence[Sequence[str]] = [(each.node, each.refusal or "waiting for approval") for each in requests]
    if merges:
        rows = long_lists.merge_rows(rows, lambda row: long_lists.pattern(row[1], row[:1]), long_lists.MANY)
    return format_table(("KUBELET WITHOUT CERTIFICATE", "REASON"), rows) if rows else ""


def format_days_left(certificate: CertificateStatus) -> str:
    """Format the remaining whole days, or a question mark for a damaged certificate."""
    return "?" if certificate.days_left is None else str(math.floor(certificate.days_left))


def format_attention(certificate: CertificateStatus) -> str:
    """Describe the action that a certificate needs, or return an empty string if it needs none."""
    if certificate.days_left is None:
        return "damaged: see `kubeboot doctor`"
    if certificate.is_early and certificate.starts:
        return f"not valid until {format_time(certificate.starts)}: see `kubeboot doctor`"
    return "renew it: see `kubeboot doctor`" if certificate.level else ""


def format_table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format a table with aligned columns."""
    cells = [list(map(printable.escape, row)) for row in (head, *rows)]
    widths = [max(len(row[n]) for row in cells) for n in range(len(head))]
    lines = ("  ".join(f"{cell:<{width}}" for cell, width in zip(row, widths, strict=True)) for row in cells)
    return printable.lines(*(line.rstrip() for line in lines))


def finding_data(finding: Finding) -> dict[str, str]:
    """Return a finding as JSON data."""
    return {name: getattr(finding, name) for name in ("name", "message", "hint", "level", "host")}


def format_findings(findings: Sequence[Finding], checks: int) -> str:
    """Format the findings of preflight or doctor with their fixes and a count.

    A finding that several machines share is printed and counted once.
    """
    from kubeboot.cli.output import text

    machines: dict[Finding, list[Finding]] = {}
    for finding in findings:
        machines.setdefault(dataclasses.replace(finding, host=""), []).append(finding)
    lines: list[str] = []
    for finding, reports in machines.items():
        hosts = [report.host for report in reports]
        is_named = finding.message.partition(": ")[0] in hosts
        place = f"{text.format_hosts(filter(None, hosts))}: " if any(hosts) and not is_named else ""
        lines += [
            f"[{finding.level.upper()} {finding.name}] {place}" + finding.message,
            f"    fix: {finding.hint}",
        ]
        if effects := dict.fromkeys(each.name for report in reports for each in report.consequences):
            lines.append(f"    consequences: {', '.join(effects)}")
    errors = sum(finding.level == "error" for finding in machines)
    counts = f"{_count(errors, 'error')}, {_count(len(machines) - errors, 'warning')}"
    return printable.lines(*lines, f"{checks} checks: {counts}")


def _count(number: int, noun: str) -> str:
    return f"{number or 'no'} {noun}{'s' if number != 1 else ''}"
