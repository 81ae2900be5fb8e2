"""Selects the steps that start again what a control plane or an etcd machine ran before.

No guard can be checked without the API, and an upgrade or a rotation may be unfinished. A revival therefore
leaves alone every file that is as kubeboot wrote it, and the ordinary update that follows does the rest.
It selects from the plan of a first machine, but founds nothing: keys are copied, and etcd only joins.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.components.control_plane import api_server_pause, stuck_pods
from kubeboot.components.control_plane.control_plane_pods import (
    API_SERVER,
    CONFIG_STEPS,
    READY,
    ApiServerReady,
)
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.credentials import certificates, key_replacement, shared_certs
from kubeboot.components.credentials.certificates import EnsureCertificate
from kubeboot.components.credentials.kubeconfigs import (
    EnsureAdmin,
    EnsureComponentKubeconfig,
    EnsureStandaloneKubeconfig,
)
from kubeboot.components.etcd import data, joining_member, member_wait, stacked_etcd
from kubeboot.components.kubelet import checkpoints, kubeconfig
from kubeboot.components.rotation.rotation_steps import RestoreWithChain, RestoreWithSigner
from kubeboot.config import etcd_flags
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan, required_steps, step_key, topological_order
from kubeboot.engine.step import Step, Target, recast
from kubeboot.engine.values import Values
from kubeboot.pki import sealed
from kubeboot.plans.step_order import KUBELET
from kubeboot.steps import restarts, units
from kubeboot.steps.artifacts import EnsureBinary
from kubeboot.steps.waits import Await

API_SERVER_FILES = frozenset({API_SERVER, *CONFIG_STEPS})
KUBELET_FILES = frozenset(
    {"kubeconfig/kubelet", "kubelet/config", "kubelet/node-config", "kubelet/flags", "kubelet/inputs"}
)
"""The steps for the files that hold a component's settings."""
_OTHER_FILES = (
    "etcd/description", "load-balancer/config", "load-balancer/manifest",
    "control-plane/kube-controller-manager", "control-plane/kube-scheduler",
)  # fmt: skip
"""Without these pods, the health check of an update or of a resumed change would never pass."""
_WAITS = (READY, member_wait.READY)
_ALWAYS = ("pki/", "runtime/service", KUBELET, "kubelet/client-certificate", "etcd/data-dir", *_WAITS)
_FOR_A_START = (
    "artifacts/", "images/pause", "images/etcd", "images/kube-apiserver", "kernel/module-", "kernel/sysctl-",
    "etcd/data-marker", "control-plane/audit-log", "trees/in-use", "runtime/data", "runtime/unpacked-images",
)  # fmt: skip
_FOR_A_JOIN = (
    joining_member.TURN, joining_member.LEARNER, joining_member.STARTED, joining_member.PROMOTED,
    data.MARKED, data.SEALED,
)  # fmt: skip
_RESUME = "control-plane/resumed"


@dataclasses.dataclass(frozen=True)
class Damage:
    """What is wrong with a control plane or an etcd machine."""

    steps: frozenset[str]
    """The steps whose files or certificates must be written again."""
    is_stopped: bool
    """Whether its API server or its etcd member does not run."""
    is_paused: bool
    """Whether an interrupted run has set the API server's manifest aside."""
    images: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The image that a static pod ran, by the pod's name, if the plan has another."""
    binaries: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The checksum of the staged executable that was installed, by its path, if the plan has another."""
    keys: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """Copies of the shared files that it has lost, by name."""
    replaced: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The valid content of the shared files that are damaged or outdated, by path."""
    has_known_data: bool = False
    """Whether its etcd data has been compared with that of the other members."""
    rejoins: bool = False
    """Whether its member has lost its data, and gets it from the running quorum."""


def with_stored_settings(requested: ClusterSpec) -> ClusterSpec:
    """Return a request that changes no setting, and only says where the artifacts come from."""
    return _restricted(requested, requested.model_fields_set & {"artifacts"})


def for_preflight(node: NodeSettings) -> NodeSettings:
    """Return the machine without its pools' needs: a revival runs none of their steps, and must not wait."""
    pools = dataclasses.replace(node.pools, sysctls={}, modules=(), packages=(), services=())
    return dataclasses.replace(node, pools=pools)


