"""Applies kubespray's variables to a new cluster, and compares an existing one with them."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator, Sequence

from kubeboot.config import cri, derived, existing_cluster, layers, removals, schema
from kubeboot.config.layers import Setting
from kubeboot.config.problems import ConfigProblems, Origin, Problem, with_origins
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, tuples_to_lists
from kubeboot.config.validate import validate
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.inventory.kubespray import Translated
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.plans import settings


def effective(inventory: Inventory, requested: ClusterSpec) -> Sequence[Translated]:
    """Return the variables whose fields the configuration neither sets nor removes."""
    given = schema.to_document(requested) if inventory.kubespray else {}
    return [
        each
        for each in inventory.kubespray
        if derived.value_at(given, each.field) is None
        and not removals.covers(requested.removed, *each.field.split("."))
    ]


def describe(inventory: Inventory, requested: ClusterSpec) -> Iterator[str]:
    """Yield a line for each translated variable."""
    used = effective(inventory, requested)
    for each in inventory.kubespray:
        result = each.problem or f"{each.field}: {_text(each.value)}"
        if each not in used:
            result = f"ignored, because the configuration sets {each.field}"
        yield f"{each.variable} -> {result}"
    for socket in sorted({machine.kubespray_cri_socket for machine in inventory.machines} - {""}):
        yield f"container_manager, cri_socket -> criSocket: {socket}, which you install yourself"


def _text(value: object) -> str:
    return value if isinstance(value, str) and value else json.dumps(value)


def for_new_cluster(request: settings.Request, inventory: Inventory, emit: Emit) -> settings.Request:
    """Return the request with the variables as defaults. Raise ConfigProblems for unusable ones."""
    used = effective(inventory, request.spec)
    if not used:
        return request
    origins = {each.field: Origin(inventory.source, field=f"{each.variable} ({each.field})") for each in used}
    layer = layers.from_settings(
        Setting(tuple(e.field.split(".")), e.value, origins[e.field]) for e in used if not e.problem
    )
    problems = [Problem((), each.problem, origin=origins[each.field]) for each in used if each.problem]
    # Both are validated together, since the default of podSubnet depends on podNetwork.
    networking = layers.Layer({"networking": schema.to_document(request.spec).get("networking", {})})
    lower, invalid = validate(layers.merge(layer, networking).data, layer.origins)
    spec = request.spec
    if lower is not None:
        names = lower.model_fields_set
        merged = existing_cluster.merge(lower, spec)
        spec = spec.model_copy(update={name: getattr(merged, name) for name in names})
        invalid = with_origins(all_rules.check(spec), layer.origins)
    if problems or invalid:
        hint = "correct or remove the variable, or override it with its field in kubeboot_cluster"
        raise ConfigProblems([*problems, *invalid], hint)
    for each in used:
        if each.remark:
            emit(Notice("warning", f"{each.variable}: {each.remark}"))
    return dataclasses.replace(request, spec=spec, default_conflicts=())


def report_differences(
    requested: ClusterSpec, cluster: ClusterSpec, inventory: Inventory, emit: Emit
) -> None:
    """Warn about variables that an existing cluster does not match."""
    used = [each for each in effective(inventory, requested) if not each.problem]
    fields = cluster.model_dump(mode="json", by_alias=True) if used else {}
    fixed = {each.field: each.instead for each in existing_cluster.FIXED}
    for each in used:
        actual, wanted = derived.value_at(fields, each.field), tuples_to_lists(each.value)
        if each.field == "kubeProxy.mode":
            actual = (actual or "nftables") if cluster.networking.kube_proxy else wanted
        if actual != wanted and not (isinstance(actual, list) and all(item in actual for item in wanted)):
            instead = fixed.get(each.field, "set that field in kubeboot_cluster to change it")
            state = "differs" if isinstance(wanted, list) else f"is {_text(actual)}"
            emit(
                Notice(
                    "warning",
                    f"{each.variable} has no effect on this cluster, whose {each.field} {state}: {instead}",
                )
            )


def with_runtime(machine: ConnectedMachine, spec: ClusterSpec, *, is_new_cluster: bool) -> Machine:
    """Return the machine's entry with the runtime that its variables specify, unless it is already a Node.

    An existing cluster may have run containerd despite the variables, so there the socket must exist.
    """
    entry, socket = machine.entry, machine.entry.kubespray_cri_socket
    if not socket or spec.node.cri_socket or machine.facts.joined:
        return entry
    view, path = machine.view(), cri.socket_path(socket)
    is_used = is_new_cluster or view.stat(path) is not None
    node = entry.node.model_copy(update={"cri_socket": socket})
    return dataclasses.replace(entry, node=node) if is_used else entry
