"""EnsureObject: creating, changing or leaving an object alone, and the summary and diff that it shows."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.engine.step import CLUSTER, Drift, Later, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiAccessDenied, NoApi, Object
from kubeboot.kube.clients.cached import CachedApi, ClusterReadCache
from kubeboot.kube.objects import edited_fields
from kubeboot.steps import objects
from tests.fakes.api import Change, FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NONE = Values()


def config_map(**data: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "motd", "namespace": "kube-system"},
        "data": data,
    }


def on(api: FakeApi) -> Target:
    return Target(FakeHost(), api)


def test_an_object_converges_and_a_second_run_writes_nothing() -> None:
    api = FakeApi()
    found = converges(objects.ensure_object(config_map(a="1")), FakeHost(), api=api)
    assert (found.summary, found.change) == ("create ConfigMap kube-system/motd", "create")
    assert found.diff is not None and "+  a: '1'" in found.diff


def test_the_step_has_the_expected_id_target_and_requirements() -> None:
    step = objects.ensure_object(config_map(), "proxy", ("control-plane/ready",))
    assert (step.id, step.on, step.requires) == ("proxy/configmap-motd", CLUSTER, {"control-plane/ready"})


def test_a_change_shows_the_changed_fields_and_a_diff() -> None:
    api = FakeApi(config_map(a="1"))
    found = objects.ensure_object(config_map(a="2")).check(on(api).view, NONE)
    assert isinstance(found, Drift)
    assert (found.summary, found.change) == ("change ConfigMap kube-system/motd: data.a", "change")
    assert found.diff is not None and "-  a: '1'\n+  a: '2'" in found.diff
    assert api.changes == []


def test_fields_owned_by_others_are_left_alone() -> None:
    live = config_map(a="1", theirs="2")
    live["metadata"] |= {"labels": {"x": "y"}, "managedFields": [{}], "generation": 3}
    api = FakeApi({**live, "status": {"seen": True}})
    assert objects.ensure_object(config_map(a="1")).check(on(api).view, NONE) == Ok()


def test_manually_edited_fields_that_a_change_overwrites_are_named() -> None:
    live = config_map(a="1", b="1")
    fields = {"f:data": {"f:a": {}}}
    live["metadata"]["managedFields"] = [{"manager": "kubectl-edit", "fieldsV1": fields}]
    found = objects.ensure_object(config_map(a="2", b="2")).check(on(FakeApi(live)).view, NONE)
    assert isinstance(found, Drift)
    assert found.summary == "change ConfigMap kube-system/motd: data.a, data.b"
    assert found.objects and edited_fields.describe(*found.objects) == "data.a, set by kubectl-edit"


def test_status_is_compared_if_the_desired_object_has_one() -> None:
    wanted = {**config_map(), "status": {"phase": "b"}}
    api = FakeApi({**config_map(), "status": {"phase": "a"}})
    assert isinstance(objects.ensure_object(wanted).check(on(api).view, NONE), Drift)


def test_a_secret_is_never_shown() -> None:
    secret = {**config_map(key="c2VjcmV0"), "kind": "Secret"}
    other = {**config_map(key="b3RoZXI="), "kind": "Secret"}
    for api in (FakeApi(), FakeApi(other)):
        found = objects.ensure_object(secret).check(on(api).view, NONE)
        assert isinstance(found, Drift) and found.diff is None
    assert "c2VjcmV0" not in repr(objects.ensure_object(secret))


def test_a_step_may_declare_its_object_secret() -> None:
    step = objects.EnsureObject(id="x", title="x", on=CLUSTER, obj=config_map(a="1"), secret=True)
    found = step.check(on(FakeApi()).view, NONE)
    assert isinstance(found, Drift) and found.diff is None


@pytest.mark.parametrize("api", [NoApi(), FakeApi()])
def test_the_check_is_deferred_while_the_api_is_unavailable(api: Any) -> None:
    if isinstance(api, FakeApi):
        api.unavailable = "connection refused"
    assert objects.ensure_object(config_map()).check(Target(FakeHost(), api).view, NONE) == Later(
        "the API server"
    )


class Refusing(FakeApi):
    """A fake API that responds but denies access."""

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        raise ApiAccessDenied("not to you", status=403)


def test_access_denied_is_not_mistaken_for_an_unavailable_api() -> None:
    with pytest.raises(ApiAccessDenied):
        objects.ensure_object(config_map()).check(on(Refusing()).view, NONE)


def test_applying_is_one_write() -> None:
    api = FakeApi()
    objects.ensure_object(config_map()).apply(on(api), NONE)
    assert api.changes == [Change("apply", "ConfigMap kube-system/motd")]


PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 5) | st.sampled_from("abc"),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from("xyz"), inner, max_size=3),
    max_leaves=8,
)
FIELDS = st.dictionaries(st.sampled_from(["spec", "data", "x"]), PLAIN, max_size=3)


@given(FIELDS, FIELDS)
def test_differences_are_named_exactly_when_there_are_any(has: dict[str, Any], wants: dict[str, Any]) -> None:
    named = objects.changed_fields(has, wants)
    assert bool(named) == (has != wants)
    assert {name.split(".")[0] for name in named} == {
        k for k in {*has, *wants} if has.get(k, ...) != wants.get(k, ...)
    }


@given(FIELDS, FIELDS)
def test_any_object_passes_its_check_once_applied(before: dict[str, Any], fields: dict[str, Any]) -> None:
    obj = {**copy.deepcopy(fields), **{k: v for k, v in config_map().items() if k != "data"}}
    api = FakeApi({**copy.deepcopy(before), **obj})
    step = objects.ensure_object(obj)
    step.apply(on(api), NONE)
    assert step.check(on(api).view, NONE) == Ok()


def test_a_controllers_write_between_two_reads_is_not_drift() -> None:
    class Racing(FakeApi):
        """Simulates the Deployment controller adding a revision annotation just after the first read."""

        raced = False

        def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
            found = super().get(api_version, kind, name, namespace)
            if found is not None and not self.raced:
                self.raced = True
                self.patch_merge(
                    api_version, kind, name, {"metadata": {"annotations": {"revision": "1"}}}, namespace
                )
            return found

    api = Racing()
    obj = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "a", "namespace": "b"},
        "data": {"k": "v"},
    }
    step = objects.ensure_object(obj)
    api.apply(obj)
    assert step.check(View(FakeHost(), api), Values()) == Ok()
    assert api.raced


def entries(keys: str) -> st.SearchStrategy[dict[str, str]]:
    return st.dictionaries(st.sampled_from(keys), st.sampled_from("12"), min_size=1)


@given(st.sampled_from(("labels", "annotations")), entries("ab"), st.none() | entries("ab"), entries("xy"))
def test_only_own_metadata_is_drift_if_others_write_after_a_cached_read(
    field: str, former: dict[str, str], changed: dict[str, str] | None, foreign: dict[str, str]
) -> None:
    class Pruning(FakeApi):
        """Like server-side apply, removes the keys that their manager no longer sends."""

        def dry_run(self, obj: Object) -> Object:
            result = copy.deepcopy(super().dry_run(obj))
            for key in former.keys() - obj["metadata"][field].keys():
                del result["metadata"][field][key]
            return result

    api, old, new = Pruning(), config_map(k="v"), config_map(k="v")
    old["metadata"][field], new["metadata"][field] = former, changed or former
    api.apply(old)
    with ClusterReadCache() as cache:
        cached = CachedApi(api, cache)
        cached.get(*objects.object_key(old))
        api.patch_merge("v1", "ConfigMap", "motd", {"metadata": {field: foreign}}, "kube-system")
        check = objects.ensure_object(new).check(View(FakeHost(), cached), NONE)
    assert isinstance(check, Ok if old == new else Drift)
