"""Addons that use each other's kinds, and objects that are kept after removal, as with Helm."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from kubeboot.artifacts.api import Catalog
from kubeboot.base import timeouts, yaml_text
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.components.optional_addons.dependencies import Kind, defined_kinds
from kubeboot.config.built_in_kinds import is_custom
from kubeboot.config.spec import AddonTemplate, AddonTemplates, ClusterSpec
from kubeboot.engine.plan import Plan, required_steps
from kubeboot.engine.scheduler import run
from kubeboot.engine.step import CLUSTER
from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.kube.records import addon_records
from tests.components.optional_addons.test_addon_ownership import stays
from tests.every import every
from tests.fakes.api import FakeApi
from tests.fakes.charts import a_definition, a_deployment, an_object
from tests.fakes.commands import quiet
from tests.fakes.optional_addons import MINE, a_cluster, disable, enable, sites

pytestmark = pytest.mark.sim

IN_SHOP = {"namespace": "shop"}
KEPT = {**IN_SHOP, "annotations": {"helm.sh/resource-policy": "keep"}}
NAMESPACE = an_object("v1", "Namespace", "shop")
INSTALLATION = an_object("example.org/v1", "Installation", "default")


class StrictApi(FakeApi):
    """An API that accepts only existing kinds and namespaces, and ignores a custom object's namespace."""

    def dry_run(self, obj: Object) -> Object:
        namespace = obj["metadata"].get("namespace")
        if is_custom(obj["apiVersion"]) and Kind.of(obj) not in defined_kinds(self.snapshot().values()):
            raise ApiError("no such kind", status=404)
        if namespace and not self.get("v1", "Namespace", namespace):
            raise ApiError("no such namespace", status=404)
        if "wrong" in obj:
            raise ApiError("errors:\n  .a: expected string, got 1234\n  .b: unknown", status=500)
        return super().dry_run(obj)

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        return super().get(api_version, kind, name, None if is_custom(api_version) else namespace)


def spec_of(needs: dict[str, list[str]] | None = None, **objects: Sequence[Object]) -> ClusterSpec:
    inline = {
        name: AddonTemplate(
            description={**MINE, "needs": (needs or {}).get(name, [])}, objects=yaml_text.dump_all(list(own))
        )
        for name, own in objects.items()
    }
    return ClusterSpec(addons={name: {} for name in objects}, addon_templates=AddonTemplates(inline=inline))


def plan_of(spec: ClusterSpec) -> Plan:
    return Plan("up", "addons", enabled_addons.steps(spec, Catalog("", "", (), ())))


@every(
    ("obj", "words"),
    [
        (INSTALLATION, "the cluster does not have the kind Installation (example.org/v1)"),
        (an_object("v1", "Secret", "a", {"namespace": "other"}), "its namespace does not exist"),
        (an_object("v1", "ConfigMap", "a", IN_SHOP, wrong=1), ".a: expected string, got 1234, .b: unknown"),
        (an_object("v1", "Secret", "a", IN_SHOP, wrong=1), ".a: expected string, .b: unknown"),
    ],
)
def test_an_object_that_cannot_be_applied_is_refused_before_any_change(obj: Object, words: str) -> None:
    api = a_cluster(StrictApi(an_object("v1", "Secret", "any", {"namespace": "kube-system"})))
    assert words in str(enable(api, "shop", spec_of(shop=[NAMESPACE, obj])).failures)
    assert api.changes == []


def test_addons_are_ordered_by_needs_kinds_and_namespaces() -> None:
    spec = spec_of(
        {"shop": ["needed"]},
        shop=[INSTALLATION, a_deployment(meta=IN_SHOP)],
        kinds=[a_definition("Installation")],
        home=[NAMESPACE],
        needed=[],
        unrelated=[],
    )
    before = required_steps(plan_of(spec))[CLUSTER, "addons/shop/applicable"]
    assert {step for _, step in before} == {f"addons/{name}/recorded" for name in ("kinds", "home", "needed")}


