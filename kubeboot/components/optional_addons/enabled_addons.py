"""The steps that install the addons that a cluster's configuration enables. No code is addon-specific.

The cluster's core components, such as CoreDNS, are in components/cluster/addons.py.
"""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.artifacts.api import Catalog
from kubeboot.base import errors
from kubeboot.components.network import providers
from kubeboot.components.optional_addons import (
    apply,
    controllers,
    dependencies,
    field_managers,
    issuer_names,
    mutual_tls,
    newer_images,
    paused_webhooks,
    readable_credentials,
    removal,
    store_login,
    unmanaged,
)
from kubeboot.components.optional_addons.apply import EnsureWorkload, RequireApplicable
from kubeboot.components.optional_addons.controller_move import RIGHTS, AwaitControllers, EndOldPods, Handover
from kubeboot.components.optional_addons.dependencies import Kind, Predecessor
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.components.optional_addons.objects import load
from kubeboot.components.optional_addons.ownership import Leftovers
from kubeboot.components.optional_addons.removal import CUSTOM, ENTRANCES, DeleteObsolete, Gone, stage
from kubeboot.components.upgrade.held_pods import ReplaceHeldPods
from kubeboot.config import addons
from kubeboot.config.addons import ENABLED, Addon
from kubeboot.config.manifests import WORKLOADS
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import (
    CLUSTER,
    Blocked,
    Check,
    CheckOnly,
    Drift,
    Ok,
    Step,
    StepRef,
    Target,
    View,
    recast,
)
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey, Record, record_of
from kubeboot.migrations.addons import equivalent_workloads, record_warning
from kubeboot.steps import waits
from kubeboot.steps.objects import ApiStep, EnsureObject, ensure_object

GROUP = "addons"
_FIRST = ("Namespace", "CustomResourceDefinition", "PriorityClass")
_MAX_REPORTED_IMAGES = 50
"""The maximum number of images that a kubelet reports (nodeStatusMaxImages), largest first."""


def steps(
    spec: ClusterSpec,
    catalog: Catalog,
    requires: Iterable[StepRef] = (),
    receivers: frozenset[str] | None = None,
    only: Addon | None = None,
) -> tuple[Step, ...]:
    """Return the steps that install the enabled addons and remove the disabled ones.

    `receivers`: the Nodes that get the catalog's images in this run; None means all Nodes.
    `only`: the enabled addon to which the run is limited.
    """
    requires, enabled = tuple(requires), (only,) if only else addons.enabled(spec)
    names = {image.component: image.name for image in catalog.images}
    objects = {addon.name: load(addon, spec, names) for addon in enabled}
    order = dependencies.order(objects, {addon.name: _needs(addon, spec) for addon in enabled})
    found: list[Step] = []
    for addon in enabled:
        before = (*requires, *_preceding_steps(order[addon.name], objects))
        found += _steps(addon, spec, names, objects, before, receivers)
        if addon.name == spec.networking.traits.addon and addons.is_managed(spec, addon.name):
            found += providers.of(spec).review_steps(f"{GROUP}/{addon.name}", objects[addon.name])
    disabled = [name for name in spec.addons if not (only or addons.is_enabled(spec, name))]
    for name in disabled:
        guard = unmanaged.removal_guard(spec, name, f"{GROUP}/{name}", requires)
        guard += field_managers.take_back(spec, name, f"{GROUP}/{name}", requires)
        before = (*requires, *(step.id for step in guard))
        others = set(disabled) - {name}
        found += guard
        found += removal.steps(
            name, requires=before, together_with=others, keep=_keys(objects), heirs=objects
        )
    return tuple(found)


def _keys(objects_by_addon: Mapping[str, tuple[Object, ...]]) -> frozenset[ObjectKey]:
    """No addon deletes these, so an object that moves to another one survives whichever is applied first."""
    return frozenset(ObjectKey.of(obj) for objects in objects_by_addon.values() for obj in objects)


def _needs(addon: Addon, spec: ClusterSpec) -> tuple[str, ...]:
    """All addons need the pod network's: it runs their pods, and its programs define further kinds."""
    network = spec.networking.traits.addon
    return (*addon.needs(spec.addons[addon.name]), *((network,) if network and network != addon.name else ()))