def without_staged_settings(requested: ClusterSpec) -> ClusterSpec:
    """Return the request without the settings that only the cluster's records can allow or refuse."""
    spec = _restricted(requested, requested.model_fields_set - {"kubernetes_version", "networking"})
    return spec.removing(tuple(path for path in requested.removed if path[0] != "networking"))


def _restricted(requested: ClusterSpec, fields: set[str]) -> ClusterSpec:
    values = {name: value for name, value in requested if name in (*fields, "node", "hooks")}
    return ClusterSpec.model_construct(_fields_set=fields, **values)


def files(whole: Plan) -> dict[str, str]:
    """Return the files on which the API server and etcd depend, by the step that writes each."""
    paths = {}
    for step in whole.steps:
        if isinstance(step, stacked_etcd.EnsureEtcd):
            paths[step.id] = step.pod.path
        elif isinstance(step, EnsureComponentKubeconfig):
            paths[step.id] = step.path
        elif isinstance(step, EnsureStandaloneKubeconfig | EnsureAdmin):
            paths[step.id] = step.identity.path
        elif step.id == "kubeconfig/kubelet":
            paths[step.id] = kubeconfig.PATH
        elif step.id in (*API_SERVER_FILES, *_OTHER_FILES) or step.id.startswith(("runtime/", "kubelet/")):
            paths[step.id] = step.exact_file() or ""
    return {step: path for step, path in paths.items() if path and not _is_for_pods(step)}


def _is_for_pods(step: str) -> bool:
    return step.startswith(("runtime/cni-", "kubelet/kubectl"))


def plan(
    whole: Plan,
    node: NodeSettings,
    damage: Damage,
    *,
    waits: bool,
    starts: bool = True,
    rolls_back: bool = False,
) -> Plan:
    """Select from the plan that sets up a first machine.

    It `starts` the kubelet, and `waits` until the machine serves. If not, it `rolls_back` its files.
    """
    is_stopped = damage.is_stopped and starts
    prefixes = (*_ALWAYS, *(_FOR_A_START if is_stopped else ()), *(_FOR_A_JOIN if damage.rejoins else ()))
    needed = damage.steps | ({stacked_etcd.MANIFEST} if damage.rejoins else set())
    needed |= key_replacement.dependants(whole, damage.replaced)
    unwanted = {*(() if waits else _WAITS), *(() if starts else (KUBELET,))}
    unwanted |= {f"images/{name}" for name in damage.images}

    def is_needed(step: Step) -> bool:
        if isinstance(step, EnsureCertificate) or (step.exact_file() and not step.id.startswith("pki/")):
            return step.id in needed
        return step.id in needed or step.id.startswith(prefixes)

    whole = _as_it_ran(whole, node, damage)
    kept = whole.only(lambda step: is_needed(step) and step.id not in unwanted)
    steps = _with_indirect_requirements(kept.steps, whole)
    kept = dataclasses.replace(kept, steps=tuple(_adapted(steps, damage, rolls_back=rolls_back)))
    kept = stuck_pods.add_steps(kept, node.name) if starts else kept
    return key_replacement.put_first(kept, whole, node.name, damage.replaced)


def only_keys(repair: Plan) -> Plan:
    """Return the part of a repair that installs keys, certificates and kubeconfigs, and loads them."""
    return repair.only(lambda step: step.id.startswith(("pki/", "kubeconfig/", stuck_pods.PREFIX)))


def _as_it_ran(whole: Plan, node: NodeSettings, damage: Damage) -> Plan:
    """Replace the steps that would create a key, found an etcd cluster, or install another version."""
    steps = {step_key(step): _with_former_version(step, damage) for step in whole.steps}
    copies: list[Step] = [
        dataclasses.replace(each, replaces=True) for each in shared_certs.steps(node.name, damage.keys)
    ]
    if config := damage.keys.get(sealed.ENCRYPTION_CONFIG):
        copies.append(
            dataclasses.replace(shared_certs.install_encryption_step(node.name, config), replaces=True)
        )
    for step in copies:
        if founding := steps.get(step_key(step)):
            steps[step_key(step)] = dataclasses.replace(step, requires=founding.requires)
    if isinstance(serving := steps.get((node.name, "pki/apiserver")), EnsureCertificate):
        steps[step_key(serving)] = recast(serving, RestoreWithChain)
    if certificates.pair_files("etcd/ca").certificate in damage.replaced:
        leaves = (s for s in steps.values() if isinstance(s, EnsureCertificate) and s.row.signer == "etcd-ca")
        steps |= {step_key(step): recast(step, RestoreWithSigner) for step in leaves}
    if isinstance(etcd := steps.get((node.name, stacked_etcd.MANIFEST)), stacked_etcd.EnsureEtcd):
        steps |= {step_key(step): step for step in _member_steps(etcd, node, damage)}
    return dataclasses.replace(whole, steps=tuple(steps.values()))


