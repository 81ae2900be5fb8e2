"""Derives the cluster's configuration from dedicated etcd and load balancer machines in the inventory."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base import errors
from kubeboot.config import endpoint
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.inventory.model import Inventory
from kubeboot.pki import addresses

_FIX_GROUPS = "fix the machines' roles, or the configuration"


def with_inventory_roles(spec: ClusterSpec, inventory: Inventory) -> ClusterSpec:
    """Return the spec completed by the inventory's roles. Raise ConfigInvalid if they contradict it."""
    _require_single_role(inventory, "load_balancer")
    return _with_load_balancers(spec, inventory)


def require_etcd_roles(spec: ClusterSpec, inventory: Inventory) -> None:
    """Raise ConfigInvalid (KB_FLEET_ROLE) unless kubeboot can run etcd where the inventory places it."""
    _require_single_role(inventory, "etcd")
    stacked = [m.name for m in inventory.with_role("control_plane") if "etcd" in m.roles]
    if stacked and inventory.with_role("etcd"):
        names = ", ".join(machine.name for machine in inventory.with_role("etcd"))
        hint = f"put {names} into kube_control_plane too, or take {', '.join(stacked)} out of etcd"
        raise _invalid(
            f"etcd cannot run both on control planes ({', '.join(stacked)}) and on dedicated machines", hint
        )
    if inventory.with_role("etcd") and spec.etcd.external is not None:
        raise _invalid("the inventory has dedicated etcd machines, but the configuration sets etcd.external")


def with_etcd(spec: ClusterSpec, urls: Iterable[str]) -> ClusterSpec:
    """Return the spec with these client URLs of an external etcd."""
    external = ExternalEtcd(endpoints=tuple(urls))
    return spec.model_copy(update={"etcd": spec.etcd.model_copy(update={"external": external})})


def in_existing_order(there: Iterable[str], wanted: Iterable[str]) -> tuple[str, ...]:
    """Return the wanted URLs in their existing order, so that a new order alone changes nothing."""
    urls = tuple(dict.fromkeys(wanted))
    existing = tuple(url for url in there if url in urls)
    return (*existing, *(url for url in urls if url not in existing))


def _require_single_role(inventory: Inventory, role: Role) -> None:
    """Refuse other roles on a dedicated machine, whose kubelet is standalone and has no Node."""
    planes = {machine.name for machine in inventory.with_role("control_plane")}
    others = [m for m in inventory.machines if m.name not in planes]
    mixed = [m.name for m in others if len(m.roles) > 1 and role in m.roles]
    if mixed:
        hint = _FIX_GROUPS
        if role == "etcd":
            hint = (
                f"put {', '.join(mixed)} into kube_control_plane too; if it stays in kube_node, it runs pods"
            )
        raise _invalid(
            f"{', '.join(mixed)}: a dedicated etcd or load balancer machine cannot have another role", hint
        )


def _with_load_balancers(spec: ClusterSpec, inventory: Inventory) -> ClusterSpec:
    machines = inventory.with_role("load_balancer")
    if not machines:
        return spec
    mode = spec.load_balancer.mode
    if "mode" in spec.load_balancer.model_fields_set and mode != "machines":
        raise _invalid(
            f"the inventory has load balancers, but the configuration sets loadBalancer.mode to `{mode}`"
        )
    balancer = spec.load_balancer.model_copy(update={"mode": "machines"})
    spec = spec.model_copy(update={"load_balancer": balancer})
    if spec.control_plane_endpoint or endpoint.virtual_ip(spec):
        return spec
    host = machines[0].address or machines[0].access.host
    if host is None:
        raise _invalid("with dedicated load balancers the cluster needs a controlPlaneEndpoint")
    address = addresses.join(host, endpoint.default_port(spec))
    return spec.model_copy(update={"control_plane_endpoint": address})


def _invalid(message: str, hint: str = _FIX_GROUPS) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(message, hint=hint, reason="KB_FLEET_ROLE")
