"""Removes the objects of an addon: those that a new version no longer has, or all of them.

They are listed in the addon's record, which is deleted last, so that an interrupted removal can be resumed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Iterator
from typing import ClassVar

from kubeboot.base import errors
from kubeboot.components.optional_addons import ownership
from kubeboot.components.optional_addons.controller_move import RIGHTS, Handover
from kubeboot.components.optional_addons.ownership import CLAIM, CRD, Leftovers
from kubeboot.config import addons, built_in_kinds
from kubeboot.config.addons import ENABLED
from kubeboot.config.manifests import WORKLOADS
from kubeboot.engine.step import CLUSTER, Blocked, Check, Drift, Ok, Step, StepRef, Target, Undecided, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.objects.selectors import selects
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL, ObjectKey, Record
from kubeboot.steps.objects import ApiStep

_API_EXTENSIONS = ("APIService", "ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
"""While their servers are down, the API server rejects other requests, and no namespace can be deleted."""
_NAMES_SHOWN = 4

ENTRANCES, CUSTOM, ORDINARY, NAMESPACES, DEFINITIONS = range(5)
STAGES = {
    ENTRANCES: "API services and webhooks",
    CUSTOM: "custom objects",
    ORDINARY: "workloads and settings",
    NAMESPACES: "namespaces",
    DEFINITIONS: "custom kinds",
}
"""The stages in order. Controllers that remove finalizers stop only after the custom objects are gone."""


def stage(key: ObjectKey) -> int:
    """Return the stage in which an object of an addon is removed."""
    if key.kind in _API_EXTENSIONS:
        return ENTRANCES
    if key.kind == "Namespace":
        return NAMESPACES
    if key.kind == CRD[1]:
        return DEFINITIONS
    return CUSTOM if built_in_kinds.is_custom(key.api_version) else ORDINARY


class DeleteObjects(ApiStep):
    """Deletes the addon's objects that belong to these stages, except for those in `keep`.

    Objects that others created or use are kept, and so are PersistentVolumeClaims unless `volumes` is set.
    """

    addon: str
    volumes: bool = False
    keep: frozenset[ObjectKey] = dataclasses.field(default=frozenset(), repr=False)
    stages: tuple[int, ...] = tuple(STAGES)
    is_plain: bool = dataclasses.field(default=False, repr=False)
    """The addon is a directory of manifests. Some deletions need consent then, and if it has been one."""
    consented: frozenset[str] = dataclasses.field(default=frozenset(), repr=False)
    is_update: ClassVar[bool] = False

    def _check(self, view: View) -> Check:
        objects = self._objects_to_delete(view.api)
        if not objects:
            return Ok()
        keys, is_plain = tuple(map(ObjectKey.of, objects)), self._is_plain(view.api)
        return Drift(
            f"delete {shortened(map(str, keys), len(keys) if is_plain else _NAMES_SHOWN)}",
            "remove",
            "".join(f"-{key}\n" for key in keys),
            deletes=tuple(key.stable_name for key in keys),
            needs_consent=_needing_consent(view.api, objects) if is_plain else (),
        )

    def _is_plain(self, api: ApiView) -> bool:
        record = None if self.is_plain else addon_records.read(api, self.addon)
        return self.is_plain or (record is not None and addons.is_plain(record.own))

    def remaining(self, api: ApiView) -> tuple[ObjectKey, ...]:
        """Return the objects that have yet to be deleted."""
        return tuple(map(ObjectKey.of, self._objects_to_delete(api)))

    def _objects_to_delete(self, api: ApiView) -> tuple[Object, ...]:
        record = addon_records.read(api, self.addon)
        if record is None:
            return ()
        leftovers = Leftovers(api, record, self.volumes, self.keep, self.is_update)
        numbered = ((stage(key), key) for key in _keys(api, record) if key not in self.keep)
        chosen = sorted((number, str(key), key) for number, key in numbered if number in self.stages)
        found = (api.get(*key) for _, _, key in chosen)
        unwanted = (live for live in found if live is not None and not self._has_other_key(api, live))
        return tuple(live for live in unwanted if leftovers.reason(live) is None)

    def _has_other_key(self, api: ApiView, live: Object) -> bool:
        """Return whether the addon still has this object, under another API version or namespace key."""
        meta = live["metadata"]
        kept = (api.get(*key) for key in self.keep if (key.kind, key.name) == (live["kind"], meta["name"]))
        return any(each is not None and each["metadata"].get("uid") == meta.get("uid") for each in kept)

    def apply(self, target: Target, values: Values) -> None:
        objects = self._objects_to_delete(target.api)
        if self._is_plain(target.api) and (
            names := {*_needing_consent(target.api, objects)} - self.consented
        ):
            raise refusal(names, "they were kept", "run `kubeboot up --yes` with your Cluster file")
        for live in objects:
            if live["kind"] == "StatefulSet":
                self._label_claims(target.api, live)
            target.api.delete(*ObjectKey.of(live), uid=live["metadata"].get("uid", ""))

    def _label_claims(self, api: Api, stateful_set: Object) -> None:
        """Label a StatefulSet's claims, because nothing else identifies their addon once it is deleted."""
        patch = {"metadata": {"labels": {LABEL: self.addon}}}
        for claim in ownership.claims_of(api, stateful_set):
            api.patch_merge(*CLAIM, claim["metadata"]["name"], patch, claim["metadata"]["namespace"])


