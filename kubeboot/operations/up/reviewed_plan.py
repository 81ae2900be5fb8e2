"""The file of `plan --out`, and the checks with which `up --plan` does only what it says."""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import secrets
from collections.abc import Iterable, Mapping
from typing import Literal

import pydantic

import kubeboot
from kubeboot.base import errors, user_files
from kubeboot.config import versions
from kubeboot.config.spec import Model
from kubeboot.engine.events import Emit
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs.request import Request, check_request
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.up import flat_settings
from kubeboot.operations.up.flat_settings import Settings
from kubeboot.operations.up.summary import Disruption, Kind, PlanResult

REASON = "KB_PLAN"
MAX_BYTES = 16 << 20
_VERSION = "kubernetesVersion"
_CHOSEN = ("controlPlaneEndpoint", "etcd.external.", "apiServer.verifyKubelets")
"""What kubeboot chooses during a run, so that a plan cannot know it."""


class ReviewedPlan(Model):
    """A plan. Its settings are JSON by their dotted names, with a salted digest in place of a secret."""

    api_version: Literal["kubeboot.io/v1alpha1"]
    kind: Literal["Plan"]
    kubeboot_version: str
    cluster_name: str
    cluster_id: str | None = pydantic.Field(alias="clusterID")
    """None for a cluster that the plan creates."""
    machines: tuple[str, ...]
    disruptions: tuple[Disruption, ...]
    changes: dict[str, str | None]
    """The stored settings that change, with their new values."""
    requested: dict[str, str]
    stored: dict[str, str]
    salt: str

    def subjects(self, *actions: Kind) -> set[str]:
        """Return what these actions apply to."""
        return {each.subject or each.machine for each in self.disruptions if each.action in actions}

    def check_request(self, options: FleetOptions, emit: Emit) -> Request:
        """Return a request for which this plan, and not --yes, is the consent.

        Refuses unless the files and flags are those of the plan. A run may select fewer machines.
        """
        consenting = dataclasses.replace(
            options,
            confirm_reset=lambda names, cluster, is_many: self.subjects("remove", "demote").issuperset(names),
            confirm_ipv6=lambda cluster: bool(self.subjects("add-ipv6")),
            confirm_upgrade=lambda cluster, source, target: target in self.subjects("upgrade"),
            confirm_deletion=self.subjects("delete").issuperset,
        )
        request = check_request(consenting, emit)
        found = _seal(flat_settings.requested(request), self.salt)
        if names := flat_settings.differing(self.requested, found):
            raise _refusal("the settings are not those of the plan", _compare(names, self.requested, found))
        if others := shortened(name for name in options.selected if name not in self.machines):
            raise _refusal(f"the plan was made with a --limit that excludes {others}")
        return request

    def require_cluster(self, cluster_id: str | None) -> None:
        """Refuse another cluster, or a new one. One that exists may be the one that this plan has begun."""
        if self.cluster_id is not None and cluster_id is None:
            raise _refusal(
                f"the plan is for an existing cluster, {self.cluster_name}, but `up` would create one"
            )
        if self.cluster_id and cluster_id and cluster_id != self.cluster_id:
            raise _refusal(f"the plan is for the cluster {self.cluster_id}, but this is {cluster_id}")

    def require_stored(self, settings: Settings) -> None:
        """Refuse if a stored setting has neither its former value, nor the one that this plan gives it."""
        found = _seal(settings, self.salt)
        changed = flat_settings.differing(self.stored, found)
        if names := [name for name in changed if not self._may_have_set(name, found.get(name))]:
            message = "another run has changed the cluster's settings since the plan was made"
            raise _refusal(message, _compare(names, self.stored, found))

    def _may_have_set(self, name: str, value: str | None) -> bool:
        if name in self.changes and value == self.changes[name]:
            return True
        if name == _VERSION and name in self.changes:
            way = (self.stored.get(name, ""), value, self.changes[name])
            first, current, last = (versions.numbers((each or "").strip('"')) for each in way)
            return first <= current <= last
        is_chosen = name.startswith(_CHOSEN) and name not in self.stored and name not in self.requested
        return is_chosen or any(name.startswith(f"hosts.{each}.") for each in self.subjects("demote"))

    def require_covered(self, result: PlanResult, *, has_upgraded: bool) -> None:
        """Refuse a disruption or a setting that the plan lacks. An upgrade consents to every restart."""
        if unknown := [each for each in result.failed if each.host not in result.refused]:
            lines = (f"{each.host}: {each.message}" for each in unknown)
            hint = "fix the cause, then run the same command again"
            raise _refusal("not all machines could be compared with the plan", lines, hint)
        before, after = _seal(result.before, self.salt), _seal(result.after, self.salt)
        changing = flat_settings.differing(before, after)
        if names := [name for name in changing if not self._may_have_set(name, after.get(name))]:
            planned = {name: value for name, value in (self.stored | self.changes).items() if value}
            raise _refusal(
                "this run would store other settings than the plan says", _compare(names, planned, after)
            )
        named = frozenset(self.disruptions)
        more = [each for each in result.disruptions if each.is_certain and each not in named]
        if more := [each for each in more if not (has_upgraded and each.action == "restart")]:
            places = ("cluster" if each.machine == CLUSTER else each.machine for each in more)
            lines = (
                f"{at}: {each.action}: {each.description}" for at, each in zip(places, more, strict=True)
            )
            raise _refusal("this run would disrupt or delete more than the plan says", lines)


