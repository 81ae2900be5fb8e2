"""After a hand-over, the next owner applies the printed objects, and can remove their fields."""

from __future__ import annotations

import base64
import copy
from typing import Any

import pytest
import yaml

from kubeboot.components.optional_addons import field_managers
from kubeboot.config import addons
from kubeboot.kube.clients.api import ApiError
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects.edited_fields import select
from kubeboot.kube.records.addon_records import Record
from tests.fakes import managed_fields
from tests.fakes.datacentre import api_server, cilium, clusters, earlier
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import SINGLE, Cluster, at, kill
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.store import name_of, plural
from tests.operations.up.test_unmanaged_addons import SETTINGS, objects, shop

FLUX, ARGO = "kustomize-controller", "argocd-controller"
SERVER = "kube-system/metrics-server"
HAND_OVER = "addon enable metrics-server --no-wait --set managed=false"
PASSWORD = "correct-horse-battery"


@built_once
def _installed() -> Cluster:
    listed = {"metrics-server": {"replicas": 2}, "gateway": {}}
    cluster = clusters.created(SINGLE)
    for name, options in listed.items():
        line = f"addon enable {name} --no-wait"
        cluster.run(line, {"addons": {name: options}} if options else None).require_success()
    return cluster


@pytest.fixture
def cluster() -> Cluster:
    return _installed()


def printed(cluster: Cluster, name: str = "metrics-server") -> list[Any]:
    report = cluster.centre.run(f"addon show {name} --print-objects", on="cp-1").require_success()
    return list(yaml.safe_load_all(report.out))


def apply(cluster: Cluster, manager: str, obj: Any) -> None:
    live = cluster.store.get(plural(obj["kind"]), name_of(obj))
    cluster.put(api_server.applied(live, obj, manager))


def managers(cluster: Cluster, kind: str = "deployments", name: str = SERVER) -> set[str]:
    return {each["manager"] for each in cluster.store.get(kind, name)["metadata"]["managedFields"]}


def deployment(cluster: Cluster) -> Any:
    return next(each for each in printed(cluster) if each["kind"] == "Deployment")


def can_remove(cluster: Cluster, manager: str) -> bool:
    obj = deployment(cluster)
    apply(cluster, manager, obj)
    del obj["spec"]["template"]["spec"]["priorityClassName"]
    apply(cluster, manager, obj)
    return "priorityClassName" not in cluster.store.get("deployments", SERVER)["spec"]["template"]["spec"]