def _preceding_steps(
    predecessors: Iterable[Predecessor], objects: Mapping[str, tuple[Object, ...]]
) -> Iterator[StepRef]:
    for each in predecessors:
        group = f"{GROUP}/{each.name}"
        if each.is_mutual:
            ids = _step_ids(group, map(ObjectKey.of, objects[each.name]))
            yield from (step for key, step in ids.items() if rank(key) != _CUSTOM)
        else:
            yield f"{group}/recorded"


def _steps(
    addon: Addon,
    spec: ClusterSpec,
    names: Mapping[str, str],
    objects_by_addon: Mapping[str, tuple[Object, ...]],
    requires: tuple[StepRef, ...],
    receivers: frozenset[str] | None,
) -> tuple[Step, ...]:
    group = f"{GROUP}/{addon.name}"
    objects = objects_by_addon[addon.name]
    options = addon.given_options(spec.addons[addon.name])
    record = record_of(addon, options, objects)
    if problem := record.size_problem():
        hint = "split its objects into several addons"
        raise errors.ConfigInvalid(f"{addon.name} is too large: {problem}", hint=hint, reason="KB_ADDON")
    images = (_require_images(addon, spec, names, requires, receivers),) if spec.artifacts.is_offline else ()
    guards = (*images, *readable_credentials.steps(addon, record, objects, group, requires))
    applicable = _require_applicable(addon, objects_by_addon, (*requires, *(step.id for step in guards)))
    taken_back = field_managers.take_back(spec, addon.name, group, {applicable.id})
    begin = EnsureRecord(
        id=f"{group}/record",
        title=f"Record the objects of {addon.name}",
        on=CLUSTER,
        requires=frozenset(step.id for step in (applicable, *taken_back)),
        record=record,
    )
    handover = Handover.of(addon, objects)
    applied = _apply_objects(addon, spec, names, objects, begin.id, handover)
    pruned = DeleteObsolete(
        id=f"{group}/delete",
        title=f"Delete obsolete objects of {addon.name}",
        on=CLUSTER,
        requires=frozenset(step.id for step in applied),
        addon=addon.name,
        keep=_keys(objects_by_addon),
        is_plain=addon.description.plain,
        handover=handover,
    )
    end = EnsureRecord(
        id=f"{group}/recorded",
        title=f"Record that {addon.name} is complete",
        on=CLUSTER,
        requires=frozenset({pruned.id}),
        record=record,
        exact=True,
        keeps_rights=handover is not None,
        derives_names=issuer_names.are_derived(addon.name, options),
    )
    deleted = dataclasses.replace(pruned, settle=Gone(pruned))
    found = (*guards, applicable, *taken_back, begin, *applied, deleted, end, *_replace_held_pods(addon, end))
    found += issuer_names.review_steps(addon.name, options, end.id)
    return found if addons.is_managed(spec, addon.name) else _as_unmanaged(found, spec, end)


def _require_images(
    addon: Addon,
    spec: ClusterSpec,
    names: Mapping[str, str],
    requires: Iterable[StepRef],
    receivers: frozenset[str] | None,
) -> Step:
    needed = addon.needed_images(addon.given_options(spec.addons[addon.name]))
    return RequireImages(
        id=f"{GROUP}/{addon.name}/images",
        title=f"Check that the Nodes have the images of {addon.name}",
        on=CLUSTER,
        requires=frozenset(requires),
        images=tuple(names.get(component, name) for component, name in needed.items()),
        given=frozenset(names.values()),
        receivers=receivers,
    )


def _require_applicable(
    addon: Addon, objects_by_addon: Mapping[str, tuple[Object, ...]], requires: Iterable[StepRef]
) -> Step:
    objects = objects_by_addon[addon.name]
    own_kinds = dependencies.defined_kinds(objects)
    logins = store_login.secrets_of(addon.name, map(ObjectKey.of, objects))
    of_run = [obj for each in objects_by_addon.values() for obj in each]
    return RequireApplicable(
        id=f"{GROUP}/{addon.name}/applicable",
        title=f"Validate the objects of {addon.name}",
        on=CLUSTER,
        requires=frozenset(requires),
        addon=addon.name,
        can_take_back=addon.can_be_handed_over,
        is_plain=addon.description.plain,
        objects=tuple(obj for obj in objects if not Kind.of(obj).is_among(own_kinds)),
        expected_kinds=frozenset(dependencies.defined_kinds(of_run)),
        expected_namespaces=dependencies.defined_namespaces(of_run) | {key.namespace or "" for key in logins},
    )