def create(result: PlanResult) -> ReviewedPlan:
    """Return the plan of a dry run that has succeeded."""
    if not result.is_compared:
        raise errors.Unreachable(
            "no plan was saved, because the settings cannot be compared while the API is down",
            hint="start the cluster with `kubeboot up`, then run the same command again",
            reason=REASON,
        )
    salt = secrets.token_hex(16)
    before, after = _seal(result.before, salt), _seal(result.after, salt)
    return ReviewedPlan(
        api_version="kubeboot.io/v1alpha1",
        kind="Plan",
        kubeboot_version=kubeboot.__version__,
        cluster_name=result.cluster_name,
        clusterID=result.cluster_id,
        machines=result.selected,
        disruptions=result.disruptions,
        changes={name: after.get(name) for name in flat_settings.differing(before, after)},
        requested=_seal(result.requested, salt),
        stored=before,
        salt=salt,
    )


def write(plan: ReviewedPlan, path: str) -> None:
    with errors.writing(path, "choose another file for the plan"):
        user_files.replace(path, f"{plan.model_dump_json(by_alias=True, indent=2)}\n".encode())


def read(path: str) -> ReviewedPlan:
    """Read a plan. Raise ConfigInvalid if it is damaged, or if another version has made it."""
    try:
        plan = ReviewedPlan.model_validate_json(user_files.read_text(path, MAX_BYTES))
    except OSError as error:
        hint = "pass the file that `kubeboot plan --out FILE` has written"
        raise _refusal(f"{path} cannot be read: {user_files.describe(error)}", hint=hint) from None
    except pydantic.ValidationError:
        raise _refusal(f"{path} is damaged, or is not a plan of this version of kubeboot") from None
    if plan.kubeboot_version != kubeboot.__version__:
        raise _refusal(f"{path} was made by kubeboot {plan.kubeboot_version}, not {kubeboot.__version__}")
    return plan


def _seal(settings: Settings, salt: str) -> dict[str, str]:
    return {
        name: value.shown if value.shown == value.exact else f"{value.shown} {_digest(value.exact, salt)}"
        for name, value in sorted(settings.items())
    }


@functools.cache
def _digest(secret: str, salt: str) -> str:
    """Return a digest that makes guessing slow."""
    data = secret.encode(errors="backslashreplace")
    return f"scrypt:{hashlib.scrypt(data, salt=salt.encode(), n=1 << 14, r=8, p=1, dklen=12).hex()}"


def _compare(names: Iterable[str], planned: Mapping[str, str], found: Mapping[str, str]) -> Iterable[str]:
    for name in names:
        old, new = (each.get(name, "not set").partition(" scrypt:")[0] for each in (planned, found))
        yield f"{name}: differs" if old == new else f"{name}: {old} in the plan, {new} now"


def _refusal(
    message: str,
    details: Iterable[str] = (),
    hint: str = "make a new plan with `kubeboot plan --out FILE`, and review it",
) -> errors.ConfigInvalid:
    output = "\n".join(details) or None
    return errors.ConfigInvalid(f"{message}; nothing was changed", hint=hint, reason=REASON, output=output)