@pytest.mark.sim
@pytest.mark.slow
class TestCommands:
    @pytest.mark.parametrize("names", [(FLUX,), ("",), ("", FLUX), (ARGO, FLUX)])
    def test_the_next_owner_can_remove_a_field(self, cluster: Cluster, names: tuple[str, ...]) -> None:
        before = printed(cluster)
        assert not can_remove(cluster.fork(), FLUX)
        for name in names:
            cluster.run(HAND_OVER + (name and f" --set fieldManager={name}")).require_success()
        assert printed(cluster) == before and can_remove(cluster, FLUX)
        assert managers(cluster) == {FLUX} or not names[-1]
        assert not cluster.run("addon enable metrics-server").require_success().last["changed"]

    def test_an_addon_that_1_4_has_handed_over_gets_a_manager(self) -> None:
        cluster = earlier.revived(earlier.V1_4)
        record = copy.deepcopy(cluster.store.get("configmaps", "kube-system/kubeboot-addon-metrics-server"))
        data = {f"unmanaged.{key}": text for key, text in record["data"].items()}
        meta = {key: record["metadata"][key] for key in ("name", "namespace", "labels")}
        apply(cluster, "kubeboot", {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": data})
        assert not can_remove(cluster.fork(), FLUX)
        cluster.run(f"addon enable metrics-server --set fieldManager={FLUX}").require_success()
        assert can_remove(cluster, FLUX)

    @pytest.mark.parametrize("option", [f"fieldManager={ARGO}", "managed=true"])
    def test_no_manager_is_left_behind_by_an_interruption(
        self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, option: str
    ) -> None:
        patch_merge = Client.patch_merge

        def fail_at_the_service(self: Client, version: str, kind: str, *more: Any) -> Any:
            if kind == "Service":
                raise ApiError("the admission webhook denied the request", status=400)
            return patch_merge(self, version, kind, *more)

        line = f"{HAND_OVER} --set fieldManager={FLUX}"
        assert cluster.run(line, listen=at("addons/metrics-server/fields", kill)).code == KILLED
        with monkeypatch.context() as patch:
            patch.setattr(Client, "patch_merge", fail_at_the_service)
            assert cluster.run(line).code
        assert (managers(cluster), managers(cluster, "services")) == ({FLUX}, {"kubeboot"})
        cluster.run(f"addon enable metrics-server --no-wait --set {option}").require_success()
        wanted = {ARGO if ARGO in option else "kubeboot"}
        assert managers(cluster) == managers(cluster, "services") == wanted

    @pytest.mark.parametrize("named", ["", f" --set fieldManager={FLUX}"])
    @pytest.mark.parametrize(
        "back", [{"managed": True}, {"managed": None}, {"managed": True, "enabled": False}]
    )
    def test_taking_it_back_removes_what_the_tool_has_added(
        self, cluster: Cluster, named: str, back: dict[str, Any]
    ) -> None:
        cluster.run(HAND_OVER + named).require_success()
        obj = deployment(cluster)
        obj["spec"]["minReadySeconds"] = 7
        apply(cluster, FLUX, obj)
        if "enabled" in back:
            cluster.run("up", {"addons": {"metrics-server": back}}).require_success()
            assert not cluster.store.get("deployments", SERVER)
        else:
            line = "addon enable metrics-server --no-wait"
            cluster.run(line, {"addons": {"metrics-server": back}}).require_success()
            assert "minReadySeconds" not in cluster.store.get("deployments", SERVER)["spec"]
            assert managers(cluster) == {"kubeboot"}

    def test_generated_secrets_are_not_printed_and_survive_the_return(self, cluster: Cluster) -> None:
        secret, before = "projectcontour/contour-xds", objects(cluster)
        data = cluster.store.get("secrets", secret)["data"]
        cluster.run(f"addon enable gateway --set managed=false --set fieldManager={FLUX}").require_success()
        report = cluster.centre.run("addon show gateway --print-objects", on="cp-1").require_success()
        assert f"Secret {secret} is left out" in report.text and data["tls.key"] not in report.text
        found = list(yaml.safe_load_all(report.out))
        kinds = [each["kind"] for each in found]
        assert kinds.index("Namespace") < kinds.index("Deployment") < kinds.index("GatewayClass")
        for obj in found:
            apply(cluster, FLUX, obj)
        assert objects(cluster) == before and managers(cluster, "secrets", secret) == {FLUX}
        cluster.run("addon enable gateway --no-wait --set managed=true").require_success()
        assert cluster.store.get("secrets", secret)["data"] == data

    def test_a_new_taint_does_not_change_its_controller(self, cluster: Cluster) -> None:
        cluster.run("addon enable gateway --set managed=false").require_success()
        before = cluster.store.get("deployments", "projectcontour/contour-controller")["spec"]
        report = cluster.run("up", {"node": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}})
        assert any(
            "projectcontour/contour-controller" in each and "handed over" in each for each in report.warnings
        )
        assert cluster.store.get("deployments", "projectcontour/contour-controller")["spec"] == before

    def test_it_prints_what_runs_and_not_what_is_stored(self, cluster: Cluster) -> None:
        cluster.run(f"{HAND_OVER} --set replicas=3").require_success()
        assert deployment(cluster)["spec"]["replicas"] == 2
        live = copy.deepcopy(cluster.store.get("deployments", SERVER))
        live["spec"] |= {"replicas": 5, "paused": True}
        edit = managed_fields._entry("kubectl-edit", "Update", [("spec", "replicas"), ("spec", "paused")])
        live["metadata"]["managedFields"].append(edit)
        cluster.put(live)
        obj = deployment(cluster)
        assert obj["spec"]["replicas"] == 5 and "paused" not in obj["spec"] and "status" not in obj
        assert obj["metadata"].keys() == {"name", "namespace", "labels"}

    @pytest.mark.parametrize(
        ("data", "more", "is_secret"),
        [
            ("{a: '{{ options.key | b64encode | b64encode }}'}", "", True),
            ("{a: 'x{{ options.key }}'}", "", True),
            (f"{{a: 'dsn {PASSWORD}'}}", "", True),
            (f"{{a: {base64.b64encode(PASSWORD.encode()).decode()}}}", "", True),
            ("{ADMIN_PASSWORD: Zq81mmXk27}", "", True),
            ("{cookie: Zq81mmXk27}", "{# ConfigMap shop/settings has a generated secret. #}\n", True),
            ("{sum: '{{ options.key | sha256 }}', user: settings, tls-secret: web/shop-tls}", "", False),
        ],
    )
    def test_a_secret_in_another_kind_is_not_printed(self, data: str, more: str, is_secret: bool) -> None:
        files = shop("key", "pin", secret=True)
        template = files["addonTemplates"]["inline"]["shop"]
        template["objects"] = template["objects"].partition("\ndata:")[0] + (
            f"\ndata: {data}\n---\napiVersion: v1\nkind: Secret\nmetadata: {{name: db, namespace: shop}}\n"
            f"stringData: {{a: {PASSWORD}, user: settings}}\n{more}"
        )
        cluster = clusters.created(SINGLE)
        cluster.run("addon enable shop", files).require_success()
        found = cluster.run("addon show shop --print-objects").require_success().last
        assert [each["kind"] for each in found["objects"]] == ["Namespace", *["ConfigMap"][is_secret:]]
        assert (f"ConfigMap {SETTINGS}" in str(found["leftOut"])) == is_secret

    def test_cilium_passes_from_helm_to_the_named_manager(self) -> None:
        cluster = clusters.created(SINGLE, **cilium.SETTINGS)
        before = printed(cluster, "cilium")
        for option, manager in (("managed=false", "helm"), (f"fieldManager={ARGO}", ARGO)):
            cluster.run(f"addon enable cilium --set {option}").require_success()
            assert managers(cluster, "configmaps", "kube-system/cilium-config") == {manager}
        assert printed(cluster, "cilium") == before and len(before) > 2

    def test_an_own_option_keeps_its_meaning(self) -> None:
        cluster = clusters.created(SINGLE)
        line = "addon enable shop --set managed=false --set fieldManager=blue"
        cluster.run(line, shop("fieldManager")).require_success()
        assert cluster.store.get("configmaps", SETTINGS)["data"] == {"colour": "blue"}
        assert "blue" not in managers(cluster, "configmaps", SETTINGS)

    def test_only_an_enabled_addon_is_printed(self, cluster: Cluster) -> None:
        cluster.run("addon show headlamp --print-objects").require_refusal(
            "KB_ADDON", "addon enable headlamp"
        )


@pytest.mark.parametrize(
    ("value", "words"),
    [
        *((each, "manager's name") for each in ("", "a b", "-x", "a" * 129, "a\n", 7, True, [FLUX])),
        *((each, "must name the tool") for each in ("kubeboot", "kube-controller-manager")),
        ("Flux", FLUX),
        ("argocd", ARGO),
        (FLUX, "no effect"),
    ],
)
def test_a_wrong_manager_is_refused(value: object, words: str) -> None:
    [(option, problem)] = addons.shipped()["metrics-server"].option_problems({"fieldManager": value})
    assert option == "fieldManager" and words in problem


@pytest.mark.parametrize("annotation", ["kubeboot.io/authority", "kubeboot.io/gateway-api"])
def test_all_entries_pass_except_for_the_restart_and_those_of_others(annotation: str) -> None:
    restart = ("spec", "template", "metadata", "annotations", annotation)
    entry = managed_fields._entry
    others = [
        entry("kubectl-edit", "Update", [("d",)]),
        entry(FLUX, "Apply", [("e",)]) | {"subresource": "status"},
    ]
    own = [entry("kubeboot", "Apply", [("a",)]), entry("kubeboot", "Update", [("b",), restart])]
    live = {
        "kind": "DaemonSet",
        "metadata": {"managedFields": [*own, entry(FLUX, "Apply", [("c",)]), *others]},
    }
    assert field_managers.passed_entries(live, Record("shop", {}, ()), FLUX) == [
        *others,
        entry(FLUX, "Apply", [("a",), ("b",), ("c",)]),
        entry("kubeboot", "Update", [restart]),
    ]


@pytest.mark.parametrize(
    ("value", "owned", "others", "part"),
    [
        ({"a": {"b": 1}, "c": 2}, {"f:a": {}, "f:gone": {}}, {}, {"a": {"b": 1}}),
        ({"a": {"b": 1}}, {"f:a": {}}, {"f:a": {"f:b": {}}}, {"a": {}}),
        (["x", "y"], {'v:"y"': {}}, {}, ["y"]),
        ([{"n": 2, "a": 1, "b": 1}, {"n": 1}], {'k:{"n":2}': {".": {}, "f:a": {}}}, {}, [{"n": 2, "a": 1}]),
    ],
)
def test_a_managers_part_is_selected(value: Any, owned: Any, others: Any, part: Any) -> None:
    assert select(value, owned, owned | others) == part