class DeleteObsolete(DeleteObjects):
    """Deletes the objects that an addon no longer has. Old pods that still run keep their rights."""

    handover: Handover | None = None
    is_update: ClassVar[bool] = True

    def _check(self, view: View) -> Check:
        check = super()._check(view)
        if self.is_plain and isinstance(check, Ok | Drift):
            return dataclasses.replace(check, warning="; ".join(self._kept(view.api)))
        if not self.handover or not isinstance(check, Ok):
            return check
        old = list(map(str, self.handover.running(view.api) or self.handover.outdated(view.api)))
        harm = (
            f"{self.addon} keeps its old pods, whose tokens give a worker power over the cluster, because"
            f" their replacements have no room or are not Ready: {shortened(old)}"
        )
        if old and self.handover.is_stuck(view.api):
            return Undecided(message=harm, hint=self.handover.advice())
        return check

    def _kept(self, api: ApiView) -> Iterator[str]:
        if record := addon_records.read(api, self.addon):
            leftovers = Leftovers(api, record, keep=self.keep, is_update=True)
            for key in (key for key in record.objects if key not in self.keep):
                if (live := api.get(*key)) and (reason := leftovers.reason(live)):
                    yield f"{key} has left {self.addon}, but is kept: {reason}"

    def _objects_to_delete(self, api: ApiView) -> tuple[Object, ...]:
        found = super()._objects_to_delete(api)
        if found and self.handover and self.handover.is_unfinished(api):
            return tuple(live for live in found if live["kind"] not in RIGHTS)
        return found


def _needing_consent(api: ApiView, objects: Iterable[Object]) -> tuple[str, ...]:
    """Return the objects that may stand for data. A definition takes the objects of its kind with it."""
    return tuple(
        key.stable_name
        for live in objects
        if stage(key := ObjectKey.of(live)) == CUSTOM
        or key.kind == ownership.VOLUME
        or (key.kind == CRD[1] and ownership.custom_objects(api, live))
    )


def refusal(names: Iterable[str], outcome: str, hint: str) -> errors.KubebootError:
    """Return the error for deletions that lack consent."""
    return errors.KubebootError(
        f"deleting {', '.join(sorted(names))} may delete data, and needs your consent: {outcome}",
        hint=f"{hint}; to keep an object, put it back, or give it the annotation"
        " `helm.sh/resource-policy: keep` in the cluster",
        reason="KB_NOT_CONFIRMED",
    )


def _keys(api: ApiView, record: Record) -> tuple[ObjectKey, ...]:
    """Return the addon's recorded objects and its PersistentVolumeClaims."""
    return tuple(dict.fromkeys((*record.objects, *map(ObjectKey.of, ownership.claims(api, record)))))


def leftovers(api: ApiView, record: Record, *, volumes: bool) -> Iterator[tuple[ObjectKey, str]]:
    """Yield the recorded objects that are kept, each with the reason."""
    found = Leftovers(api, record, volumes)
    for key in _keys(api, record):
        if (live := api.get(*key)) is not None and (reason := found.reason(live)) is not None:
            yield key, reason


