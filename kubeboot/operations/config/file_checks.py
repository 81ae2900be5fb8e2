"""`config validate`: applies those checks of `up` that need only the Cluster file and the files it names.

The files may come from an unapproved pull request. No check runs a program that they name, contacts a server,
or reads a key, a credentials file or a hook's variable.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator

from kubeboot.artifacts import releases, sources
from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.artifacts.upstream import Upstream
from kubeboot.base import errors, yaml_text
from kubeboot.cluster.setup import readable_passwords
from kubeboot.components.cluster import addons as core_addons
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.config import kubelet_config
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.config import addons, destinations, new_cluster, node_cidrs, placeholders, syntax
from kubeboot.config.addon_addresses import METALLB
from kubeboot.config.loader import LoadedConfig
from kubeboot.config.node import NODE_ROLES, NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.problems import ConfigProblems, FieldPath, Problem, format_path, with_origins
from kubeboot.config.rules import node
from kubeboot.config.spec import Artifacts, ClusterSpec, Patches
from kubeboot.fleet.discovery import members, topology
from kubeboot.fleet.runs import contradictions, hook_inputs, hooks
from kubeboot.inventory import model
from kubeboot.inventory.model import Inventory
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.preflight import addon_addresses, load_balancer


@dataclasses.dataclass(frozen=True)
class _Doubt:
    """A problem of a new cluster, which the stored settings or the Nodes of an existing one may resolve."""

    problem: Problem


_Found = Iterator[Problem | _Doubt]


def check(loaded: LoadedConfig) -> list[Problem]:
    """Raise ConfigProblems with all problems. Return those that only a new cluster is certain to have."""
    spec = loaded.spec
    inventory, of_hosts = model.read_hosts(spec, ", ".join(loaded.sources), {})
    found: list[Problem | _Doubt] = [*loaded.problems, *(of_hosts if spec.hosts else ()), *_inputs(loaded)]
    may_exist = spec.hosts or spec.cluster_id or spec.removed
    found += map(_Doubt, loaded.default_conflicts) if may_exist else loaded.default_conflicts
    invalid = {problem.path[0] if problem.path else "" for problem in loaded.problems}
    for find, sections in _CHECKS:
        if invalid.isdisjoint(sections or invalid):
            found += find(spec, inventory)
    problems = with_origins((each for each in found if isinstance(each, Problem)), loaded.origins)
    doubts = with_origins((each.problem for each in found if isinstance(each, _Doubt)), loaded.origins)
    if spec.complete and not (spec.cluster_id or spec.notation.placeholders):  # It may create its cluster.
        problems += doubts
    if problems:
        raise ConfigProblems(problems)
    return doubts


def _attempt(path: FieldPath, function: Callable[[], object], *, is_certain: bool = True) -> _Found:
    """Yield the refusal of a function that `up` calls too, as a problem of this setting."""
    try:
        function()
    except (errors.ConfigInvalid, errors.PreflightFailed) as error:
        message, fix = error.message, error.hint
        if isinstance(error, errors.PreflightFailed):
            message, _, fix = " ".join(str(error.output).split()).partition("] ")[2].partition(" fix: ")
        message = message.removeprefix(f"{format_path(path[:2])}: ")
        own = Problem(path, message, fix)
        problems = error.problems if isinstance(error, ConfigProblems) else (own,)
        yield from problems if is_certain else map(_Doubt, problems)


def _hosts(spec: ClusterSpec, inventory: Inventory) -> _Found:
    yield from _attempt(("hosts",), lambda: topology.with_inventory_roles(spec, inventory))
    # `up` leaves alone the machines of an adopted cluster's own etcd.
    members_of_etcd = " ".join(spec.etcd.external.endpoints) if spec.etcd.external else ""
    is_own = any((each.address or each.name) in members_of_etcd for each in inventory.with_role("etcd"))
    require_roles = functools.partial(topology.require_etcd_roles, spec, inventory)
    yield from _attempt(("etcd", "external"), require_roles, is_certain=not is_own)
    logins: dict[object, str] = {}
    for number, machine in enumerate(inventory.machines):
        at, access = ("hosts", number), machine.access
        if why := syntax.check_subdomain(members.node_name(machine)):
            yield _Doubt(Problem((*at, "name"), f"`{machine.name}` {why}"))
        if access.local or (access.host and not machine.address):
            first = logins.setdefault(access.local or access, machine.name)
            if first != machine.name:
                fix = "correct the login, or give each machine its `address`"
                yield Problem((*at, "ssh"), f"{machine.name} has the same login as {first}", fix)


def _addresses(spec: ClusterSpec, inventory: Inventory) -> _Found:
    with contextlib.suppress(errors.ConfigInvalid):
        spec = topology.with_inventory_roles(spec, inventory)
    yield from contradictions.find(spec, inventory)
    yield from map(_Doubt, contradictions.unknown_pools(spec, inventory))
    given = {"podSubnet": "pod_subnet", "serviceSubnet": "service_subnet"}
    unset = {
        ("networking", key) for key, name in given.items() if name not in spec.networking.model_fields_set
    }
    for number, machine in enumerate(inventory.machines):
        if not machine.address or syntax.parse_ip(machine.address) is None:
            continue
        for problem in node.check_address(spec, ("hosts", number, "address"), machine.address):
            yield problem if unset.isdisjoint(problem.related_paths) else _Doubt(problem)
        for each in load_balancer.missing_peer(spec, machine.role, machine.address):
            fix = f"add the address of {machine.name}"
            yield Problem(("loadBalancer", "virtualIP", "peers"), each.message, fix)
    nodes = sum(machine.role in NODE_ROLES for machine in inventory.machines)
    for pods in syntax.parse_ranges(spec.networking.pod_subnet):
        if (room := node_cidrs.max_nodes(spec, pods)) < nodes:
            message = f"{pods} is large enough for {room} nodes, but `hosts` has {nodes}"
            yield _Doubt(Problem(("networking", "podSubnet"), message, "choose a larger subnet"))


def _pool(spec: ClusterSpec, inventory: Inventory) -> _Found:
    options = spec.addons[METALLB] if addons.is_enabled(spec, METALLB) else {}
    machines = [NodeInfo(m.name, addresses=(m.address or m.access.host or "",)) for m in inventory.machines]
    for each in addon_addresses.pool_conflicts(options, spec, machines, None, is_alone=len(machines) == 1):
        if each.level == "error":
            yield Problem(("addons", METALLB, "addresses"), each.message, "use only free addresses")


def _hooks(spec: ClusterSpec, inventory: Inventory) -> _Found:
    for name, hook in spec.hooks.configured.items():
        yield from _attempt(("hooks", name), functools.partial(hooks.find_playbook, name, hook, inventory))


def _inputs(loaded: LoadedConfig) -> _Found:
    """An input that is not written relative to the file may be a secret, which only the job of `up` has."""
    for name, hook in loaded.spec.hooks.configured.items():
        for number, text in enumerate(hook.inputs):
            origin = loaded.origins.get(path := ("hooks", name, "inputs", number))
            if not (origin and origin.raw and origin.raw.startswith(("/", "~"))):
                yield from _attempt(path, functools.partial(hook_inputs.find_files, name, text))


def _new_cluster(spec: ClusterSpec, inventory: Inventory) -> _Found:
    checks: dict[FieldPath, Callable[[], object]] = {
        ("kubernetesVersion",): lambda: new_cluster.require_version(spec, has_ca=False),
        ("etcd", "snapshots"): lambda: destinations.require_recipients(spec, None),
        ("complete",): lambda: placeholders.require_none(spec),
        (): lambda: readable_passwords.refuse_new(spec, None, frozenset(), lambda event: None, dry=False),
    }
    for path, function in checks.items():
        yield from _attempt(path, function, is_certain=False)


def _artifacts(spec: ClusterSpec, inventory: Inventory) -> _Found:
    settings = spec.artifacts.model_copy(update={"credentials_file": None, "ca_file": None})
    if settings == Artifacts():
        return
    spec = spec.model_copy(update={"artifacts": settings})

    def require_files() -> None:
        sources.require_paths(settings)
        sources.known_checksums(settings)
        if bundle := sources.bundle_file(settings):
            sources.open_trusted(bundle, settings)

    def refusals(function: Callable[[str], object], *, is_certain: bool) -> list[Problem | _Doubt]:
        """Only the machines show their architecture, so one that fits is enough."""
        calls = (functools.partial(function, arch) for arch in releases.ARCHITECTURES)
        found = [list(_attempt(("artifacts",), call, is_certain=is_certain)) for call in calls]
        return found[0] if all(found) else []

    def require_all(arch: str) -> None:
        source = select(arch)
        source.catalog()
        if isinstance(source, ReleaseSource) and isinstance(source.storage, Upstream):
            source.storage.require_locked(source.release, source.lock_data)

    select = functools.partial(sources.select_source, spec, offline=True)
    # A file without hosts may be meant for another machine, which has these paths.
    yield from (
        list(_attempt(("artifacts",), require_files, is_certain=bool(spec.hosts)))
        or refusals(select, is_certain="kubernetes_version" in spec.model_fields_set)
        or refusals(require_all, is_certain=False)
    )


def _addons(spec: ClusterSpec, inventory: Inventory) -> _Found:
    spec = new_cluster.with_defaults(spec).model_copy(update={"artifacts": Artifacts()})
    catalog = Catalog(spec.kubernetes_version, "", (), ())
    hidden = {path[1] for path in spec.notation.placeholders if path[0] == "addons" and path[1:]}
    for addon in (each for each in addons.enabled(spec) if each.name not in hidden):
        plan = functools.partial(enabled_addons.steps, spec, catalog, only=addon)
        yield from _attempt(("addons", addon.name), plan)


def _patches(spec: ClusterSpec, inventory: Inventory) -> _Found:
    """A JSON patch may refer to a flag or a volume that only the stored settings add."""
    for target in dict.fromkeys(patch.target for patch in spec.patches.inline):
        own = user_patches.for_target(spec, target)
        patched = new_cluster.with_defaults(spec).model_copy(update={"patches": Patches(inline=own)})
        is_certain = all(patch.type != "json" for patch in own)
        yield from _attempt(("patches",), functools.partial(_render, patched), is_certain=is_certain)


def _render(spec: ClusterSpec) -> None:
    """Render everything that a patch can change, for an example machine."""
    machine = NodeSettings("node", "192.0.2.1", "control_plane")
    static_pod.with_patches(control_plane_pods.api_server_pod(spec, machine, "image"), spec)
    static_pod.with_patches(control_plane_pods.controller_manager_pod(spec, "image"), spec)
    static_pod.with_patches(control_plane_pods.scheduler_pod(spec, "image"), spec)
    if spec.etcd.external is None:
        stacked_etcd.pod(spec, machine, "image")
    patches = user_patches.for_target(spec, user_patches.KUBELET)
    kubelet_service.patched_config(yaml_text.dump(kubelet_config(spec)), patches)
    for addon in core_addons.ADDONS:
        if addon.is_used(spec):
            addon.objects(spec, "image")


_CHECKS: tuple[
    tuple[Callable[[ClusterSpec, Inventory], Iterable[Problem | _Doubt]], tuple[str, ...]], ...
] = (
    (_hosts, ("hosts", "ssh")),
    (_addresses, ("hosts", "networking", "loadBalancer", "controllerManager")),
    (_pool, ("addons", "etcd")),
    (_hooks, ("hooks",)),
    (_new_cluster, ("kubernetesVersion", "etcd")),
    (_artifacts, ()),
    (_addons, ()),
    (_patches, ()),
)
"""Each check, with the sections that must be valid for it. An empty list stands for all sections."""