def _apply_objects(
    addon: Addon,
    spec: ClusterSpec,
    names: Mapping[str, str],
    objects: tuple[Object, ...],
    record: StepRef,
    handover: Handover | None,
) -> tuple[Step, ...]:
    group = f"{GROUP}/{addon.name}"
    options = addon.given_options(spec.addons[addon.name])
    has_secrets = addon.shown_options(options) != addon.options(options)
    applied = _object_steps(group, objects, record, secret=has_secrets, alternative=unmanaged.advice(addon))
    applied = _accepting(applied, equivalent_workloads(addon, spec, names))
    if addon.name == spec.networking.traits.addon:
        applied = tuple(_awaiting_agents(step, addon) for step in applied)
    if not addon.own:
        applied = _with_certificates(group, tuple(map(newer_images.keep, applied)), objects)
        applied = _with_login(addon.name, applied, objects)
    if issuer_names.are_derived(addon.name, options):
        applied = tuple(map(issuer_names.deriving, applied))
    return _with_handover(group, paused_webhooks.postponing(applied), handover) if handover else applied


def _replace_held_pods(addon: Addon, end: EnsureRecord) -> Iterator[Step]:
    daemon_sets = [(key.namespace or "", key.name) for key in end.record.objects if key.kind == "DaemonSet"]
    if daemon_sets:
        yield ReplaceHeldPods(
            id=f"{GROUP}/{addon.name}/held-pods",
            title=f"Replace outdated pods of {addon.name}",
            on=CLUSTER,
            requires=frozenset({end.id}),
            daemon_sets=frozenset(daemon_sets),
        )


def _as_unmanaged(found: Iterable[Step], spec: ClusterSpec, end: EnsureRecord) -> tuple[Step, ...]:
    """Install the addon only if it is missing, record that it is handed over, and give up its fields."""
    name = end.record.name
    last = unmanaged.RecordUnmanaged(
        id=end.id,
        title=f"Record that {name} is handed over",
        on=CLUSTER,
        requires=end.requires,
        record=end.record,
        manager=addons.field_manager(spec, name),
    )
    once = [last if step is end else unmanaged.unless_installed(step, name) for step in found]
    final = (step.id for step in once if step is last or end.id in step.requires)
    return (*once, field_managers.hand_over(spec, name, f"{GROUP}/{name}", final))


def works_step(addon: Addon, objects: Iterable[ObjectKey]) -> Step:
    """Return the step that waits until the addon passes its health check."""
    return waits.Await(
        id=f"{GROUP}/{addon.name}/works",
        title=f"Check the health of {addon.name}: {addon.description.check}",
        on=CLUSTER,
        requires=frozenset({f"{GROUP}/{addon.name}/"}),
        condition=AddonWorks.of(addon, objects),
        cost=10.0,
    )


def _object_steps(
    group: str, objects: tuple[Object, ...], record: StepRef, *, secret: bool, alternative: str
) -> tuple[Step, ...]:
    """Return a step for each object, ordered after the objects that it depends on."""
    keys = tuple(map(ObjectKey.of, objects))
    ids = _step_ids(group, keys)
    ranks = {key: rank(key) for key in keys}
    earlier = {
        own: frozenset((record, *(ids[key] for key in keys if ranks[key] < own)))
        for own in set(ranks.values())
    }
    found: list[Step] = []
    for key, obj in zip(keys, objects, strict=True):
        before = earlier[ranks[key]]
        if ranks[key] == _CUSTOM:
            accepted = waits.Await(
                id=f"{ids[key]}-accepted",
                title=f"Wait for the kind {key.kind}",
                on=CLUSTER,
                requires=before,
                condition=Accepted(obj),
                cost=2.0,
            )
            found.append(accepted)
            before = frozenset({accepted.id})
        step = ensure_object(obj, group, before, apply.STEPS.get(key.kind, EnsureObject))
        found.append(dataclasses.replace(step, id=ids[key], secret=secret, alternative=alternative))
    return tuple(found)


def _awaiting_agents(step: Step, addon: Addon) -> Step:
    """Wait for a pod network's changed DaemonSet, so that values are recorded only once they work."""
    key = ObjectKey.of(step.obj) if isinstance(step, EnsureWorkload) else None
    is_agent = key is not None and (key.kind, key.name) == ("DaemonSet", addon.name)
    return (
        dataclasses.replace(step, settle=AddonWorks.of(addon, (key,)), cost=30.0)
        if key and is_agent
        else step
    )


