"""Renders the objects of an addon from its template."""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping
from typing import Any

from kubeboot.base import errors, templating
from kubeboot.base.quoting import arg
from kubeboot.components.network import providers
from kubeboot.components.optional_addons import controllers, issuer_names
from kubeboot.config import (
    addon_stores,
    cron,
    endpoint,
    kubernetes_yaml,
    syntax,
    url_credentials,
    yaml_mistakes,
)
from kubeboot.config.addons import MAX_TEMPLATE_BYTES, OBJECTS, Addon, image_component
from kubeboot.config.manifests import WORKLOADS, require_object, require_storable, without_lists
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import LABEL


def template_values(addon: Addon, spec: ClusterSpec, images: Mapping[str, str]) -> dict[str, Any]:
    """Return the values for a template. `images` overrides the described images, by component."""
    return {
        "images": {
            key: images.get(image_component(addon.name, key), name)
            for key, name in addon.description.images.items()
        },
        "options": addon.options(spec.addons.get(addon.name, {})),
        "cluster": {
            "name": spec.cluster_name,
            "version": spec.kubernetes_version,
            "dnsDomain": spec.networking.dns_domain,
            "podSubnet": spec.networking.pod_subnet,
            "serviceSubnet": spec.networking.service_subnet,
            "virtualIP": endpoint.virtual_ip(spec),
            "externalEtcd": spec.etcd.external is not None,
            "snapshotSeconds": _longest_pause(spec.etcd.snapshots.schedule),
        },
        "bytes": _bytes,
        **({} if addon.own else _built_in_values(addon, spec)),
    }


def _built_in_values(addon: Addon, spec: ClusterSpec) -> dict[str, Any]:
    agent = providers.of(spec).agent
    return {
        "admitted_entities": addon_stores.admitted_entities(spec),
        "admitted_peers": functools.partial(addon_stores.admitted_peers, spec),
        "agent_interfaces": agent.interfaces if agent else (),
        "control_planes": json.dumps(controllers.NODE_SELECTOR),
        "credentials_digest": url_credentials.fingerprint,
        "is_policy_enforced": addon_stores.is_policy_enforced(spec),
        "name_list": issuer_names.expression,
        "script": lambda name: templating.read(f"addons/{addon.name}/{name}"),
    }


@functools.cache
def _longest_pause(schedule: str) -> int:
    return int(cron.longest_pause(cron.parse(schedule)).total_seconds())


def _bytes(quantity: str) -> int:
    """Convert a quantity such as 10Gi to a number."""
    number = syntax.parse_quantity(quantity)
    if number is None:
        raise ValueError(f"`{quantity}` is not a quantity, such as 10Gi")
    return int(number)


def load(
    addon: Addon, spec: ClusterSpec, images: Mapping[str, str], **overrides: object
) -> tuple[Object, ...]:
    """Return the objects, each with the addon's label. Raise ConfigInvalid if the template is invalid."""
    if addon.description.plain:
        return tuple(_with_label(obj, addon.name) for obj in _plain_objects(addon))
    try:
        text = templating.untrusted_template(
            addon.template, **template_values(addon, spec, images) | overrides
        )
        objects = _parse(text)
    except ValueError as error:
        raise errors.ConfigInvalid(
            f"{OBJECTS} of the addon {addon.name} cannot be used: {str(error).splitlines()[0]}",
            hint=f"`kubeboot addon show {arg(addon.name)}` lists the options; "
            "docs/writing-addons.md describes templates",
            reason="KB_ADDON",
        ) from None
    if not addon.own:
        taints = tuple(controllers.configured_taints(spec))
        objects = tuple(
            controllers.tolerating(obj, taints) if controllers.is_controller(obj) else obj for obj in objects
        )
    return tuple(_with_labels(obj, addon.name) for obj in objects)


def _plain_objects(addon: Addon) -> tuple[Object, ...]:
    """The title of an addon whose directory could not be read says why."""
    try:
        if objects := _parse(addon.template):
            return objects
        problem = addon.description.title
    except ValueError as error:
        problem = str(error)
    hint = "docs/writing-addons.md describes the files"
    raise errors.ConfigInvalid(
        f"the addon {addon.name} cannot be used: {problem}", hint=hint, reason="KB_ADDON"
    )


@functools.lru_cache(16)
def _parse(text: str) -> tuple[Object, ...]:
    """Parse rendered objects. The result is cached, because a command plans an addon several times."""
    if len(text) > MAX_TEMPLATE_BYTES:
        raise ValueError(f"it renders more than {MAX_TEMPLATE_BYTES >> 20} MiB")
    objects = tuple(without_lists(kubernetes_yaml.load_all(text, compatible=True)))
    try:
        for obj in objects:
            require_object(obj)
    except ValueError:
        if problem := yaml_mistakes.find_misread(text, "", lambda keys: len(keys) < 3):
            raise ValueError(yaml_mistakes.without_source(problem)) from None
        raise
    for obj in objects:
        require_storable(obj)
    return objects


def is_workload(obj: Object) -> bool:
    """Return whether the object is a DaemonSet, Deployment or StatefulSet."""
    return obj["kind"] in WORKLOADS


def _with_labels(obj: Object, name: str) -> Object:
    """Add the addon's label to the object and to the pods that it creates."""
    labelled = _with_label(obj, name)
    if not is_workload(obj):
        return labelled
    spec = obj["spec"]
    return {**labelled, "spec": {**spec, "template": _with_label(spec["template"], name)}}


def _with_label(obj: Object, name: str) -> Object:
    meta = obj.get("metadata") or {}
    return {**obj, "metadata": {**meta, "labels": {**(meta.get("labels") or {}), LABEL: name}}}
