"""The checks and notices of `kubeboot addon enable` and `disable` before anything is changed."""

from __future__ import annotations

import dataclasses
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.cli.commands.addon import _parse_value
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.step import CLUSTER
from kubeboot.kube.objects import configmaps
from kubeboot.operations.addons import addon
from kubeboot.operations.addons.addon import AddonOptions
from kubeboot.operations.addons.plans import plan_enable
from tests.fakes import optional_addons
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

pytestmark = pytest.mark.sim


@pytest.fixture
def api() -> FakeApi:
    """Return the API of a cluster that kubeboot has created, with administrator access."""
    api = optional_addons.a_cluster()
    api.put(configmaps.kubeboot_config(ClusterSpec(), "10.0.0.11:8443"))
    return api


def run(api: FakeApi, action: Any, name: str, **options: Any) -> list[str]:
    """Run the action as a dry run, and return the messages of its notices."""
    said: list[Event] = []
    with (
        mock.patch.object(addon, "_connect", lambda kubeconfig: api),
        mock.patch.object(addon, "LocalView", lambda: FakeHost("cp-1")),
    ):
        action(AddonOptions(name=name, spec=ClusterSpec(), dry_run=True, **options), said.append)
    return [event.message for event in said if isinstance(event, Notice)]


def test_a_namespace_that_will_be_kept_is_reported_before_an_addon_is_removed(api: FakeApi) -> None:
    optional_addons.enable(api, "headlamp")
    meta = {"name": "plugins", "namespace": "headlamp"}
    api.put({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta})
    said = run(api, addon.disable, "headlamp")
    assert said == ["Namespace headlamp is kept: it still contains ConfigMap headlamp/plugins"]


def test_a_notice_reports_that_an_existing_storage_class_stays_the_default(api: FakeApi) -> None:
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
    meta = {"name": "ceph", "annotations": annotations}
    api.put({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": meta})
    said = run(api, addon.enable, "local-path")
    assert said == ["ceph stays the default StorageClass; local-path is added beside it"]


def test_an_addon_is_not_enabled_over_existing_objects(api: FakeApi) -> None:
    meta = {"name": "metrics-server", "namespace": "kube-system"}
    api.put({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": meta})
    before = api.snapshot()
    with (
        mock.patch.object(addon, "_connect", lambda kubeconfig: api),
        mock.patch.object(addon, "LocalView", lambda: FakeHost("cp-1")),
        pytest.raises(errors.PreflightFailed, match="metrics-server: nothing was changed"),
    ):
        addon.enable(AddonOptions(name="metrics-server", spec=ClusterSpec()), lambda event: None)
    assert api.snapshot() == before


@pytest.mark.parametrize(
    ("typed", "addresses"),
    [("10.0.0.200-10.0.0.210", ["10.0.0.200-10.0.0.210"]), (["10.0.1.0/28", "10.0.2.0/28"], None)],
)
def test_a_list_option_accepts_a_single_value_without_brackets(
    typed: object, addresses: list[str] | None
) -> None:
    options = AddonOptions(name="metallb", spec=ClusterSpec(), values={"addresses": typed})
    merged = addon._merge(ClusterSpec(), options)
    assert merged.addons["metallb"]["addresses"] == (addresses or typed)


@pytest.mark.parametrize("wait", [True, False])
def test_the_health_check_can_be_skipped(api: FakeApi, wait: bool) -> None:
    with mock.patch.object(addon, "dry_run") as dry_run:
        run(api, addon.enable, "headlamp", wait=wait)
    assert any(step.id.endswith("/works") for step in dry_run.call_args.args[0].steps) == wait


def test_an_unquoted_string_keeps_all_its_characters() -> None:
    for text in ("a #b", "#a", "&a b", " a ", "a\nb", "|"):
        assert _parse_value(f"word={text}") == ("word", text)
    assert [_parse_value(f"a={text}")[1] for text in ("'1'", "1", "[a]", "null")] == ["1", 1, ["a"], None]


def test_a_workstation_imports_no_images_from_its_bundle() -> None:
    spec = ClusterSpec(addons={"metrics-server": {}})
    found, catalog = addons.find(spec, "metrics-server"), FakeSource().catalog()
    images = tuple(
        dataclasses.replace(catalog.images[0], component=component, name=name)
        for component, name in found.images.items()
    )
    source = mock.Mock(catalog=lambda: dataclasses.replace(catalog, images=images))
    for node, places in (("cp-1", {"here", CLUSTER}), (None, {CLUSTER})):
        assert {step.on for step in plan_enable("here", node, found, spec, source).steps} == places


def add_node(api: FakeApi, name: str, address: str) -> None:
    status = {"addresses": [{"type": "InternalIP", "address": address}]}
    api.put({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status})


def test_a_pool_with_a_nodes_address_is_refused_only_if_it_is_new_and_there_are_several(api: FakeApi) -> None:
    pool = {"addresses": ["10.0.0.11/32"]}
    add_node(api, "cp-1", "10.0.0.11")
    assert "safe only with a single Node" in run(api, addon.enable, "metallb", values=pool)[0]
    add_node(api, "worker-1", "10.0.0.21")
    with pytest.raises(errors.PreflightFailed, match=r"10.0.0.11 \(cp-1\).*nothing was changed"):
        run(api, addon.enable, "metallb", values=pool)
    optional_addons.enable(api, "metallb", **pool)
    assert "take over" in run(api, addon.enable, "metallb")[0]


def test_the_gateway_does_not_take_the_host_port_of_a_pod(api: FakeApi) -> None:
    add_node(api, "cp-1", "10.0.0.11")
    spec = {"nodeName": "cp-1", "containers": [{"ports": [{"hostPort": 443}]}]}
    meta = {"name": "nginx", "namespace": "kube-system"}
    api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec})
    with pytest.raises(errors.PreflightFailed, match="443, which is a hostPort of kube-system/nginx"):
        run(api, addon.enable, "gateway", values={"nodeAddresses": True})
    assert run(api, addon.enable, "gateway", values={"nodeAddresses": True, "nodes": {"edge": True}}) == []


def test_an_addons_service_that_waits_for_a_load_balancer_is_named(api: FakeApi) -> None:
    def install(*_: object) -> addon.AddonResult:
        meta = {"name": "web", "namespace": "shop", "labels": {"kubeboot.io/addon": "headlamp"}}
        api.put({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"type": "LoadBalancer"}})
        return addon.AddonResult("headlamp", 1, 0, 0.0)

    said: list[Event] = []
    with mock.patch.object(addon, "_run", install):
        addon.enable(AddonOptions(name="headlamp", spec=ClusterSpec(), api=api), said.append)
    (warning,) = (each.message for each in said if isinstance(each, Notice) and each.level == "warning")
    assert "Service shop/web" in warning and "addon enable metallb" in warning