def _accepting(applied: Iterable[Step], earlier: Iterable[Object]) -> tuple[Step, ...]:
    by_key = {ObjectKey.of(obj): obj for obj in earlier}
    return tuple(
        dataclasses.replace(step, earlier=by_key.get(ObjectKey.of(step.obj)))
        if isinstance(step, EnsureWorkload)
        else step
        for step in applied
    )


def _with_certificates(
    group: str, applied: tuple[Step, ...], objects: tuple[Object, ...]
) -> tuple[Step, ...]:
    """Fill the Secrets that ask for certificates, before the workloads are applied."""
    secrets, ids = tuple(mutual_tls.requests(objects)), _step_ids(group, map(ObjectKey.of, objects))
    if not secrets:
        return applied
    issued = mutual_tls.EnsureCertificates(
        id=f"{group}/certificates",
        title="Issue the certificates for mutual TLS",
        on=CLUSTER,
        requires=frozenset(ids[key] for key, _ in secrets),
        secrets=secrets,
    )
    return (*(_after(step, issued) if isinstance(step, EnsureWorkload) else step for step in applied), issued)


def _with_login(name: str, applied: tuple[Step, ...], objects: tuple[Object, ...]) -> tuple[Step, ...]:
    """Fill a store's Secrets with its password, before the workloads are applied."""
    group, keys = f"{GROUP}/{name}", tuple(map(ObjectKey.of, objects))
    if (own := store_login.find(name, keys)) is None:
        return applied
    ids, secrets = _step_ids(group, keys), store_login.secrets_of(name, keys)
    filled = store_login.EnsurePassword(
        id=f"{group}/password",
        title=f"Generate the password of {name}",
        on=CLUSTER,
        requires=frozenset(ids[key] for key in secrets),
        own=own,
        copies=tuple(key for key in secrets if key != own),
    )
    copies = {ids[key] for key in filled.copies}
    steps = (recast(step, store_login.EnsureCopy) if step.id in copies else step for step in applied)
    return (*(_after(step, filled) if isinstance(step, EnsureWorkload) else step for step in steps), filled)


def _with_handover(group: str, applied: tuple[Step, ...], handover: Handover) -> tuple[Step, ...]:
    """Apply the controllers before the other workloads, and then wait for the old pods to end."""
    workloads = [step for step in applied if isinstance(step, EnsureWorkload)]
    started = AwaitControllers(
        id=f"{group}/controllers",
        title=f"Wait for the controllers of {handover.addon}",
        on=CLUSTER,
        requires=frozenset(step.id for step in workloads if controllers.is_controller(step.obj)),
        handover=handover,
    )
    ended = EndOldPods(
        id=f"{group}/old-pods",
        title=f"Wait for the old pods of {handover.addon} to end",
        on=CLUSTER,
        requires=frozenset({started.id, *(step.id for step in workloads)}),
        handover=handover,
    )
    changed: dict[str, Step] = {}
    for workload in workloads:
        step = dataclasses.replace(workload, handover=handover)
        changed[step.id] = step if step.id in started.requires else _after(step, started)
    return (*(changed.get(step.id, step) for step in applied), started, ended)


def _after(step: Step, earlier: Step) -> Step:
    return dataclasses.replace(step, requires=step.requires | {earlier.id})


_NAMESPACE, _SETTING, _WORKLOAD, _ENTRANCE, _CUSTOM = range(5)


def rank(key: ObjectKey) -> int:
    """Return the position of an object in the order in which objects are applied."""
    if key.kind in _FIRST:
        return _NAMESPACE
    if key.kind in (*WORKLOADS, "Pod"):
        return _WORKLOAD
    return {ENTRANCES: _ENTRANCE, CUSTOM: _CUSTOM}.get(stage(key), _SETTING)


def _step_ids(group: str, keys: Iterable[ObjectKey]) -> Mapping[ObjectKey, str]:
    """Return ids like `addons/NAME/role-KUBE-SYSTEM-READER`. Kind and name alone are not unique."""
    ids, counts = {}, collections.Counter[str]()
    for key in keys:
        name = "-".join(filter(None, (key.kind.lower(), key.namespace, key.name)))
        counts[name] += 1  # two API groups can have the same kind
        ids[key] = f"{group}/{name}" if counts[name] == 1 else f"{group}/{name}_{counts[name]}"
    return ids


