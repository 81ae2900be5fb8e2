"""Imports Cilium's chart with the given values."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import json
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.artifacts import tools
from kubeboot.base import errors
from kubeboot.cluster.charts import chart_secrets, helm, import_chart, unknown_values
from kubeboot.cluster.charts.chart_objects import Release
from kubeboot.cluster.charts.chart_values import ValuesFile
from kubeboot.cluster.charts.other_addons import OtherAddons
from kubeboot.cluster.cilium import asked_apis, certificates, image_digests
from kubeboot.cluster.cilium.served_apis import ServedApis
from kubeboot.cluster.machine import artifact_source
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, cilium, cilium_values, derived
from kubeboot.config.addons import Addon, Rendering
from kubeboot.config.cilium_notes import Notes
from kubeboot.config.nested import SHORTEST_SECRET, strings_in
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

_VALUES = "addons.cilium.values"
_REMOVAL = "(the cluster keeps this key until you set it to `null`)"
_NEW_DATES = (
    "Cilium's CA gets a new certificate for the same key, because it expires; give whoever else trusts it,"
    " such as a cluster mesh, the new ca.crt of the Secret kube-system/cilium-ca"
)
_TITLE = "Cilium, the pod network"
_START_SECONDS = 600
"""An agent's image is large, and it compiles its programs when it starts."""


@dataclasses.dataclass(frozen=True)
class Request:
    """What to render. `spec` still has the last rendering, and `served` has the cluster."""

    spec: ClusterSpec
    version: str
    values: dict[str, Any] = dataclasses.field(repr=False)
    served: ServedApis
    now: datetime.datetime


def render(request: Request, emit: Emit, *, dry_run: bool) -> AddonTemplate:
    """Return the files of the addon. Raise ConfigInvalid if the chart rejects the values."""
    spec, version, values = request.spec, request.version, request.values
    progress, keeper = artifact_source.progress(emit), _keeper(request)
    with (
        tools.open_chart(spec.artifacts, version, dry_run=dry_run, progress=progress) as archive,
        tools.open_helm(spec.artifacts, dry_run=dry_run, progress=progress) as program,
        tempfile.TemporaryDirectory(prefix="kubeboot-cilium-") as empty,
    ):
        file = ValuesFile(_VALUES, json.dumps(values, ensure_ascii=False).encode())
        chart = helm.Chart(str(archive), (file,), kubernetes_version=spec.kubernetes_version, program=program)
        plain = Release(cilium.NAME, cilium.NAMESPACE, OtherAddons(Path(empty, cilium.NAME)))
        try:
            apis = asked_apis.answer(chart, plain, request.served.among)
            chart = dataclasses.replace(chart, api_versions=apis.for_helm)
            release = _Release(plain.others, values, apis.served, keeper)
            addon, renderings = import_chart.convert(chart, release, _TITLE)
        except errors.ConfigInvalid as error:
            raise errors.ConfigInvalid(
                f"Cilium's chart {version} cannot be rendered: {error.message}",
                hint=f"correct {_VALUES}; `null` there removes a value that the cluster has stored",
                reason="KB_ADDON",
                output=error.output,
            ) from None
        unknown = unknown_values.describe(chart.path, cilium.given_values(spec))
        notes = Notes(
            apis=dict(apis.served),
            digests=image_digests.find(chart.path, values, addon.images.values()),
            warnings=tuple(f"{_VALUES}: {text} {_REMOVAL}" for text in unknown),
        )
    if keeper.extends_authority:
        emit(Notice("warning", _NEW_DATES))
    is_secret = _reach_secrets(cilium.given_values(spec), renderings.objects({}).values())
    rendering = Rendering(version=version, values=values, renewal=keeper.renewal)
    return _to_files(addon, rendering, notes, is_secret=is_secret)


def _to_files(addon: Addon, rendering: Rendering, notes: Notes, *, is_secret: bool) -> AddonTemplate:
    options = {
        **cilium.OPTIONS,
        cilium.VERSION: cilium.OPTIONS[cilium.VERSION].model_copy(update={"default": rendering.version}),
        cilium.VALUES: cilium.OPTIONS[cilium.VALUES].model_copy(update={"secret": is_secret}),
    }
    question = addon.description.question
    description = addon.description.model_copy(
        update={
            "options": options,
            "question": question and question.model_copy(update={"seconds": _START_SECONDS}),
            "rendering": rendering,
        }
    )
    data = description.model_dump(mode="json", by_alias=True, exclude_unset=True)
    return AddonTemplate(description=data, objects=notes.added_to(addon.template))


def _keeper(request: Request) -> certificates.Keeper:
    """The cluster's Secret comes first, as with Helm. The last rendering replaces one that is lost."""
    spec, api = request.spec, request.served.api
    last = objects.load(addons.find(spec, cilium.NAME), spec, {}) if cilium.rendering(spec) else ()

    @functools.cache
    def earlier(key: ObjectKey) -> tuple[Object, ...]:
        live = api.get(*key) if api else None
        return (*((live,) if live else ()), *(obj for obj in last if ObjectKey.of(obj) == key))

    has_authority = all(derived.value_at(request.values, f"tls.ca.{name}") for name in ("cert", "key"))
    return certificates.Keeper(
        earlier, set(map(str.strip, strings_in(request.values))), has_authority, request.now
    )


class _Release(Release):
    """Keeps the certificates, and leaves out what the cluster decides or lacks.

    That is the system's namespace, the kinds that are not served, and the operator's replicas.
    """

    def __init__(
        self,
        others: OtherAddons,
        values: Mapping[str, Any],
        served: Mapping[str, bool],
        keeper: certificates.Keeper,
    ) -> None:
        super().__init__(cilium.NAME, cilium.NAMESPACE, others)
        self._keeps_replicas = derived.value_at(values, cilium_values.REPLICAS) is not None
        self._served, self._keeper = served, keeper

    def read(self, manifest: bytes) -> tuple[list[Object], tuple[str, ...]]:
        found, hooks = super().read(manifest)
        return self._keeper.keep(list(self._adapt(found))), hooks

    def _adapt(self, found: Iterable[Object]) -> Iterator[Object]:
        for obj in found:
            identity = obj["kind"], obj["metadata"]["name"]
            if identity == ("Deployment", cilium.OPERATOR) and not self._keeps_replicas:
                yield {
                    **obj,
                    "spec": {name: each for name, each in obj["spec"].items() if name != "replicas"},
                }
            elif identity != ("Namespace", self.namespace) and self._served.get(asked_apis.api_of(obj), True):
                yield obj


def _reach_secrets(values: Mapping[str, Any], found: Iterable[Object]) -> bool:
    """Return whether one of the user's values is in a Secret, so that the values must not be displayed."""
    secrets = [obj for obj in found if obj["kind"] == "Secret"]
    texts = [text for obj in secrets for text in strings_in([obj.get("data"), obj.get("stringData")])]
    content = "\n".join((*texts, *filter(None, map(chart_secrets.decode, texts))))
    return any(len(text) >= SHORTEST_SECRET and text.strip() in content for text in strings_in(values))