def _member_steps(first: stacked_etcd.EnsureEtcd, node: NodeSettings, damage: Damage) -> Iterator[Step]:
    """A member with data starts without asking the others, which may have no quorum without it."""
    for step in joining_member.steps_for(first.pod, first.data_dir, node, {"runtime/service", "images/etcd"}):
        if damage.rejoins:
            yield step
        elif isinstance(step, stacked_etcd.EnsureDataDir):
            yield dataclasses.replace(step, may_start_anew=False, is_known=damage.has_known_data)
        elif step.id == first.id:
            yield dataclasses.replace(step, requires=first.requires, consumes=frozenset())


def _with_former_version(step: Step, damage: Damage) -> Step:
    if isinstance(step, EnsureBinary) and (sha256 := damage.binaries.get(step.binary.path)):
        binary = dataclasses.replace(step.binary, sha256=sha256, version="from the staged copy")
        return dataclasses.replace(step, binary=binary)
    if not (isinstance(step, EnsureStaticPod) and (image := damage.images.get(step.pod.name))):
        return step
    pod = dataclasses.replace(step.pod, image=image)
    if isinstance(step, stacked_etcd.EnsureEtcd) and f":{etcd_flags.WITHOUT_GATES}." in image:
        flags = etcd_flags.without_gates(
            word.removeprefix("--").partition("=")[::2] for word in pod.command[1:]
        )
        pod = dataclasses.replace(
            pod, command=(pod.command[0], *(f"--{name}={value}" for name, value in flags))
        )
    return dataclasses.replace(step, pod=pod)


def _with_indirect_requirements(steps: Iterable[Step], whole: Plan) -> Iterator[Step]:
    """Keep the order that the steps had through those which are left out."""
    required = dict(required_steps(whole))
    for key in topological_order(required):
        required[key] = required[key].union(*(required[each] for each in required[key]))
    for step in steps:
        yield dataclasses.replace(step, requires=frozenset(name for _, name in required[step_key(step)]))


def _adapted(steps: Iterable[Step], damage: Damage, *, rolls_back: bool) -> Iterator[Step]:
    """A unit's wanted inputs may be those of an unfinished change, and no operation can be assessed."""
    resumed = frozenset({_RESUME} if damage.is_paused else ())
    for step in steps:
        if isinstance(step, units.EnsureUnit) and not (
            step.id == KUBELET and "kubelet/inputs" in damage.steps
        ):
            yield _Start(
                id=step.id,
                title=step.title,
                on=step.on,
                requires=step.requires,
                unit=step.unit,
                settle=restarts.UnitRuns(step.unit),
            )
        elif isinstance(step, Await) and isinstance(step.condition, ApiServerReady):
            condition = dataclasses.replace(step.condition, was_stopped=True)
            yield dataclasses.replace(
                step, requires=step.requires | resumed, condition=condition, rollback_on_failure=rolls_back
            )
        elif step.id == joining_member.PROMOTED:
            yield dataclasses.replace(step, requires=step.requires | resumed, operation=None)
        else:
            yield dataclasses.replace(step, operation=None)
        if step.id == KUBELET and resumed:
            title, after = "Start the API server again", frozenset({KUBELET})
            yield api_server_pause.ResumeApiServer(id=_RESUME, title=title, on=step.on, requires=after)


class _Start(units.EnsureRunning):
    """Starts a unit whose files may just have been restored."""

    def apply(self, target: Target, values: Values) -> None:
        if self.id == KUBELET:
            checkpoints.delete_outdated(target.host)
        target.host.daemon_reload()
        target.host.restart(self.unit)