@dataclasses.dataclass(frozen=True)
class Accepted:
    """The API server accepts an object of a custom kind: it knows the kind, and its webhooks respond."""

    obj: Object = dataclasses.field(repr=False)
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"the API server to accept {ObjectKey.of(self.obj)}"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        try:
            view.api.dry_run(self.obj)
        except ApiError as error:
            return error.message
        return None

    def explain(self, view: View) -> str:
        return "the addon's controller may not be running yet: see `kubectl get pods -A -o wide`"


class EnsureRecord(ApiStep):
    """Adds an addon's objects to its record. With `exact`, also sets its options and drops other objects.

    Object names are recorded before the objects are applied, so that none is ever lost. Options are recorded
    only after the cluster has accepted them, because every later run applies the recorded options.
    """

    record: Record = dataclasses.field(repr=False)
    exact: bool = False
    keeps_rights: bool = False
    """With `exact`, the rights that old pods still need stay recorded, so that a later run deletes them."""
    derives_names: bool = False
    """With `exact`, the names that the issuer's policy has got from the Certificates become an option."""

    def _check(self, view: View) -> Check:
        live = addon_records.read(view.api, self.record.name)
        if live is None:
            return Ok() if self.exact else Drift(f"record {len(self.record.objects)} objects")
        if live == self._wanted(view.api, live):
            return Ok()
        is_new = self.exact and live.options != self.record.options
        summary = "change the recorded options" if is_new else "change the recorded objects"
        if self.exact and not live.is_managed:
            summary = f"take {live.name} back: kubeboot manages it again"
        return Drift(
            summary, "change", warning=record_warning(live, self.record.options) if self.exact else ""
        )

    def _wanted(self, api: ApiView, live: Record | None) -> Record:
        known = live or Record(self.record.name, {ENABLED: False}, ())
        if not self.exact:
            return _with_objects(known, self.record.objects)
        rights = {key for key in known.objects if key.kind in RIGHTS}.difference(self.record.objects)
        leftovers = Leftovers(api, known)
        found = ((key, api.get(*key)) for key in rights if self.keeps_rights)
        kept = [key for key, obj in found if obj is not None and leftovers.reason(obj) is None]
        record = _with_objects(self.record, kept) if kept else self.record
        if self.derives_names and (names := issuer_names.derive(api)):
            return dataclasses.replace(record, options={**record.options, issuer_names.OPTION: names})
        return record

    def apply(self, target: Target, values: Values) -> None:
        live = addon_records.read(target.api, self.record.name)
        addon_records.write(
            target.api, self._wanted(target.api, live), had_secrets=bool(live and live.has_secrets)
        )


def _with_objects(record: Record, more: Iterable[ObjectKey]) -> Record:
    return dataclasses.replace(record, objects=tuple(sorted({*record.objects, *more}, key=str)))


class RequireImages(ApiStep, CheckOnly):
    """Checks that every Node of an offline cluster has the addon's images, or gets them in this run.

    `given`: the images of the run's source. `receivers`: the Nodes that get them; None means all Nodes.
    """

    images: tuple[str, ...]
    given: frozenset[str] = dataclasses.field(repr=False)
    receivers: frozenset[str] | None = None

    def _check(self, view: View) -> Check:
        lacking = {name: images for name, images in self._lacking(view.api) if images}
        if not lacking:
            return Ok()
        everywhere = set.union(*map(set, lacking.values()))
        makes = (
            "`kubeboot bundle create --addon NAME` creates a bundle with these images. "
            if everywhere - self.given
            else ""
        )
        return Blocked(
            "; ".join(f"{name} lacks {', '.join(images)}" for name, images in lacking.items()),
            f"{makes}`kubeboot up` loads a bundle's images on all machines; for one machine, run `kubeboot"
            " join … --bundle FILE` there again. A Node reports new images within a minute",
            "KB_ADDON_IMAGES",
        )

    def _lacking(self, api: ApiView) -> Iterable[tuple[str, tuple[str, ...]]]:
        """Yield the images that each Node lacks, according to its status."""
        for node in api.list("v1", "Node"):
            name, reported = node["metadata"]["name"], (node.get("status") or {}).get("images") or ()
            is_given = self.receivers is None or name in self.receivers
            needed = [image for image in self.images if not (is_given and image in self.given)]
            if object_status.is_ready(node) and 0 < len(reported) < _MAX_REPORTED_IMAGES:
                present = {alias for image in reported for alias in image.get("names") or ()}
                yield name, tuple(image for image in needed if image not in present)