@dataclasses.dataclass(frozen=True)
class Gone:
    """The objects that a step deletes no longer exist. With `wholly`, neither do their pods and volumes."""

    step: DeleteObjects
    wholly: bool = False
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"the objects of {self.step.addon} to be deleted"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if objects := self.step.remaining(view.api):
            return f"not deleted yet: {shortened(map(str, objects), _NAMES_SHOWN)}"
        if not self.wholly:
            return None
        left = _remaining_pods(view.api, f"{LABEL}={self.step.addon}")
        if self.step.volumes:
            left += _released_volumes(view.api, addon_records.read(view.api, self.step.addon))
        return f"not deleted yet: {', '.join(left)}" if left else None

    def explain(self, view: View) -> str:
        return "a remaining object may have finalizers: `kubectl get KIND NAME -o yaml` lists them"


def _remaining_pods(api: ApiView, labels: str) -> tuple[str, ...]:
    """Return the pods with these labels, except for those that are kept or whose workload is kept."""
    pods = [pod for pod in api.list("v1", "Pod", labels=labels) if not ownership.is_kept(pod)]
    for kind in WORKLOADS if pods else ():
        for workload in filter(ownership.is_kept, api.list("apps/v1", kind, labels=labels)):
            pods = [pod for pod in pods if not selects(workload["spec"]["selector"], pod)]
    return tuple(f"pod {pod['metadata']['name']}" for pod in pods)


def _released_volumes(api: ApiView, record: Record | None) -> tuple[str, ...]:
    """Return the volumes of the addon's own claims that their provisioner has not deleted yet."""
    claims = {(key.namespace, key.name) for key in (record.objects if record else ()) if key.kind == CLAIM[1]}
    found = []
    for volume in api.list("v1", "PersistentVolume") if claims else ():
        claim = volume["spec"].get("claimRef") or {}
        is_deleted = volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
        if is_deleted and (claim.get("namespace"), claim.get("name")) in claims:
            live = api.get(*CLAIM, claim["name"], claim["namespace"])
            if live is None or not ownership.is_kept(live):
                found.append(f"volume {volume['metadata']['name']}")
    return tuple(found)


class Forget(ApiStep):
    """Deletes the addon's record, or reduces it to what is kept: volumes, and objects that others use."""

    addon: str
    volumes: bool = False

    def _check(self, view: View) -> Check:
        record = addon_records.read(view.api, self.addon)
        left = self._remainder(view.api, record)
        if record == left:
            return Ok()
        stays = f", except for {', '.join(map(str, left.objects))}" if left else ""
        return Drift(f"delete the record of {self.addon}{stays}", "remove")

    def apply(self, target: Target, values: Values) -> None:
        record = addon_records.read(target.api, self.addon)
        if left := self._remainder(target.api, record):
            addon_records.write(target.api, left)
        elif record is not None:
            addon_records.delete(target.api, self.addon)

    def _remainder(self, api: ApiView, record: Record | None) -> Record | None:
        """Return a disabled record of the kept objects that only this addon has; None if there are none."""
        if record is None:
            return None
        left = Leftovers(api, record, self.volumes)
        found = ((key, api.get(*key)) for key in _keys(api, record))
        objects = tuple(key for key, live in found if live is not None and left.is_remembered(live))
        managed = dataclasses.replace(record, is_managed=True, manager="", holders=())
        return dataclasses.replace(managed, options={ENABLED: False}, objects=objects) if objects else None


# Volumes: their data is kept unless the user asks for its removal.


def volumes(api: ApiView, record: Record | None) -> tuple[Object, ...]:
    """Return the PersistentVolumes that the addon's storage classes have provisioned."""
    keys = (key for key in (record.objects if record else ()) if key.kind == "StorageClass")
    found = (api.get(*key) for key in keys)
    classes = {live["metadata"]["name"] for live in found if live and ownership.is_made_by_kubeboot(live)}
    return tuple(
        volume
        for volume in (api.list("v1", "PersistentVolume") if classes else ())
        if volume["spec"].get("storageClassName") in classes
    )


def count_volumes(api: ApiView, record: Record) -> int:
    """Count the volumes that are kept: those that the addon provisioned for others, and its own."""
    own = {claim["metadata"].get("uid") for claim in ownership.claims(api, record)}
    return len(own) + sum(_claim_uid(volume) not in own for volume in volumes(api, record))