@every("seed", range(6))
def test_addons_that_need_each_other_in_any_way_are_applied_and_removed(seed: int) -> None:
    draw, names = random.Random(seed), "abc"  # noqa: S311
    objects = {
        name: [a_definition("Item", f"{name}.org"), an_object(f"{draw.choice(names)}.org/v1", "Item", name)]
        for name in names
    }
    spec, api = (
        spec_of({name: draw.sample(names, seed % 2) for name in names}, **objects),
        a_cluster(StrictApi()),
    )
    before = api.snapshot()
    with timeouts.scaled_by(0.1):
        assert run(plan_of(spec), sites(api), quiet).failures == ()
    assert sum(kind == "Item" for _, kind, _, _ in api.objects) == len(names)
    disabled = spec.model_copy(update={"addons": {name: {"enabled": False} for name in names}})
    with timeouts.scaled_by(0.1):
        assert run(plan_of(disabled), sites(api), quiet).failures == ()
    assert api.snapshot() == before


def test_custom_objects_are_deleted_before_their_operator_and_keep_their_crd_in_use() -> None:
    api = a_cluster(StrictApi())
    spec = spec_of(
        kinds=[a_definition("Installation")], shop=[NAMESPACE, INSTALLATION, a_deployment(meta=IN_SHOP)]
    )
    assert [enable(api, name, spec).failures for name in spec.addons] == [(), ()]
    assert list(stays(api, "kinds").values()) == ["it is still used by Installation default"]
    assert disable(api, "shop").failures == ()
    deleted = [change.subject for change in api.changes if change.op == "delete"]
    assert deleted[:2] == ["Installation default", "Deployment shop/web"]


def test_an_object_that_was_recorded_with_an_unused_namespace_is_not_deleted() -> None:
    api, spec = a_cluster(StrictApi()), spec_of(shop=[a_definition("Installation"), INSTALLATION])
    key = addon_records.ObjectKey.of(INSTALLATION)
    api.put(addon_records.Record("shop", {}, (key._replace(namespace="shop"),)).to_object())
    assert enable(api, "shop", spec).failures == ()
    assert api.get(*key) is not None


def test_the_resource_policy_keeps_an_object_and_its_namespace() -> None:
    api = a_cluster()
    spec = spec_of(shop=[NAMESPACE, an_object("v1", "Secret", "key", KEPT), a_deployment(meta=KEPT)])
    assert enable(api, "shop", spec).failures == ()
    api.put(
        an_object("v1", "Pod", "web-1", {**IN_SHOP, "labels": {"app": "web", addon_records.LABEL: "shop"}})
    )
    assert stays(api, "shop")["Secret shop/key"] == "it has the annotation helm.sh/resource-policy: keep"
    assert disable(api, "shop", delete_volumes=True).failures == ()
    assert enable(api, "shop", spec_of(shop=[NAMESPACE])).failures == ()
    assert api.get("v1", "Secret", "key", "shop") is not None


def test_no_config_map_has_the_content_of_a_secret() -> None:
    api = a_cluster()
    before = api.snapshot()
    settings = an_object("v1", "ConfigMap", "settings", {"namespace": "kube-system"})
    spec = spec_of(
        shop=[NAMESPACE, settings, an_object("v1", "Secret", "key", IN_SHOP, stringData={"a": "hunter2"})]
    )
    assert enable(api, "shop", spec, replicas=4711).failures == ()
    assert not any(word in str(api.list("v1", "ConfigMap")) for word in ("hunter2", "4711"))
    stored = addon_records.with_enabled(ClusterSpec(), api)
    assert (stored.addons, stored.addon_templates) == ({"shop": {"replicas": 4711}}, spec.addon_templates)
    assert enable(api, "shop", spec, replicas=4711).changed == 0
    assert disable(api, "shop").failures == ()
    assert api.snapshot() == before


def test_a_record_too_large_for_gzip_still_fits_and_round_trips() -> None:
    text = random.Random(1).randbytes(40_000).hex() * 26  # noqa: S311
    record = addon_records.Record("shop", {}, (), AddonTemplate(description=MINE, objects=text))
    assert record.size_problem() is None
    assert addon_records.Record.from_object(record.to_object()) == record
