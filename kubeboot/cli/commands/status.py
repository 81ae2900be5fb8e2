"""kubeboot status."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output, long_lists, results

if TYPE_CHECKING:
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.components.etcd.data import MissingData
    from kubeboot.operations.etcd.scheduled import SnapshotStatus
    from kubeboot.operations.status.status import NodeStatus, Status
    from kubeboot.preflight.model import Finding

_Rows = Sequence[Sequence[str]]
_THIS_MACHINE = "this machine"


@click.command(
    cls=Command,
    help="show nodes, components, versions and certificates",
    examples=(
        "kubeboot status --config cluster.yaml",
        "kubeboot status --config cluster.yaml -o json | jq .nodes",
        "sudo kubeboot status   # on a machine of the cluster",
    ),
)
@cluster_options
@click.pass_context
def status(ctx: click.Context, /, **_: object) -> int:
    """Print the status. The exit code is 1 if anything is unhealthy."""
    from kubeboot.cli.cluster_selection import Selection

    runtime = command_output.open_log(ctx)
    selection = Selection(ctx, waits=False)
    cluster, machine = _read(selection)
    findings = _compare_machines(selection, cluster, machine, runtime.say)
    is_healthy = cluster.healthy and all(each.level != "error" for each in findings)
    data = {
        **_data(cluster),
        "healthy": is_healthy,
        "findings": list(map(results.finding_data, findings)),
        "context": selection.context,
    }
    causes = [printable.lines(each.message, f"hint: {each.hint}") for each in findings]
    merges = runtime.summarizes and len(cluster.nodes) > long_lists.MANY
    command_output.print_output(
        runtime, "Status", data, lambda: printable.blocks(*causes, _text(cluster, machine, merges=merges))
    )
    return 0 if is_healthy else 1


def _read(selection: Selection) -> tuple[Status, str]:
    """Return the status, and the machine whose files it includes. A missing cluster counts as unhealthy."""
    from kubeboot.cli.cluster_selection import NoCluster, OutdatedKubeconfig
    from kubeboot.kube.clients.api import ApiAccessDenied, ApiUnavailable

    now, remote, problem = datetime.datetime.now(datetime.UTC), None, None
    try:
        remote = selection.remote()
    except (NoCluster, OutdatedKubeconfig) as error:
        problem = f"{error.message}; {error.hint}"
    except ApiAccessDenied:
        raise
    except ApiUnavailable as error:
        problem = error.message
    from kubeboot.operations.status.status import Status, read_status

    if problem is not None:
        return Status(problem=problem), ""
    if remote:
        if remote.host:
            selection.survey()  # It reads the other machines meanwhile.
        return read_status(remote.host, remote.api, now), remote.host.name if remote.host else ""
    return read_status(selection.host, selection.local_api(), now), _THIS_MACHINE


def _compare_machines(
    selection: Selection, cluster: Status, machine: str, say: Callable[[str], None]
) -> tuple[Finding, ...]:
    """Return what the control planes and etcd machines hold. One of two clusters can look healthy."""
    if cluster.healthy and machine in ("", _THIS_MACHINE):
        return ()
    if not (machine or (cluster.problem and selection.context is not None)):
        return ()
    survey = selection.survey()
    if survey is None and not machine:
        say("note: no machine was read; with --config FILE or -i INVENTORY, `status` also looks at etcd")
    if survey is None:
        return ()
    from kubeboot.cluster.state import findings

    return tuple(findings.of(survey.report(has_api=cluster.problem is None)))


def _data(cluster: Status) -> dict[str, Any]:
    return {
        "problem": cluster.problem,
        "nodes": [dataclasses.asdict(node) for node in cluster.nodes],
        "pods": [dataclasses.asdict(pod) for pod in cluster.pods],
        "certificates": [results.certificate_data(certificate) for certificate in cluster.certificates],
        "addonCertificates": list(map(results.addon_certificate_data, cluster.addon_certificates)),
        "certificateRequests": [results.request_data(request) for request in cluster.requests],
        "snapshot": _snapshot_data(cluster.snapshot) if cluster.snapshot else None,
        "missingEtcdData": _missing_data(cluster.missing_data) if cluster.missing_data else None,
        "change": dataclasses.asdict(cluster.change) if cluster.change else None,
        "missing": [dataclasses.asdict(part) for part in cluster.missing],
        "reboot": cluster.reboot,
        "madeByKubeadm": cluster.is_by_kubeadm,
    }


def _missing_data(missing: MissingData) -> dict[str, Any]:
    return {
        "problem": missing.message,
        "hint": missing.hint,
        "directory": missing.path,
        "mount": missing.point or None,
    }


def _snapshot_data(snapshot: SnapshotStatus) -> dict[str, Any]:
    return {
        "directory": snapshot.directory,
        "name": snapshot.name,
        "time": snapshot.time.isoformat() if snapshot.time else None,
        "problem": snapshot.problem,
    }


def _text(cluster: Status, machine: str = _THIS_MACHINE, *, merges: bool = False) -> str:
    nodes: _Rows = [(n.name, n.role, _ready(n), n.version, n.address, n.runtime) for n in cluster.nodes]
    pods: _Rows = [
        (f"{p.namespace}/{p.name}", p.node, _yes_or_no(p.ready), str(p.restarts), p.detail)
        for p in cluster.pods
    ]
    if merges:
        nodes, pods = _merged(nodes, _node_kind), _merged(pods, _pod_kind)
    certificates = [
        (c.path, results.format_days_left(c), results.format_attention(c))
        for c in (*cluster.certificates, *cluster.addon_certificates)
    ]
    snapshots = [_snapshot_row(cluster.snapshot)] if cluster.snapshot else []
    tables = (
        (("NODE", "ROLE", "READY", "VERSION", "ADDRESS", "RUNTIME"), nodes),
        (("POD", "NODE", "READY", "RESTARTS", "STATE"), pods),
        (("CERTIFICATE", "DAYS LEFT", ""), certificates),
        (("NEWEST SNAPSHOT", "AGE", ""), snapshots),
    )
    missing = cluster.missing_data
    blocks: list[str] = [printable.lines(missing.message, f"hint: {missing.hint}")] if missing else []
    blocks += [f"cannot reach the API: {cluster.problem}"] if cluster.problem else []
    blocks += [_BY_KUBEADM] if cluster.is_by_kubeadm else []
    blocks += [f"{cluster.change.sentence}: {cluster.change.hint}"] if cluster.change else []
    blocks += [results.format_table(head, rows) for head, rows in tables if rows]
    behind = ((n.name, f"{n.version}, but the cluster runs {n.behind}") for n in cluster.nodes if n.behind)
    blocks += [
        f"{_each_of(names)} runs {versions}: run `sudo kubeboot upgrade node` on that machine"
        for names, versions in long_lists.by_text(behind, merges=merges)
    ]
    blocks += filter(
        None, [results.format_requests(cluster.requests, merges=merges), _missing_parts(cluster)]
    )
    blocks += filter(None, [_not_ready(cluster)])
    blocks += filter(None, [_reboots(cluster, machine, merges=merges)] if blocks else [])
    blocks += ["a row with `more` stands for several that are alike; -v lists all"] if merges else []
    return printable.blocks(*blocks) or "there is no cluster on this machine"


def _merged(rows: _Rows, kind_of: Callable[[Sequence[str]], Hashable]) -> _Rows:
    """Merge the rows that are ready and alike. The others come last, and are merged only if they are many."""
    ready, others = ([row for row in rows if (row[2] == "yes") is wanted] for wanted in (True, False))
    return [*long_lists.merge_rows(ready, kind_of), *long_lists.merge_rows(others, kind_of, long_lists.MANY)]


def _node_kind(row: Sequence[str]) -> Hashable:
    _, role, ready, version, _, runtime = row
    return role, ready, version, runtime


def _pod_kind(row: Sequence[str]) -> Hashable:
    """Every reboot adds a restart, so only a count of another order of magnitude sets a pod apart."""
    name, node, ready, restarts, state = row
    owner = name.rpartition(f"-{node}" if node and f"-{node}" in name else "-")[0]
    return owner, ready, len(restarts), state


def _each_of(names: str) -> str:
    return f"each of {names}" if ", " in names else names


def _not_ready(cluster: Status) -> str:
    from kubeboot.kube.objects.names import shortened

    nodes = (node.name for node in cluster.nodes if not node.ready)
    names = shortened((*nodes, *(f"{pod.namespace}/{pod.name}" for pod in cluster.unready_pods)))
    hint = "hint: `kubeboot doctor` looks for the cause"
    return printable.lines(f"not ready: {names}", hint) if names else ""


def _reboots(cluster: Status, machine: str, *, merges: bool) -> str:
    machines = ((machine, cluster.reboot), *((node.name, node.reboot) for node in cluster.nodes))
    needs = long_lists.by_text(((name, "; ".join(why)) for name, why in machines if why), merges=merges)
    lines = [f"{_each_of(names)} needs a reboot: {reasons}" for names, reasons in needs]
    return (
        printable.lines(*lines, "hint: run `kubeboot os reboot --if-needed --config FILE`") if lines else ""
    )


def _missing_parts(cluster: Status) -> str:
    hints = dict.fromkeys(f"hint: {part.hint}" for part in cluster.missing)
    return printable.lines(*(part.problem for part in cluster.missing), *hints)


_BY_KUBEADM = "this cluster was created by kubeadm; kubeboot shows its status, but does not change it"


def _snapshot_row(snapshot: SnapshotStatus) -> tuple[str, str, str]:
    from kubeboot.components.etcd import saved_snapshots

    if snapshot.name is None or snapshot.time is None:
        return ("none yet", "", snapshot.problem or "")
    age = saved_snapshots.format_age(datetime.datetime.now(datetime.UTC) - snapshot.time)
    return (f"{snapshot.directory}/{snapshot.name}", age, snapshot.problem or "")


def _ready(node: NodeStatus) -> str:
    return _yes_or_no(node.ready) + (", cordoned" if node.cordoned else "")


def _yes_or_no(value: bool) -> str:
    return "yes" if value else "no"