class DeleteVolumes(ApiStep):
    """Deletes the volumes of the addon's storage classes, while the addon still runs to delete their data."""

    addon: str

    def _check(self, view: View) -> Check:
        found = self._volumes(view.api)
        claims = {claim["metadata"]["uid"]: claim for claim in _bound_claims(view.api, found)}
        if pods := _users(view.api, claims.values()):
            return Blocked(
                f"volumes of {self.addon} are in use by {', '.join(pods)}",
                "delete these pods first, or omit --delete-volumes to keep the volumes",
                "KB_ADDON",
            )
        names = (
            full_name(claims[uid]) if (uid := _claim_uid(volume)) in claims else volume["metadata"]["name"]
            for volume in found
        )
        text = f"delete {len(found)} volumes with their data: {', '.join(names)}"
        deletes = tuple(ObjectKey.of(obj).stable_name for obj in (*claims.values(), *found))
        return Drift(text, "remove", deletes=deletes) if found else Ok()

    def _volumes(self, api: ApiView) -> tuple[Object, ...]:
        return volumes(api, addon_records.read(api, self.addon))

    def apply(self, target: Target, values: Values) -> None:
        found = self._volumes(target.api)
        for volume in found:
            name, policy = volume["metadata"]["name"], {"spec": {"persistentVolumeReclaimPolicy": "Delete"}}
            target.api.patch_merge("v1", "PersistentVolume", name, policy)
        for claim in _bound_claims(target.api, found):
            target.api.delete(*ObjectKey.of(claim), uid=claim["metadata"]["uid"])


def _claim_uid(volume: Object) -> str:
    return str((volume["spec"].get("claimRef") or {}).get("uid", ""))


def _bound_claims(api: ApiView, found: Iterable[Object]) -> Iterator[Object]:
    """Yield the claims bound to these volumes, but not a newer claim that has the same name."""
    for volume in found:
        if reference := volume["spec"].get("claimRef"):
            claim = api.get(*CLAIM, reference["name"], reference["namespace"])
            if claim is not None and claim["metadata"]["uid"] == _claim_uid(volume):
                yield claim


def _users(api: ApiView, claims: Iterable[Object]) -> tuple[str, ...]:
    """Return the pods that use one of these claims."""
    wanted = {(claim["metadata"]["namespace"], claim["metadata"]["name"]) for claim in claims}
    return tuple(
        full_name(pod)
        for namespace in sorted({namespace for namespace, _ in wanted})
        for pod in api.list("v1", "Pod", namespace)
        if any(
            (namespace, (volume.get("persistentVolumeClaim") or {}).get("claimName")) in wanted
            for volume in pod["spec"].get("volumes") or ()
        )
    )


@dataclasses.dataclass(frozen=True)
class VolumesGone:
    """No volume of the addon is left."""

    addon: str
    deadline: float = 180.0

    @property
    def sentence(self) -> str:
        return f"the volumes of {self.addon} to be deleted"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        left = volumes(view.api, addon_records.read(view.api, self.addon))
        return f"{len(left)} volumes still exist" if left else None

    def explain(self, view: View) -> str:
        return "see `kubectl get persistentvolumes`, and `kubectl describe persistentvolume NAME`"


def steps(
    name: str,
    *,
    delete_volumes: bool = False,
    requires: Iterable[StepRef] = (),
    together_with: Collection[str] = (),
    keep: frozenset[ObjectKey] = frozenset(),
    heirs: Iterable[str] = (),
) -> tuple[Step, ...]:
    """Return the steps that remove an addon, from its API services and webhooks to its record.

    Addons that are removed together advance stage by stage: one may run the operator for another's objects.
    `heirs` are the addons that the run applies, and `keep` has their objects.
    """
    group = f"addons/{name}"
    found: list[Step] = []

    def add(step: Step) -> None:
        needs = {found[-1].id} if found else requires
        found.append(dataclasses.replace(step, requires=frozenset(needs)))

    if delete_volumes:
        volume_step = DeleteVolumes(
            id=f"{group}/volumes", title=f"Delete the volumes of {name}", on=CLUSTER, addon=name
        )
        add(dataclasses.replace(volume_step, settle=VolumesGone(name)))
    for number, words in STAGES.items():
        step = DeleteObjects(
            id=f"{group}/delete-{number + 1}",
            title=f"Delete {words} of {name}",
            on=CLUSTER,
            addon=name,
            volumes=delete_volumes,
            keep=keep,
            stages=(number,),
            after=frozenset(f"addons/{other}/delete-{number}" for other in together_with if number),
        )
        add(dataclasses.replace(step, settle=Gone(step, wholly=number >= ORDINARY)))
    add(
        Forget(
            id=f"{group}/forget",
            title=f"Delete the record of {name}",
            on=CLUSTER,
            after=frozenset(f"addons/{heir}/recorded" for heir in heirs),
            addon=name,
            volumes=delete_volumes,
        )
    )
    return tuple(found)
